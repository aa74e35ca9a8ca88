"""Decides whether a member without data creates a new cluster, or joins an existing one.

Every host has the same list of hosts. The host with the lowest URL creates a cluster of one member, after all others
have answered that they have no data. The others then join this cluster. As long as one host has the data, hosts that
have lost theirs join it or wait, and never create a second cluster.

A member without data serves only the RPC `Meet` on its peer port. `Meet` exchanges member tables (*rosters*), and this
member returns an empty table.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

from raftkv.config import ServerConfig
from raftkv.errors import ConfigError, PeerError
from raftkv.net.addresses import are_urls, dial_address, has_wildcard, host_of, is_loopback
from raftkv.net.connect_reason import reason_of
from raftkv.net.listeners.tls import Tls
from raftkv.net.lookup import addresses_at_start
from raftkv.pb import peer_pb2
from raftkv.server.certificates import open_peer_tls
from raftkv.startup.reachable import is_this_host
from raftkv.transport import discovery
from raftkv.transport.discovery import ask_for_roster

log = logging.getLogger("raftkv.server")

ASK_AGAIN_S: Final = 0.1
ADDRESS_ATTEMPTS: Final = 5
ADDRESS_AGAIN_S: Final = 1.0
"""Pause between two checks of this member's address, so that another host with the same address can open its port."""


def own_url(urls: Sequence[str]) -> str:
    """Return the peer URL that leads to this host; empty if none of the URLs does.

    Raises:
        ConfigError: several URLs lead to this host.
    """
    own = [url for url in urls if is_this_host(host_of(url))]
    if len(own) > 1:
        raise ConfigError(f"join: {', '.join(own)} all lead to this host; set address= to this member's URL")
    return own[0] if own else ""


def address_towards(*urls: str) -> str:
    """Return the IP address that this host uses for connections to the first host that has a route. No packet is sent.

    Raises:
        ConfigError: none of the hosts exists and has a route.
    """
    reasons = []
    for url in urls:
        try:
            (family, address), *_ = addresses_at_start(host_of(url), 9)
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect(address)
                found: str = probe.getsockname()[0]
                return found
        except (OSError, UnicodeError) as error:
            reasons.append(f"{url} cannot be reached: {reason_of(error)}")
    raise ConfigError(f"join: {'; '.join(reasons)}")


async def cluster_to_join(
    config: ServerConfig, hosts: Sequence[str], *, cluster: str, waits_for: Callable[[str], object]
) -> tuple[str, ...]:
    """Wait until there is a cluster to join, or until this host must create the cluster. This function is only for
    members without data.

    If the advertised address is not an address of this host, the function tests whether connections to the advertised
    address reach this host. A member that advertises a wrong address would prevent other hosts from joining the
    cluster.

    Args:
        config: settings of the member.
        hosts: peer URLs of all hosts in the list, which might include this host.
        cluster: name of the cluster.
        waits_for: function that is called with the reason for a wait, whenever the member has to wait.

    Returns:
        The peer URLs at which the cluster answers; empty if this host must create the cluster.

    Raises:
        ConfigError: a host belongs to a cluster with another name, or the advertised address does not lead to this
            host.
        ListenError: the peer port is in use.
    """
    tls = open_peer_tls(config)
    others, founder = [url for url in hosts if url not in config.peer_urls], min(hosts, default="")
    _check_reach(config.peer_urls, others)
    foreign = [url for url in config.peer_urls if not is_this_host(host_of(url))]
    async with without_data(config.listen_peer_urls, tls) as calls:

        async def check_foreign() -> None:
            for url in foreign:
                await check_address(url, calls, tls, is_listed=url in hosts, waits_for=waits_for)

        await check_foreign()
        while True:
            rosters, silent = await _ask_all(others, tls)
            members = {url: roster for url, roster in rosters.items() if roster.cluster_id}
            for url, roster in members.items():
                _check_name(url, roster, cluster)
            if any(all(are_urls(one.peerURLs) for one in roster.table.members) for roster in members.values()):
                await check_foreign()  # Another host with this address might have started after the previous check.
                # Every member has published a URL for other hosts, even a member that was alone before.
                return tuple(members)
            if founder not in others and not silent:
                return ()
            waits_for(f"waits for {silent or f'{founder} to create the cluster'}")
            await asyncio.sleep(ASK_AGAIN_S)


async def why_alone(config: ServerConfig, others: Sequence[str], cluster_id: int) -> str:
    """Return why the other hosts have not joined this member's cluster; an empty string if they might still join."""
    rosters, silent = await _ask_all(others, open_peer_tls(config))
    strange = [url for url, roster in rosters.items() if roster.cluster_id not in (0, cluster_id)]
    if strange:
        return (
            f"{', '.join(strange)} and this host have clusters of their own; to join the other one, stop the application here, "
            f"and move {config.data_dir} away"
        )
    return silent


def _check_reach(urls: Sequence[str], others: Sequence[str]) -> None:
    """Raises ConfigError if other hosts cannot use an address of this host, such as 127.0.0.1."""
    for url in urls:
        is_local = is_loopback(host_of(url)) and not all(is_this_host(host_of(other)) for other in others)
        if is_local or has_wildcard(url):
            raise ConfigError(
                f"address: other hosts cannot reach {url}; allowed: an address at which they reach this host"
            )


async def check_address(
    url: str, calls: OwnCalls, tls: Tls | None, *, is_listed: bool, waits_for: Callable[[str], object]
) -> None:
    """Connect to a URL to check that it leads to this host. If nothing responds, a URL in the list of hosts is still
    accepted, because a host behind NAT might not reach its own public address.

    Raises:
        ConfigError: another member responds, or nothing responds and the URL is not in the list of hosts.
    """
    problem, has_other = "", False
    for attempt in range(ADDRESS_ATTEMPTS):
        if attempt:
            await asyncio.sleep(ADDRESS_AGAIN_S)
        found = await _ask(url, tls, peer_pb2.Roster(index=calls.own))
        if calls.has_own:
            return
        has_other |= not isinstance(found, str)
        problem = "another member responds" if has_other else str(found)
        waits_for(f"checks its address {url}: {problem}")
    if is_listed and not has_other:
        log.warning("address: %s is not an address of this host, and is unreachable from here: %s", url, problem)
        return
    raise ConfigError(
        f"address: {url} does not lead to this host ({problem}); allowed: an address of this host, or the entry of join "
        "at which the others reach it"
    )


async def why_foreign(config: ServerConfig, hosts: Sequence[str]) -> str:
    """Return why the address of a running member is wrong; an empty string if no error was found."""
    for url in config.peer_urls:
        if url not in hosts and not is_this_host(host_of(url)):
            found = await _ask(url, open_peer_tls(config))
            if isinstance(found, str):
                return f"{url} does not lead to this host ({found})"
    return ""


async def _ask_all(urls: Sequence[str], tls: Tls | None) -> tuple[dict[str, peer_pb2.Roster], str]:
    """Ask hosts for their member tables. Returns the tables by URL, and one text with the errors of the other hosts."""
    answers = dict(zip(urls, await asyncio.gather(*(_ask(url, tls) for url in urls)), strict=True))
    rosters = {url: found for url, found in answers.items() if isinstance(found, peer_pb2.Roster)}
    return rosters, "; ".join(f"{url}: {found}" for url, found in answers.items() if isinstance(found, str))


async def _ask(url: str, tls: Tls | None, ours: peer_pb2.Roster | None = None) -> peer_pb2.Roster | str:
    try:
        context = None if tls is None else tls.client_context
        return await ask_for_roster(dial_address(url), ours or peer_pb2.Roster(), tls=context)
    except PeerError as error:
        return str(error).removeprefix(f"{dial_address(url)}: ")


def _check_name(url: str, roster: peer_pb2.Roster, cluster: str) -> None:
    """Check that a host belongs to this cluster: the names of its members begin with the cluster's name."""
    names = [member.name for member in roster.table.members if member.name]
    if not any(name.startswith(f"{cluster}@") for name in names):
        raise ConfigError(
            f"{url} is a member of another cluster ({', '.join(names)}), not of {cluster!r}; each cluster needs peer ports of "
            "its own"
        )


@dataclass
class OwnCalls:
    """Recognizes requests that this host has sent to itself.

    Attributes:
        own: random number in this host's requests, by which the host recognizes them.
        has_own: whether this host has received one of its own requests.
    """

    own: int = field(default_factory=lambda: secrets.randbits(63) | 1)
    has_own: bool = False

    def note(self, theirs: peer_pb2.Roster) -> None:
        """Find out, by the member table in a request, whether the request came from this host."""
        self.has_own |= not theirs.cluster_id and theirs.index == self.own


@asynccontextmanager
async def without_data(urls: Sequence[str], tls: Tls | None) -> AsyncIterator[OwnCalls]:
    """Answer other hosts with an empty member table while the block runs."""
    calls = OwnCalls()
    async with discovery.without_data(urls, tls, calls.note):
        yield calls
