"""The functions `raftkv.connect` and `raftkv.aio.connect`, which create clients."""

from __future__ import annotations

import os
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from raftkv.client.asynchronous import AsyncClient
from raftkv.client.limits import DEFAULT_TIMEOUT_S, Limits
from raftkv.client.synchronous import Client
from raftkv.client.threads.check_monkeypatching import check_threads
from raftkv.client.transport.access import Access
from raftkv.client.transport.login import login_of, login_with_function
from raftkv.client.transport.password import PasswordFunction
from raftkv.durations import Duration
from raftkv.errors import ConfigError
from raftkv.net.client_tls import ClientTls, Pem, tls_of
from raftkv.net.endpoints import ENVIRONMENT, parse_endpoints
from raftkv.net.login_file import VARIABLE as LOGIN_VARIABLE
from raftkv.net.login_file import refuse_plain
from raftkv.net.namespace import namespace_of

if TYPE_CHECKING:
    import grpc

    Channel = grpc.Channel | grpc.aio.Channel
    Channels = Channel | Sequence[Channel] | Mapping[str, Channel]
else:
    Channels = Any  # Programs can name the type without importing grpcio, which is optional.


def connect(
    endpoints: str | Iterable[str] | None = None,
    *,
    timeout: Duration = DEFAULT_TIMEOUT_S,
    limits: Limits | None = None,
    login: Pem | None = None,
    ca_cert: Pem | None = None,
    cert: Pem | None = None,
    key: Pem | None = None,
    user: str | None = None,
    password: str | Callable[[], str | Awaitable[str]] | None = None,
    channels: Channels | None = None,
    prefer_leader: bool = True,
    namespace: str | bytes | None = None,
    discover: bool = False,
) -> Client:
    """Create a client of a cluster. The client connects when it is first used.

        raftkv.connect("10.0.0.1:2379,10.0.0.2:2379")
        raftkv.connect(login="shop.login")
        raftkv.connect("https://10.0.0.1:2379", ca_cert="ca.crt", cert="me.crt", key="me.key")

    **A login file** is all that a client of a cluster with a secret needs.

    **TLS** is used for https:// endpoints. Endpoints without a scheme use TLS if a certificate is given or another
    endpoint has https://. The server's certificate must be valid for the host name or IP address of the endpoint. The
    client reads certificate files when it is created, and again for every connection. A renewed certificate therefore
    needs no restart.

    **Passwords.** With a `user`, the client logs in before its first request, and whenever its token has expired.

    Args:
        endpoints: "HOST:PORT", "http://HOST:PORT" or "https://HOST:PORT"; several as a list or separated by commas. The
            client begins with the first endpoint that answers. By default, the endpoints come from
            the environment variable RAFTKV_ENDPOINTS or from the login file, or 127.0.0.1:2379 is used. If `endpoints`
            is not given, the variable RAFTKV_LOGIN replaces `login`. Without a login, RAFTKV_CACERT, RAFTKV_CERT,
            RAFTKV_KEY, RAFTKV_USER and RAFTKV_PASSWORD replace other missing arguments.
        timeout: default time limit of each call in seconds, which includes the time for a failover.
        limits: limits of the client, such as the size of its queue.
        login: a file from `raftkv login create`, as its path or its text. It replaces `ca_cert`, `cert` and `key`.
            If the file is replaced, the running client takes the new login within seconds.
        ca_cert: CA certificates that verify the servers, as the path of a PEM file or as its content in bytes. By
            default, the file that $GRPC_DEFAULT_SSL_ROOTS_FILE_PATH names is used, or else the CA certificates of this
            system.
        cert: the client's certificate, in the same form.
        key: the private key of `cert`, without a password, in the same form.
        user: name of the user.
        password: password of the user, or a function that returns it. The client calls the function on another thread
            at each login, so the password can change while the client runs.
        channels: grpcio channels to use instead of `endpoints` and certificates, for interceptors, proxies or call
            credentials. Pass one channel, or one per member as a list or as a dict by name. The names take the place of
            endpoints; those of a list are "channel 1", "channel 2" and so on. The caller closes the channels, after the
            client. Such a client works only in the process that created it.
        prefer_leader: leave a distant member of a raftkv cluster for a much nearer endpoint, and after some dozen writes,
            move to the leader if it is no farther away. With False, the client keeps each endpoint until it fails, in
            the order of the list.
        namespace: a prefix that ends with a slash, such as "shop/". The client puts it before every key, also those of
            locks, queues and schedules, and returns keys without it. No environment variable sets it.
        discover: also use the client URLs that the members advertise, so that the client outlives the replacement of
            all given endpoints. Leave it off behind a load balancer, NAT or a tunnel. Not with `channels`.

    Raises:
        ConfigError: an endpoint, the timeout, the login, a certificate, a key, a channel or the namespace is invalid; a
            user is given without a password; or gevent or eventlet has replaced Python's threads.
    """
    access = _access(endpoints, login, ca_cert, cert, key, user, password, channels, for_asyncio=False)
    return Client(
        access.endpoints,
        timeout=timeout,
        limits=limits,
        tls=access.tls,
        login=access.login,
        channels=access.channels,
        prefer_leader=_checked_switch("prefer_leader", prefer_leader),
        namespace=namespace_of(namespace),
        discover=_checked_discover(discover, access),
    )


def connect_async(
    endpoints: str | Iterable[str] | None = None,
    *,
    timeout: Duration = DEFAULT_TIMEOUT_S,
    limits: Limits | None = None,
    login: Pem | None = None,
    ca_cert: Pem | None = None,
    cert: Pem | None = None,
    key: Pem | None = None,
    user: str | None = None,
    password: str | Callable[[], str | Awaitable[str]] | None = None,
    channels: Channels | None = None,
    prefer_leader: bool = True,
    namespace: str | bytes | None = None,
    discover: bool = False,
) -> AsyncClient:
    """Create a client for asyncio. Arguments and errors are those of `raftkv.connect`; `channels` can also be
    channels of `grpc.aio`, and `password` a coroutine function.

    The client belongs to the event loop that uses it first. After the event loop is closed, another event loop may use
    the client.
    """
    access = _access(endpoints, login, ca_cert, cert, key, user, password, channels, for_asyncio=True)
    return AsyncClient(
        access.endpoints,
        timeout=timeout,
        limits=limits,
        tls=access.tls,
        login=access.login,
        channels=access.channels,
        prefer_leader=_checked_switch("prefer_leader", prefer_leader),
        namespace=namespace_of(namespace),
        discover=_checked_discover(discover, access),
    )


def _checked_switch(name: str, value: object) -> bool:
    if not isinstance(value, bool):
        raise ConfigError(f"{name} is {value!r}; allowed: True or False")
    return value


def _checked_discover(discover: object, access: Access) -> bool:
    is_on = _checked_switch("discover", discover)
    if is_on and access.channels is not None:
        raise ConfigError("discover cannot be combined with channels, which have their own addresses and TLS")
    return is_on


def _access(
    endpoints: str | Iterable[str] | None,
    login_file: Pem | None,
    ca_cert: Pem | None,
    cert: Pem | None,
    key: Pem | None,
    user: str | None,
    password: str | PasswordFunction | None,
    channels: object,
    *,
    for_asyncio: bool,
) -> Access:
    """Check the arguments. Without endpoints and channels, environment variables replace all missing arguments."""
    check_threads()
    files = {"ca_cert": ca_cert, "cert": cert, "key": key}
    with_environment = endpoints is None and channels is None
    name = "login"
    if login_file is None and with_environment and all(value is None for value in files.values()):
        login_file, name = os.environ.get(LOGIN_VARIABLE) or None, f"${LOGIN_VARIABLE}"
    login = (
        login_with_function(user, password, for_asyncio=for_asyncio)
        if callable(password)
        else login_of(user, password, with_environment=with_environment and login_file is None)
    )
    if channels is None and login_file is not None:
        if given_too := [argument for argument, value in files.items() if value is not None]:
            raise ConfigError(f"{given_too[0]} cannot be combined with login, which has its own certificates")
        tls = ClientTls.of_login(login_file, name)
        return Access(_endpoints_of_login(endpoints, tls, name), tls, login)
    if channels is None:
        own = tls_of(ca_cert, cert, key, with_environment=with_environment)
        parsed = parse_endpoints(endpoints, tls=own is not None, refuses_login=endpoints is not None)
        return Access(parsed, own, login)
    for name, value in {"endpoints": endpoints, "login": login_file, **files}.items():
        if value is not None:
            raise ConfigError(f"{name} cannot be combined with channels, which have their own addresses and TLS")
    try:
        from raftkv.client.transport.grpcio_channel import GrpcioChannels
    except ModuleNotFoundError as error:
        from raftkv.system.extras import how_to_install

        raise ConfigError(f"channels needs grpcio: {how_to_install('grpc')}") from error
    given = GrpcioChannels(channels, for_asyncio=for_asyncio)
    return Access(given.names, login=login, channels=given)


def _endpoints_of_login(endpoints: str | Iterable[str] | None, tls: ClientTls, name: str) -> tuple[str, ...]:
    if endpoints is None and not os.environ.get(ENVIRONMENT):
        endpoints = tls.login_endpoints or None
    parsed = parse_endpoints(endpoints, tls=True, refuses_login=True)
    refuse_plain(parsed, name)
    return parsed
