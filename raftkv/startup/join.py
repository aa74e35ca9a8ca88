"""`raftkv serve --join`: adds this node to a running cluster, and makes it a voter when it has caught up.

    read the members ─► add this node as a learner ─► start it ─► it catches up ─► promote it

Learners do not count for the quorum, so a node that never starts does no harm. An interrupted join continues when the
command is repeated. If the cluster keeps a fixed number of voters (`raftkv cluster-size`), the node stays a learner (a
*spare*) until the leader promotes it.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from raftkv.config import ServerConfig
from raftkv.errors import (
    AUTH_FAILED,
    PERMISSION_DENIED,
    TOO_MANY_LEARNERS,
    UNKNOWN_LOGIN,
    USER_NAME_EMPTY,
    ConfigError,
    DeadlineExceeded,
    FailedPrecondition,
    RequestError,
    Unavailable,
    Unimplemented,
)
from raftkv.net.addresses import (
    DEFAULT_CLIENT_URL,
    DEFAULT_PEER_URL,
    host_of,
    is_loopback,
    is_tls,
    port_of,
    url_of,
)
from raftkv.net.client_tls import ClientTls, tls_of
from raftkv.net.endpoints import parse_endpoints
from raftkv.net.listeners.ports import bound_sockets
from raftkv.startup.bootstrap import replace_command

if TYPE_CHECKING:
    from raftkv.client.asynchronous import AsyncClient
    from raftkv.client.transport.login import Login
    from raftkv.client.values import Member

log = logging.getLogger("raftkv.server")

JOIN_S: Final = 600.0
"""Maximum time to wait until this node is added. The number of learners is limited, so it might have to wait for other
joining nodes.
"""
RECHECK_INTERVAL_S: Final = 1.0
CALL_S: Final = 5.0


class NeedsRoot(ConfigError):
    """The cluster has users, and this node has no login with the role root."""


def listen_defaults(flags: dict[str, Any]) -> dict[str, str]:
    """Return the default listen URLs for a join: all addresses if the cluster is on other hosts, and TLS if the node
    has certificates.

    Raises:
        ConfigError: --join is malformed.
    """
    endpoints = _endpoints(flags["join"], tls=False)
    is_local = all(is_loopback(host_of(url if "://" in url else f"http://{url}")) for url in endpoints)
    defaults = {}
    for name, url, prefix in (
        ("listen_client_urls", DEFAULT_CLIENT_URL, ""),
        ("listen_peer_urls", DEFAULT_PEER_URL, "peer_"),
    ):
        scheme = "https" if flags[f"{prefix}cert_file"] or flags[f"{prefix}auto_tls"] else "http"
        defaults[name] = url_of(scheme, host_of(url) if is_local else "0.0.0.0", port_of(url))  # noqa: S104
    return defaults


def uses_tls(config: ServerConfig, join: str) -> bool:
    """Return whether this node reaches the cluster at `join` with TLS. Raises ConfigError."""
    return any(map(is_tls, _endpoints(join, tls=_tls(config) is not None)))


async def added(config: ServerConfig, join: str, login: Login | None = None) -> ServerConfig:
    """Add this node to the cluster at the client URLs `join`, and return the configuration with its members.

    `login` is used if the environment has none.

    Raises:
        ConfigError: the URLs, the login or this node's configuration do not fit the cluster.
        RequestError: the cluster rejects this node, or no member answers in time.
    """
    loop = asyncio.get_running_loop()
    end, told = loop.time() + JOIN_S, ""
    members: Sequence[Member] = ()
    async with client_to_join(config, join) as client:
        while True:
            try:
                members = await client.members()
                if any(set(member.peer_urls) == set(config.peer_urls) for member in members):
                    return replace(
                        config, initial_cluster=_as_initial_cluster(members, config), initial_cluster_state="existing"
                    )
                _check(config, members)
                log.info("joins the cluster with the peer URLs %s", ",".join(config.peer_urls))
                async with client_to_join(config, join, login) as logged_in:
                    await logged_in.add_member(*config.peer_urls, learner=True)
                continue
            except (FailedPrecondition, Unavailable, DeadlineExceeded) as error:
                is_refused = isinstance(error, FailedPrecondition) and error.message != TOO_MANY_LEARNERS
                if is_refused or loop.time() > end:
                    raise
                if error.message != told:
                    told = error.message
                    log.warning("waits to be added to the cluster: %s%s", told, _learner_in(members, told))
            except Unimplemented:
                raise ConfigError(
                    f"--join: {join} does not serve clients; allowed are client URLs, usually with port 2379"
                ) from None
            except RequestError as error:
                if error.message not in (USER_NAME_EMPTY, UNKNOWN_LOGIN, AUTH_FAILED, PERMISSION_DENIED):
                    raise
                raise NeedsRoot(
                    "--join: the cluster needs a user with the role root in RAFTKV_USER and RAFTKV_PASSWORD "
                    f"({error.message})"
                ) from None
            await asyncio.sleep(RECHECK_INTERVAL_S)


async def with_members(config: ServerConfig, join: str) -> ServerConfig:
    """Return the configuration with the members that the cluster lists now. A node without data has no member list."""
    async with client_to_join(config, join) as client:
        try:
            return replace(
                config, initial_cluster=_as_initial_cluster(await client.members(linearizable=False), config)
            )
        except RequestError as error:
            log.warning("cannot read the members from %s: %s", join, error)
            return config


def _check(config: ServerConfig, members: Sequence[Member]) -> None:
    """Check the name, the addresses and the ports first, so that no member is added that cannot start."""
    if any(member.name == config.name for member in members):
        voter_count = sum(not member.is_learner for member in members if member.name != config.name)
        raise ConfigError(
            f"--name: {config.name} is a member already; allowed: a name that no other member has. If that member is lost, "
            f"run {replace_command(config, other_voter_count=voter_count)}"
        )
    others = [host_of(url) for member in members for url in member.peer_urls]
    if all(is_loopback(host_of(url)) for url in config.peer_urls) and not all(map(is_loopback, others)):
        raise ConfigError(
            f"--initial-advertise-peer-urls: the members cannot reach {','.join(config.peer_urls)}; allowed: an address of this "
            "host in their network"
        )
    theirs = [url for member in members for url in member.peer_urls]
    if all(map(is_tls, theirs)) and not any(map(config.peer_tls.applies_to, config.listen_peer_urls)):
        raise ConfigError(
            f"--join: the members use TLS, but {config.listen_peer_urls[0]} would not; add --secret-file, or "
            "--peer-cert-file, --peer-key-file and --peer-trusted-ca-file"
        )
    for flag, urls in (
        ("--listen-client-urls", config.listen_client_urls),
        ("--listen-client-http-urls", config.listen_client_http_urls),
        ("--listen-metrics-urls", config.listen_metrics_urls),
        ("--listen-peer-urls", config.listen_peer_urls),
    ):
        for url in urls:
            for bound in bound_sockets(url, flag=flag):
                bound.close()


def _learner_in(members: Sequence[Member], refusal: str) -> str:
    """Return how to remove a learner that blocks this join: the only one, or one that has never started."""
    learners = [member for member in members if member.is_learner]
    learner = next((one for one in learners if len(learners) == 1 or not one.name), None)
    if learner is None or refusal != TOO_MANY_LEARNERS:
        return ""
    name = f"{learner.name or 'unstarted'} at {','.join(learner.peer_urls)}"
    return f". {name} is joining; if it will never start: raftkv member remove {learner.id:x}"


def client_to_join(config: ServerConfig, join: str, login: Login | None = None) -> AsyncClient:
    """Create a client for the client URLs in `join`, with the certificates of this node."""
    # The client library takes 4 MiB of memory, and only a node that joins needs it.
    from raftkv.client.asynchronous import AsyncClient
    from raftkv.client.transport.login import login_of

    tls = _tls(config)
    if config.peer_tls.derived is not None:  # With `--secret-file`, the certificate is root's, and TLS is always on.
        return AsyncClient(_endpoints(re.sub("(?i)http://", "", join), tls=True), timeout=CALL_S, tls=tls)
    endpoints = _endpoints(join, tls=tls is not None)
    return AsyncClient(endpoints, timeout=CALL_S, tls=tls, login=login_of(None, None, with_environment=True) or login)


def _endpoints(join: str, *, tls: bool) -> tuple[str, ...]:
    try:
        return parse_endpoints(join, tls=tls)
    except ConfigError as error:
        raise ConfigError(f"--join: {error}") from None


def _tls(config: ServerConfig) -> ClientTls | None:
    """Return the certificates derived from `--secret-file`, or those of the environment, the client port or the peer
    port, whichever is first.
    """
    if (derived := config.peer_tls.derived) is not None:
        return tls_of(derived.trusted, derived.own, derived.own)
    if given := tls_of(None, None, None, with_environment=True):
        return given
    own = config.tls if config.tls.trusted_ca_file else config.peer_tls
    return tls_of(own.trusted_ca_file, own.cert_file, own.key_file) if own.trusted_ca_file else None


def _as_initial_cluster(members: Sequence[Member], config: ServerConfig) -> dict[str, tuple[str, ...]]:
    """Return all members as in --initial-cluster. A member without a unique name is listed under its ID."""
    found = {config.name: config.peer_urls}
    for member in members:
        if set(member.peer_urls) != set(config.peer_urls):
            name = member.name if member.name and member.name not in found else f"{member.id:x}"
            found[name] = member.peer_urls
    return found
