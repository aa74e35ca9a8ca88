"""Chooses a free port for each listen URL with port 0, before the node advertises or logs its URLs.

The other members know a member by its peer URLs. After a restart, a member that has others therefore returns to the
peer port in the member table. A member that is alone takes a new port, and writes it to the table.
"""

from __future__ import annotations

import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from typing import Any, Final

from raftkv.config import ServerConfig
from raftkv.errors import ListenError
from raftkv.net.addresses import has_port_0, has_wildcard, port_of, with_port

_FIELDS: Final = ("listen_client_urls", "listen_client_http_urls", "listen_metrics_urls", "listen_peer_urls")


@contextmanager
def free_ports_chosen(config: ServerConfig) -> Iterator[ServerConfig]:
    """Provide the configuration without port 0. On Linux, the chosen ports are reserved until the context ends.

    Raises:
        ListenError: no port is free.
    """
    with ExitStack() as held:
        chosen: dict[str, Any] = {
            name: tuple(with_port(url, _reserved_port(held)) if has_port_0(url) else url for url in urls)
            for name in _FIELDS
            if any(map(has_port_0, urls := getattr(config, name)))
        }
        if sys.platform != "linux":  # Only Linux lets a server listen on a port that another socket has bound.
            held.close()
        yield replace(config, **chosen)


def chooses_peer_url(config: ServerConfig) -> bool:
    """Whether the peer URLs that these settings advertise depend on a free port."""
    return any(map(has_port_0, config.listen_peer_urls)) and not config.initial_advertise_peer_urls


def _reserved_port(held: ExitStack) -> int:
    """Bind a socket that never listens to a port that is free at all addresses, because a name can have several."""
    has_ipv6 = socket.has_dualstack_ipv6()
    try:
        holder = held.enter_context(socket.socket(socket.AF_INET6 if has_ipv6 else socket.AF_INET))
        if has_ipv6:
            holder.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        holder.bind(("", 0))
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    except OSError as error:
        raise ListenError(f"cannot find a free port for a URL with port 0: {error.strerror}") from error
    return int(holder.getsockname()[1])


def with_known_peer_port(config: ServerConfig, known: tuple[str, ...]) -> ServerConfig:
    """Return `config` with the peer URLs at which the other members expect this one, instead of chosen ones."""
    wildcard = next(filter(has_wildcard, config.listen_peer_urls), None)
    listened = tuple(dict.fromkeys(with_port(wildcard, port_of(url)) for url in known)) if wildcard else known
    return replace(config, listen_peer_urls=listened, initial_advertise_peer_urls=known)
