"""Finds the address to advertise if a node listens on all addresses. It sends no packets, except for DNS lookups."""

from __future__ import annotations

import fcntl
import logging
import socket
import struct
import sys
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import replace

from raftkv.config import ServerConfig
from raftkv.errors import ConfigError
from raftkv.net.addresses import has_wildcard, host_of, is_loopback
from raftkv.net.lookup import addresses_at_start

log = logging.getLogger("raftkv.server")

LOOPBACK = "127.0.0.1"
_ROUTES = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))
"""Addresses reserved for documentation, which the operating system would reach through the default route."""
_SIOCGIFADDR = 0x8915
"""The Linux ioctl that returns the IPv4 address of a network interface."""


def find_reachable_host(config: ServerConfig, own_addresses: Sequence[str]) -> str:
    """Return the host to advertise in place of a wildcard such as 0.0.0.0; empty if no URL has one.

    `own_addresses` are those of this host, without loopback, the best one first.

    Raises:
        ConfigError: this host has only a loopback address, which other members cannot reach.
    """
    if not any(map(has_wildcard, config.client_urls + config.peer_urls)):
        return ""
    peer_hosts = [host_of(url) for url in config.peer_urls if not has_wildcard(url)]
    stated = [host for host in peer_hosts if not is_loopback(host)]
    if stated or own_addresses:
        return (stated or own_addresses)[0]
    is_alone = len(config.members_by_name) == 1 and config.initial_cluster_state != "existing"
    if is_alone or peer_hosts:  # Peers that reach each other over loopback are all on this host.
        return LOOPBACK
    raise ConfigError(
        "--initial-advertise-peer-urls: this host has only a loopback address; allowed: the address at which peers reach it"
    )


def lead_to_same_addresses(urls: Collection[str], others: Collection[str]) -> bool:
    """Return whether two lists of URLs lead to the same ports of the same hosts, after looking up their names."""
    if set(urls) == set(others):
        return True
    if {url.rpartition(":")[2] for url in urls} != {url.rpartition(":")[2] for url in others} or any(
        map(has_wildcard, others)
    ):
        return False  # The two lists of URLs contain different ports, or a URL has a wildcard address.
    places, other_places = [_resolved_addresses(url) for url in urls], [_resolved_addresses(url) for url in others]
    return all(any(one & other for other in other_places) for one in places) and all(
        any(one & other for one in places) for other in other_places
    )


def _resolved_addresses(url: str) -> set[tuple[str, str, object]]:
    """Return all addresses of the host in a URL, each with the scheme and the port of the URL."""
    scheme, _, address = url.partition("://")
    port = address.rpartition(":")[2]
    with suppress(OSError, UnicodeError):
        return {(scheme, port, found[0]) for _, found in addresses_at_start(host_of(url), 0)}
    return {(scheme, port, host_of(url))}


def own_addresses() -> list[str]:
    """Return this host's addresses on its default route, IPv4 first, or else those of its interfaces. Sends nothing."""
    found = []
    for family, target in _ROUTES:
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((target, 9))
            found.append(probe.getsockname()[0])
    return found or interface_addresses()


def interface_addresses() -> list[str]:
    """Return the IPv4 addresses except loopback, on Linux only. An isolated container network has no default route."""
    found: list[str] = []
    if sys.platform == "linux":
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            for _, name in socket.if_nameindex():
                with suppress(OSError):  # Some network interfaces have no address.
                    answer = fcntl.ioctl(probe, _SIOCGIFADDR, struct.pack("256s", name.encode()))
                    found.append(socket.inet_ntoa(answer[20:24]))
    return [address for address in found if not is_loopback(address)]


def with_reachable_host(config: ServerConfig) -> ServerConfig:
    """Replace wildcards such as 0.0.0.0 in advertised URLs by an address of this host, and log the result.

    Raises:
        ConfigError: this host has no address that other hosts can reach.
    """
    host = find_reachable_host(config, own_addresses())
    if not host:
        return config
    found = replace(config, reachable_host=host)
    for flag_name, told, given in (
        ("--advertise-client-urls", found.client_urls, config.client_urls),
        ("--initial-advertise-peer-urls", found.peer_urls, config.peer_urls),
    ):
        if told != given:
            log.info("advertising %s instead of %s; set %s to change this", ",".join(told), ",".join(given), flag_name)
    return found


def is_this_host(name: str) -> bool:
    """Whether a host name or address belongs to this host. A socket is bound to it, and no packet is sent."""
    with suppress(OSError, UnicodeError):
        for family, address in addresses_at_start(name, 0):
            with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.bind(address)
                return True
    return False
