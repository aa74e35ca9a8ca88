"""Finds the open ports of a member from its settings alone. `raftkv.startup.exposure` decides whether it may start.

A port is *open* if other hosts can reach it, and it is a client port without TLS, or a peer port that asks for no
certificate. TLS without client certificates is the usual way for passwords, so it does not count as open. Ports for
metrics serve no keys.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from raftkv.config.settings import ServerConfig
from raftkv.net.addresses import host_of, is_loopback, is_unix
from raftkv.net.tls_config import TlsConfig


class Protection(IntEnum):
    """The protection that a port requires of a connection. A higher value requires more."""

    NONE = 0
    TLS = 1
    CERTIFICATE = 2


MARKS: Final = {Protection.CERTIFICATE: ".requires-certificates", Protection.TLS: ".requires-tls"}
"""Files in the data directory that record the protection of a run without open ports, the strongest first. They are
hidden, so they do not count as data, and empty, so they fit on a full disk.
"""


@dataclass(frozen=True, slots=True)
class Port:
    """A URL at which a member listens for clients or peers of other hosts.

    Attributes:
        setting: the field of `ServerConfig` that has the URL.
    """

    url: str
    setting: str
    protection: Protection

    @property
    def is_for_peers(self) -> bool:
        return self.setting == "listen_peer_urls"

    @property
    def is_open(self) -> bool:
        return self.protection < (Protection.CERTIFICATE if self.is_for_peers else Protection.TLS)


def network_ports(config: ServerConfig) -> list[Port]:
    """Return the ports for clients and for peers, without those on loopback and Unix sockets."""
    settings = {"listen_client_urls": config.tls, "listen_client_http_urls": config.tls}
    return [
        Port(url, setting, _protection(url, tls))
        for setting, tls in (settings | {"listen_peer_urls": config.peer_tls}).items()
        for url in getattr(config, setting)
        if not is_unix(url) and not is_loopback(host_of(url))
    ]


def _protection(url: str, tls: TlsConfig) -> Protection:
    if not tls.applies_to(url):
        return Protection.NONE
    return Protection.CERTIFICATE if tls.wants_client_certificates else Protection.TLS
