"""Creates the certificates of a local cluster, and connects to its nodes, with or without TLS and a login.

An endpoint is ``host:port``, or ``https://host:port`` with TLS. The function ``signed_in`` stores the current user in a
context variable, so that functions that send requests need no parameter for the user.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any

from google.protobuf.message import Message

from raftkv.aio import AsyncClient
from raftkv.client.transport.login import Login
from raftkv.errors import DeadlineExceeded, RequestError, Unavailable
from raftkv.lab.cluster.ports import LOOPBACK
from raftkv.lab.errors import LabError
from raftkv.net.blocking_channel import NO_ANSWER
from raftkv.net.caller import Caller, Timeouts, ask_all
from raftkv.net.client_tls import ClientTls
from raftkv.net.endpoints import EndpointOrder, hosts_of, parse_endpoints
from raftkv.net.lookup import wait_for_lookups
from raftkv.net.secret import Secret

VALID_FOR = timedelta(days=365)
TIMEOUT_S = 5.0
CALL_TIMEOUT_S = 2.0


@dataclass(frozen=True, slots=True)
class CertificateFiles:
    """The certificate files of a local cluster: a CA, one certificate for all nodes, and one for clients."""

    directory: Path

    @property
    def ca(self) -> Path:
        return self.directory / "ca.pem"

    @property
    def server(self) -> tuple[Path, Path]:
        return self.directory / "server.pem", self.directory / "server.key"

    @property
    def client(self) -> tuple[Path, Path]:
        return self.directory / "client.pem", self.directory / "client.key"

    @property
    def secret(self) -> Path:
        """The shared secret from which the nodes derive their certificates. The file exists only if they use one."""
        return self.directory / "cluster.secret"

    def make_secret(self) -> None:
        """Create a secret, and derive the files with which clients log in as root."""
        from raftkv.net.certificates import replace_file
        from raftkv.net.secret_certificates import authorities_pem, member_pem

        self.directory.mkdir(mode=0o700, exist_ok=True)
        secret = Secret.create()
        replace_file(self.secret, secret.text.encode(), mode=0o600)
        self.ca.write_bytes(authorities_pem(secret, "member"))
        own = member_pem(secret)
        for file in self.client:
            replace_file(file, own, mode=0o600)

    def make(self) -> None:
        """Create all files. The private key of the CA is not saved."""
        from raftkv.net.certificates import make_authority

        self.directory.mkdir(mode=0o700, exist_ok=True)
        authority = make_authority("local cluster", valid_for=VALID_FOR)
        self.ca.write_bytes(authority.certificate_pem)
        authority.issue("node", hosts=[LOOPBACK, "::1", "localhost"], valid_for=VALID_FOR).write(*self.server)
        authority.issue("client", valid_for=VALID_FOR).write(*self.client)

    def node_flags(self) -> dict[str, str]:
        """Return the flags with which a node accepts only clients that have a certificate of this CA."""
        if self.secret.exists():
            return {"--secret-file": str(self.secret)}
        certificate, key = self.server
        return {"--cert-file": str(certificate), "--key-file": str(key), "--trusted-ca-file": str(self.ca)}

    def for_clients(self) -> ClientTls:
        certificate, key = self.client
        return ClientTls(ca_cert=self.ca, cert=certificate, key=key)

    def variables(self, prefix: str) -> dict[str, str]:
        """Return the variables that name the client's files, for etcdctl (``ETCDCTL_``) or raftkv (``RAFTKV_``)."""
        names = (f"{prefix}CACERT", f"{prefix}CERT", f"{prefix}KEY")
        return dict(zip(names, map(str, (self.ca, *self.client)), strict=True))


_login: ContextVar[Login | None] = ContextVar("login", default=None)
"""The login with which requests are sent, or None to send requests without a login."""


@contextmanager
def signed_in(
    endpoints: Iterable[str], tls: ClientTls | None, login: Login | None, order: EndpointOrder | None = None
) -> Iterator[None]:
    """Send all requests within this context as the given user, or without a login if ``login`` is None.

    An ``order`` shares the endpoints that have failed with the other steps of a command.

    Raises:
        LabError: no endpoint accepts the login.
    """
    if login is not None:
        login.token = _token(list(endpoints), tls, login, order or EndpointOrder())
    before = _login.set(login)
    try:
        yield
    finally:
        _login.reset(before)


def _token(endpoints: list[str], tls: ClientTls | None, login: Login, order: EndpointOrder) -> str | None:
    wait_for_lookups(hosts_of(endpoints))
    refusal = "no endpoint"
    for endpoint in order.of(endpoints):
        with _caller(endpoint, tls, TIMEOUT_S) as caller:
            caller.login, caller.token = (login.user, login.password), ""
            try:
                caller.log_in(endpoint, TIMEOUT_S)
                return caller.token or None
            except RequestError as error:
                refusal = error.message
                order.put_last(endpoint)
    raise LabError(f"{login.user} cannot sign in: {refusal}")


def current_login() -> Login | None:
    """Return the login of the current user, for clients that log in themselves."""
    return _login.get()


def metadata() -> tuple[tuple[str, str], ...]:
    """Return the gRPC metadata with the login token of the current user."""
    login = _login.get()
    return () if login is None or login.token is None else (("token", login.token),)


def client_of(endpoints: Iterable[str], tls: ClientTls | None, *, timeout_s: float = TIMEOUT_S) -> AsyncClient:
    """Create a raftkv client that logs in as the current user."""
    addresses = parse_endpoints(endpoints, tls=tls is not None)
    return AsyncClient(addresses, timeout=timeout_s, tls=tls, login=current_login())


def call(
    endpoint: str, path: str, request: Message, *, tls: ClientTls | None, timeout_s: float = CALL_TIMEOUT_S
) -> Any:
    """Send one request to exactly this node, through a new connection.

    Raises:
        RequestError: the node rejected the request, cannot be reached, or did not respond in time.
    """
    with _caller(endpoint, tls, timeout_s) as caller:
        return caller.call_at(endpoint, path, request, timeout_s)


def call_all(
    endpoints: Mapping[str, str], path: str, request: Message, *, tls: ClientTls | None, timeout_s: float
) -> dict[str, Any]:
    """Send a request to all nodes in parallel. Returns each node's response, or the `reason` for its failure."""
    with connections(endpoints, tls=tls, timeout_s=timeout_s) as call_each:
        return call_each(path, request)


@contextmanager
def connections(
    endpoints: Mapping[str, str], *, tls: ClientTls | None, timeout_s: float
) -> Iterator[Callable[[str, Message], dict[str, Any]]]:
    """Yield a function like `call_all` that keeps its connections, so that later requests need no handshake."""

    def call_each(path: str, request: Message) -> dict[str, Any]:
        found = ask_all(callers, lambda caller: caller.call_at(caller.endpoints[0], path, request, timeout_s))
        return {
            name: reason(one) if isinstance(one, RequestError) else one
            for name, one in zip(endpoints, found, strict=True)
        }

    with ExitStack() as stack:
        # The callers are created in this thread, because only its context has the login.
        callers = [stack.enter_context(_caller(endpoint, tls, timeout_s)) for endpoint in endpoints.values()]
        yield call_each


def _caller(endpoint: str, tls: ClientTls | None, timeout_s: float) -> Caller:
    token = dict(metadata()).get("token", "")
    return Caller([endpoint], Timeouts(call_s=timeout_s, dial_s=timeout_s), tls=tls, token=token)


def reason(error: RequestError) -> str:
    """Describe in a few words why a request to a node failed."""
    if isinstance(error, DeadlineExceeded) or error.message == NO_ANSWER:
        return "does not answer in time"
    if isinstance(error, Unavailable):
        return "cannot be reached"
    return f"answers {error.code.name}: {error.message}"
