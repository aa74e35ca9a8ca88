"""The public functions `raftkv.member` and `raftkv.aio.member`, which run a cluster member for an application.

A `Supervisor` starts the member's process in its directory (`Home`), and restarts it. The *secret* is the line of text
from which members derive their certificates (`raftkv.net.secret`).
"""

from __future__ import annotations

import asyncio
import math
import os
import re
import shlex
import sys
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.client.asynchronous import AsyncClient
from raftkv.client.connecting import connect, connect_async
from raftkv.client.limits import checked_timeout
from raftkv.client.synchronous import Client
from raftkv.client.threads.check_monkeypatching import check_threads
from raftkv.client.transport.login import Login, login_of
from raftkv.durations import DURATION_FORMS, Duration, in_seconds
from raftkv.errors import ConfigError
from raftkv.net.endpoints import ENVIRONMENT, parse_endpoints, target_of
from raftkv.net.login_file import VARIABLE as LOGIN_VARIABLE
from raftkv.net.namespace import Namespace, namespace_of
from raftkv.net.secret import PREFIX as SECRET_PREFIX
from raftkv.net.secret import Secret

if TYPE_CHECKING:
    from raftkv.embedded.supervisor import Supervisor

NO_MEMBER: Final = "RAFTKV_NO_MEMBER"
PEER_PORT: Final = 2380
START_S: Final = 60.0
LINGER_S: Final = 10.0
TIMEOUT_S: Final = 10.0
"""Default timeout of requests. It is longer than usual, because requests must wait while the only endpoint restarts."""
_CLUSTER: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")


class MemberClient(Client):
    """A client that uses the cluster member on this host. Created by `raftkv.member`."""

    def __init__(
        self, supervisor: Supervisor, *, timeout: Duration, login: Login | None, namespace: Namespace | None
    ) -> None:
        self._supervisor = supervisor
        super().__init__(supervisor.endpoints, timeout=timeout, login=login, namespace=namespace)

    def close(self) -> None:
        """Close the client. If no other client on this host uses the member, the member stops."""
        super().close()
        self._supervisor.close()

    def __del__(self) -> None:
        is_forgotten = not self._closed
        super().__del__()
        if is_forgotten:
            self._supervisor.forget()


def member(
    directory: str | os.PathLike[str],
    *,
    join: str | Iterable[str] = (),
    secret: str | bytes | os.PathLike[str] | None = None,
    insecure: bool = False,
    cluster: str = "raftkv",
    address: str = "",
    linger: Duration = LINGER_S,
    start_timeout: Duration = START_S,
    flags: str | Iterable[str] = (),
    backup: str | os.PathLike[str] | Sequence[str] = (),
    timeout: Duration = TIMEOUT_S,
    user: str | None = None,
    password: str | None = None,
    namespace: str | bytes | None = None,
) -> Client:
    """Run a cluster member in a separate process, and return a client that is connected to it.

        with raftkv.member("data", join="10.0.0.1,10.0.0.2,10.0.0.3", secret="cluster.secret") as kv:
            kv.put("config/mode", "blue")

    All hosts run the same code. For the very first start, all hosts must be running. For later starts, a majority of
    the hosts is sufficient. All processes of a host share one member. The first process on a host starts the member. If
    the member's process ends, one of the application's processes starts it again.

    With RAFTKV_NO_MEMBER=1 in the environment, no member is started, and the function returns the client of
    `raftkv.connect()` for the cluster in RAFTKV_LOGIN or RAFTKV_ENDPOINTS.

    Args:
        directory: directory for the member's data and log, which is created if it does not exist. Each host and each
            cluster needs its own directory.
        join: all hosts of the cluster, as a list or separated by commas. Each host is "HOST" or "HOST:PORT", where PORT
            (default: 2380) is for connections between members. Without `join`, the store is on this host alone.
        secret: the path of a file from `raftkv secret create`, or its content. Only hosts with the same secret can join.
            The client is root, unless it has a `user`.
        insecure: allow several hosts without a secret or certificates. Any host of the network can then join, and read
            and change all keys.
        cluster: name of the cluster. A member never joins a cluster with another name.
        address: entry of `join` that stands for this host; only necessary if the network addresses of this host do not
            show which entry this is.
        linger: seconds for which the member keeps running after the last process of the application has disconnected.
        start_timeout: seconds to wait until the member is ready. On the first start, the member also waits for the
            other hosts.
        flags: additional flags of `raftkv serve`, such as `--quota-backend-bytes`, as a list or as text that
            is split as in a shell.
        backup: a directory or "s3://BUCKET/NAME" to which every write is copied while the member runs; or a list of
            such an archive and flags of `raftkv backup run`. Its problems are warnings of the logger `raftkv.member`.
        timeout: default timeout of requests, in seconds, which includes a possible restart of the member.
        user: name of the user, if authentication is enabled.
        password: password of the user.
        namespace: a prefix of all keys of the client, as in `raftkv.connect`. The backup covers the whole store.

    Raises:
        ConfigError: an argument is invalid, a package of the extra `server` is missing, the system is neither Linux
            nor macOS, `sys.executable` is not Python, or RAFTKV_ENDPOINTS or RAFTKV_LOGIN alone names another store.
        MemberStartError: the member did not start, is not ready in time, would be open to the network, or already runs
            without the secret.
    """
    if _is_replaced(directory):
        return connect(timeout=timeout, user=user, password=password, namespace=namespace)
    login = login_of(user, password, with_environment=False)
    checked = namespace_of(namespace)
    start_s = _checked_start_timeout(start_timeout)
    checked_timeout(timeout)
    supervisor = _supervisor(directory, join, cluster, address, linger, flags, login, backup, secret, insecure)
    try:
        supervisor.open(start_s)
        return MemberClient(supervisor, timeout=timeout, login=login, namespace=checked)
    except BaseException:
        supervisor.close()
        raise


@asynccontextmanager
async def member_async(
    directory: str | os.PathLike[str],
    *,
    join: str | Iterable[str] = (),
    secret: str | bytes | os.PathLike[str] | None = None,
    insecure: bool = False,
    cluster: str = "raftkv",
    address: str = "",
    linger: Duration = LINGER_S,
    start_timeout: Duration = START_S,
    flags: str | Iterable[str] = (),
    backup: str | os.PathLike[str] | Sequence[str] = (),
    timeout: Duration = TIMEOUT_S,
    user: str | None = None,
    password: str | None = None,
    namespace: str | bytes | None = None,
) -> AsyncIterator[AsyncClient]:
    """Run a cluster member in a separate process. The arguments and exceptions are the same as for `raftkv.member`.

    async with raftkv.aio.member("data", join="10.0.0.1,10.0.0.2,10.0.0.3", secret="cluster.secret") as kv:
        await kv.put("config/mode", "blue")
    """
    if _is_replaced(directory):
        async with connect_async(timeout=timeout, user=user, password=password, namespace=namespace) as kv:
            yield kv
        return
    login = login_of(user, password, with_environment=False)
    namespace_of(namespace)  # Refuse it before a member starts.
    start_s = _checked_start_timeout(start_timeout)
    checked_timeout(timeout)
    supervisor = _supervisor(directory, join, cluster, address, linger, flags, login, backup, secret, insecure)
    try:
        await asyncio.to_thread(supervisor.open, start_s)
        async with connect_async(
            supervisor.endpoints, timeout=timeout, user=user, password=password, namespace=namespace
        ) as kv:
            yield kv
    finally:
        await asyncio.to_thread(supervisor.close)


def _is_replaced(directory: str | os.PathLike[str]) -> bool:
    """Return whether the environment asks for a separate cluster instead of a member.

    Raises:
        ConfigError: the environment is ambiguous. Its endpoints may be meant only for the commands, so that a test
            would change a real store; or for this program, whose directory is then empty or outdated.
    """
    has_endpoints = bool(os.environ.get(ENVIRONMENT))
    variable = ENVIRONMENT if has_endpoints else LOGIN_VARIABLE
    if os.environ.get(NO_MEMBER, "").lower() in ("1", "true"):
        if not os.environ.get(variable):
            raise ConfigError(
                f"{NO_MEMBER} is set without {ENVIRONMENT} or {LOGIN_VARIABLE}; allowed: both, or neither"
            )
        return True
    is_own = has_endpoints and all(_is_socket_in(directory, endpoint) for endpoint in parse_endpoints())
    if os.environ.get(variable) and not is_own:
        raise ConfigError(
            f"{variable} names another store than the member in {os.fspath(directory)}; set {NO_MEMBER}=1 to use "
            f"that store, or unset {variable} to run the member"
        )
    return False


def _is_socket_in(directory: str | os.PathLike[str], endpoint: str) -> bool:
    path = target_of(endpoint).path
    return bool(path) and Path(path).parent.resolve() == Path(directory).resolve()


def _checked_start_timeout(start_timeout: Duration) -> float:
    seconds = in_seconds(start_timeout)
    if math.isnan(seconds):
        raise ConfigError(f"start_timeout is {start_timeout!r}; allowed: {DURATION_FORMS}")
    return seconds


def _supervisor(
    directory: str | os.PathLike[str],
    join: str | Iterable[str],
    cluster: str,
    address: str,
    linger: Duration,
    flags: str | Iterable[str],
    login: Login | None,
    backup: str | os.PathLike[str] | Sequence[str],
    secret: object,
    insecure: object,
) -> Supervisor:
    """Check the arguments of `raftkv.member`, and prepare the directory of the member."""
    check_threads()
    instead = f"set {NO_MEMBER}=1, and {ENVIRONMENT} to the endpoints of a cluster"
    if sys.platform not in ("linux", "darwin"):
        raise ConfigError(f"a member runs only on Linux and macOS; elsewhere, {instead}")
    if getattr(sys, "frozen", False) or not sys.executable or Path(sys.executable).name.startswith("uwsgi"):
        raise ConfigError(
            f"a member needs a Python interpreter, but sys.executable is {sys.executable!r}; under uWSGI and in frozen "
            f"programs, {instead}"
        )
    from raftkv.system.extras import how_to_install, import_server

    try:
        import_server()
    except ModuleNotFoundError as error:
        raise ConfigError(
            f"raftkv.member needs the packages of a node, and {error.name} is missing: {how_to_install('server')}"
        ) from None
    from raftkv.embedded.directory import Home, Settings
    from raftkv.embedded.supervisor import Supervisor

    if not _CLUSTER.fullmatch(cluster):
        raise ConfigError(f"cluster is {cluster!r}; allowed: up to 64 letters, digits, '.', '_' and '-'")
    linger_s = in_seconds(linger)
    if not 0 <= linger_s <= 3600:
        raise ConfigError(f"linger is {linger!r}; allowed: 0 to 3600 {DURATION_FORMS}")
    if not isinstance(insecure, bool):
        raise ConfigError(f"insecure is {insecure!r}; allowed: True or False")
    hosts, checked = hosts_of(join, "join"), None if secret is None else _checked_secret(secret)
    settings = Settings(
        cluster=cluster,
        hosts=hosts,
        address=own_address(address, hosts),
        linger_s=linger_s,
        flags=_words(flags),
        backup=_backup_arguments(backup),
        secret_fingerprints=() if checked is None else checked.fingerprints,
        insecure=insecure,
    )
    return Supervisor(Home.create(directory), settings, login, checked)


def _checked_secret(secret: object) -> Secret:
    """A str is a path if there is such a file. Any other one might be a secret, so the error does not quote it."""
    if isinstance(secret, os.PathLike) or (isinstance(secret, str) and os.path.lexists(secret)):
        return Secret.read(secret, "secret")
    if not isinstance(secret, str | bytes):
        raise ConfigError(f"secret has the type {type(secret).__name__}; allowed: a path, or the text of a secret")
    if isinstance(secret, str) and SECRET_PREFIX not in secret:
        raise ConfigError("secret: is neither an existing file nor a secret; raftkv secret create FILE makes one")
    return Secret.parse(secret, "secret")


def _words(flags: str | Iterable[str]) -> tuple[str, ...]:
    """Return `flags` as separate words. A string is split as in a shell."""
    try:
        words = tuple(shlex.split(flags) if isinstance(flags, str) else flags)
    except ValueError as error:
        raise ConfigError(f"flags: {str(error).lower()}; allowed: text as in a shell, or a list") from None
    if wrong := [word for word in words if not isinstance(word, str)]:
        raise ConfigError(f"flags: {wrong[0]!r} is not text; allowed: text such as '--quota-backend-bytes=8GB'")
    return words


def _backup_arguments(backup: str | os.PathLike[str] | Sequence[str]) -> tuple[str, ...]:
    """Return the arguments of `raftkv backup run`, with an absolute archive. Raises ConfigError."""
    if not backup:
        return ()
    from raftkv.backup.places import archive_store_at

    archive, *flags = [backup] if isinstance(backup, str | os.PathLike) else backup
    return (str(archive_store_at(os.fspath(archive))), *map(str, flags))


def own_address(address: str, hosts: Sequence[str]) -> str:
    """Return `host:port` for the argument `address`; empty if it is not given. If `address` has no port, the port is
    that of the same host in `hosts`.

    Raises:
        ConfigError: the address is malformed, or names several hosts.
    """
    found = hosts_of(address, "address")
    if len(found) > 1:
        raise ConfigError(f"address is {address!r}; allowed: one HOST or HOST:PORT")
    same = [host for host in hosts if found and host.rpartition(":")[0] == found[0].rpartition(":")[0]]
    return same[0] if len(same) == 1 and found[0] != address else "".join(found)


def hosts_of(text: str | Iterable[str], argument: str) -> tuple[str, ...]:
    """Convert hosts to `host:port`, without duplicates, in the given order.

    Raises:
        ConfigError: a host is malformed.
    """
    from raftkv.net.addresses import address_of, parse_url

    texts = [text] if isinstance(text, str) else list(text)
    parts = [part.strip() for one in texts for part in one.split(",") if part.strip()]
    found = []
    for part in parts:
        has_port = re.search(r"(^[^:]*|\]):\d+$", part)
        host = f"[{part}]" if part.count(":") > 1 and not part.startswith("[") else part
        try:
            found.append(address_of(parse_url(f"http://{host if has_port else f'{host}:{PEER_PORT}'}", flag=argument)))
        except ConfigError:
            raise ConfigError(f"{argument}: {part!r} is not a host; allowed: HOST or HOST:PORT") from None
    return tuple(dict.fromkeys(found))
