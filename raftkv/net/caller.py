"""Blocking gRPC calls for the commands, the lab and the tie-breaker: connects, logs in, and tries the endpoints.

Unlike the Python client, a caller returns whole responses with their headers, combines no requests, and does not
import asyncio.

A request goes to another endpoint only if it cannot be applied twice: it is a read, or its outcome is NOT_APPLIED. If no
server can be reached, all endpoints are tried again until the dial timeout, so that a short restart does no harm.
An endpoint that fails moves to the end of the order, so later requests begin with the one that has answered.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from google.protobuf.message import DecodeError, Message

from raftkv.errors import (
    AUTH_NOT_ENABLED,
    LOGIN_IS_OVER,
    NOT_CAUGHT_UP,
    UNHEALTHY,
    Code,
    DeadlineExceeded,
    Outcome,
    RequestError,
    Unavailable,
    request_error,
)
from raftkv.net.blocking_channel import Call, Channel, Metadata
from raftkv.net.endpoints import SECURE, EndpointOrder, hosts_of, parse_endpoint
from raftkv.net.grpc_status import CallEnded, End, NotConnected
from raftkv.net.lookup import look_ahead
from raftkv.net.redial import first_channel
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.services import method_at

if TYPE_CHECKING:
    from raftkv.net.caller_check import CallerCheck
    from raftkv.net.caller_discovery import CallerDiscovery
    from raftkv.net.client_tls import ClientTls
    from raftkv.net.namespace import Namespace

Asked = TypeVar("Asked")
Answer = TypeVar("Answer")

PAUSE_BETWEEN_ROUNDS_S: Final = 0.05
DIAL_ONE_MIN_S: Final = 0.2
PARALLEL_MAX: Final = 16
TOO_LATE: Final = "context deadline exceeded"
"""etcdctl's text for every timeout."""
REPEATABLE: Final = frozenset(
    {
        *(paths.RANGE, paths.RANGE_STREAM, paths.STATUS, paths.HASH_KV, paths.ALARM, paths.MEMBER_LIST),
        *(paths.LEASE_KEEP_ALIVE, paths.LEASE_TIME_TO_LIVE, paths.LEASE_LEASES),
        *(paths.AUTH_STATUS, paths.USER_GET, paths.USER_LIST, paths.ROLE_GET, paths.ROLE_LIST),
        *(paths.FLIGHT_RECORD, paths.NODE_REPORT, paths.SETTINGS_GET, paths.BACKUP_READ),
    }
)
"""Methods that may be executed twice. Every other method counts as a write."""


class NoConnection(Unavailable):
    """The connection to the server failed, so the request was not sent."""

    default_outcome = Outcome.NOT_APPLIED


@dataclass(frozen=True, slots=True, kw_only=True)
class Timeouts:
    """Time limits of a caller.

    Attributes:
        call_s: for `Caller.call`, at all endpoints together.
        dial_s: for connecting, to all endpoints together.
        dials: attempts to connect within `dial_s`. If there are fewer endpoints, a silent one is dialed again.
        redial_s: a shorter time than `dial_s` for trying again after all connections were refused.
        catch_up_s: a shorter time than `call_s` for trying again while no member has caught up with its cluster.
        ping_after_s, ping_s: the silence after which a waiting call pings the server, and the limit for its response.
    """

    call_s: float
    dial_s: float
    dials: int = 1
    redial_s: float = math.inf
    catch_up_s: float = math.inf
    ping_after_s: float = 0.0
    ping_s: float = 6.0


class Caller:
    """Connections to endpoints, opened on first use. Only one thread at a time may use a caller.

    Attributes:
        login: user name and password with which a token is requested if there is none; None: no login.
        token: sent with every request, unless it is empty.
        order: records which endpoints have failed.
        cluster: checks the responses to repeatable requests; None: any cluster may answer.
        discovery: adds the endpoints of the members; None: only the given ones are used.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        timeouts: Timeouts,
        *,
        tls: ClientTls | None = None,
        is_tls_default: bool = False,
        login: tuple[str, str] | None = None,
        token: str = "",
        log: Callable[[str], None] | None = None,
        namespace: Namespace | None = None,
        order: EndpointOrder | None = None,
    ) -> None:
        """Create a caller without connecting.

        Args:
            endpoints: as the user wrote them, which is how error messages name them.
            timeouts: its time limits.
            tls: certificates for endpoints with TLS; None: trust the CAs of this host.
            is_tls_default: whether an endpoint without a scheme uses TLS.
            login: see the attribute.
            token: see the attribute.
            log: receives a line for each failed attempt of `call`.
            namespace: the prefix of all keys in the calls; None: the whole store.
            order: one to share with other callers.
        """
        self._given = tuple(endpoints)
        self.timeouts = timeouts
        self.login = login
        self.token = token
        self.order = order or EndpointOrder()
        self.cluster: CallerCheck | None = None
        self.discovery: CallerDiscovery | None = None
        self._hosts = hosts_of(endpoints)
        self._tls = tls
        self._is_tls_default = is_tls_default
        self._log = log
        self._namespace = namespace
        self._channels: dict[str, Channel] = {}

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The given endpoints, and then the learned ones."""
        learned = () if self.discovery is None else self.discovery.learned
        return self._given + tuple(one if one.startswith(SECURE) else f"http://{one}" for one in learned)

    def needs_proof(self, endpoint: str) -> bool:
        """See `Discovery.needs_proof`."""
        return self.discovery is not None and self.discovery.needs_proof(self._address_of(endpoint))

    def _address_of(self, endpoint: str) -> str:
        return parse_endpoint(endpoint, (), tls=self._is_tls_default)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections. The next call connects again."""
        for channel in self._channels.values():
            channel.close()
        self._channels.clear()

    def in_turn(self) -> list[str]:
        """Return the endpoints in the order in which the next request should try them."""
        hosts = self._hosts if self.discovery is None else hosts_of(self.endpoints)
        look_ahead(hosts)  # The name servers might fail together with the endpoint in use.
        return self.order.of(self.endpoints)

    def call(self, path: str, request: Message | None = None, /, **fields: Any) -> Any:
        """Send a request, or one made of `fields`, to the endpoints in turn, and return the first response.

        Raises:
            RequestError: a server rejected the request, or none answered in time (`Unavailable`, `DeadlineExceeded`).
        """
        method = method_at(path)
        request = method.request_type(**fields) if request is None else request
        writes = path not in REPEATABLE
        started = time.monotonic()
        deadline = started + self.timeouts.call_s
        endpoints = self.in_turn()
        refusals: list[RequestError] = []
        while True:
            earlier, refusals = refusals, []
            for at, endpoint in enumerate(endpoints):
                # A server might not answer a read, so each remaining endpoint gets an equal share of the time.
                share_s = (deadline - time.monotonic()) / (len(endpoints) - at)
                try:
                    return self._attempt(endpoint, path, request, share_s, deadline)
                except RequestError as error:
                    if self._log is not None:
                        self._log(f"{method.name} at {endpoint}: {error}")
                    if not _may_try_elsewhere(error, writes):
                        raise _with_hint(error, writes) from None
                    # The timeout of an attempt that had almost no time must not hide the reason of the earlier ones.
                    is_hurried = share_s < PAUSE_BETWEEN_ROUNDS_S and isinstance(error, DeadlineExceeded | NoConnection)
                    refusals.append(earlier[at] if earlier and is_hurried else error)
            is_unreachable = all(isinstance(error, NoConnection) for error in refusals)
            redial_s = min(self.timeouts.dial_s, self.timeouts.redial_s)
            end = min(deadline, started + redial_s) if is_unreachable else deadline
            if all(error.message == NOT_CAUGHT_UP for error in refusals):
                end = min(end, started + self.timeouts.catch_up_s)
            if time.monotonic() + PAUSE_BETWEEN_ROUNDS_S >= end:
                raise summary(endpoints, refusals)
            time.sleep(PAUSE_BETWEEN_ROUNDS_S)

    def _attempt(self, endpoint: str, path: str, request: Message, share_s: float, deadline: float) -> Any:
        """Log in and send the request. If the token is rejected, do both once more."""

        def send() -> Any:
            self.log_in(endpoint, share_s)
            if path not in REPEATABLE:
                return self.call_at(endpoint, path, request, deadline - time.monotonic())
            return self.checked(endpoint, self.call_at(endpoint, path, request, share_s))

        try:
            return send()
        except RequestError as error:
            if not self.drop_rejected_token(error.message):
                raise
        return send()

    def ask(self, endpoint: str, path: str, request: Message, timeout_s: float) -> Any:
        """Like `call_at`, but log in first if necessary."""
        try:
            self.log_in(endpoint, self.timeouts.call_s)
            return self.call_at(endpoint, path, request, timeout_s)
        except RequestError as error:
            if not self.drop_rejected_token(error.message):
                raise
        self.log_in(endpoint, self.timeouts.call_s)
        return self.call_at(endpoint, path, request, timeout_s)

    def checked(self, endpoint: str, response: Any) -> Any:
        """Return a response, or raise Unavailable if `cluster` rejects it."""
        if self.cluster is not None and hasattr(response, "header"):
            try:
                self.cluster.require(endpoint, response.header.cluster_id)
            except Unavailable:
                self.order.put_last(endpoint)
                if endpoint in self._channels:
                    self._channels.pop(endpoint).close()  # The endpoint might have other servers, too.
                raise
        return response

    def call_at(self, endpoint: str, path: str, request: Message, timeout_s: float) -> Any:
        """Send a request once, to this endpoint, with the current token. A stream of responses is merged into one.

        Raises:
            RequestError: the call failed; `NoConnection` if connecting did.
        """
        if timeout_s <= 0:
            raise DeadlineExceeded(TOO_LATE, outcome=Outcome.NOT_APPLIED)
        deadline = time.monotonic() + timeout_s
        method = method_at(path)
        channel = self.connect(endpoint, timeout_s)
        try:
            response = channel.ask(
                path,
                request.SerializeToString(),
                metadata=self._token_metadata(),
                timeout_s=deadline - time.monotonic(),
                is_stream=method.server_streaming and not method.client_streaming,
            )
            return method.response_type.FromString(response)
        except CallEnded as ended:
            raise self._note_failure(endpoint, ended.end) from None
        except DecodeError:
            raise _error_of(End(Code.INTERNAL, "the answer is malformed")) from None

    @contextmanager
    def stream(self, endpoint: str, path: str, metadata: Metadata = ()) -> Iterator[Call]:
        """Log in, and begin a call without a time limit, which ends with the context.

        Raises:
            RequestError: the call could not begin, or failed.
        """
        self.log_in(endpoint, self.timeouts.call_s / len(self.endpoints))
        call = self.connect(endpoint, self.timeouts.dial_s).begin(path, metadata=(*metadata, *self._token_metadata()))
        try:
            yield call
        except CallEnded as ended:
            raise self._note_failure(endpoint, ended.end) from None
        finally:
            call.cancel()

    def connect(self, endpoint: str, timeout_s: float) -> Channel:
        """Return an open connection. Connecting is limited by both `timeout_s` and the endpoint's share of the dial
        timeout. The lookup of its name may take the whole dial timeout.

        Raises:
            NoConnection: the message gives the reason.
            ConfigError: the endpoint is malformed.
        """
        known = self._channels.get(endpoint)
        if known is not None and known.is_open:
            return known
        if known is not None:
            known.close()
        address = self._address_of(endpoint)

        def dial(within_s: float) -> Channel:
            return Channel(
                address,
                self._tls,
                timeout_s=within_s,
                lookup_s=min(timeout_s, self.timeouts.dial_s),
                ping_after_s=self.timeouts.ping_after_s,
                ping_timeout_s=self.timeouts.ping_s,
                namespace=self._namespace,
            )

        share_s = min(timeout_s, max(DIAL_ONE_MIN_S, self.timeouts.dial_s / len(self.endpoints)))
        try:
            channel = first_channel(dial, share_s, math.ceil(self.timeouts.dials / len(self.endpoints)))
        except NotConnected as error:
            self.order.put_last(endpoint)
            raise NoConnection(str(error)) from None
        if self.discovery is not None:
            if refusal := self.discovery.refusal(address, channel, min(timeout_s, self.timeouts.dial_s)):
                channel.close()
                self.order.put_last(endpoint)
                raise NoConnection(refusal)
            self.discovery.connected()
        self._channels[endpoint] = channel
        return channel

    def log_in(self, endpoint: str, timeout_s: float) -> None:
        """Request a token if there is a login and no token. A cluster without authentication needs none.

        Raises:
            RequestError: the login failed. The outcome is NOT_APPLIED, because the actual request was not sent.
        """
        if self.login is None or self.token:
            return
        request = rpc_pb2.AuthenticateRequest(name=self.login[0], password=self.login[1])
        try:
            self.token = self.call_at(endpoint, paths.AUTHENTICATE, request, timeout_s).token
        except RequestError as error:
            if error.message != AUTH_NOT_ENABLED:
                error.outcome = Outcome.NOT_APPLIED
                raise

    def drop_rejected_token(self, refusal: str) -> bool:
        """If this error text rejects the token and a login can replace it, drop the token and return True."""
        if self.login is None or not refusal.endswith(LOGIN_IS_OVER):
            return False
        self.token = ""
        return True

    def _note_failure(self, endpoint: str, end: End) -> RequestError:
        """Return the error of a call, and avoid its server if another one might do better."""
        error = _error_of(end)
        if _may_try_elsewhere(error, writes=False):
            self.order.put_last(endpoint)
        if error.message == TOO_LATE and endpoint in self._channels:
            self._channels.pop(endpoint).close()  # Behind a load balancer, a new connection can reach another member.
        return error

    def _token_metadata(self) -> Metadata:
        return (("token", self.token),) if self.token else ()


def ask_all(asked: Iterable[Asked], ask: Callable[[Asked], Answer]) -> list[Answer | RequestError]:
    """Call `ask` for all endpoints or callers in parallel, and return their answers and errors in the same order."""
    answers = dict(ask_each(asked, ask))
    return [answers[position] for position in range(len(answers))]


def ask_each(
    asked: Iterable[Asked], ask: Callable[[Asked], Answer]
) -> Generator[tuple[int, Answer | RequestError], None, None]:
    """Like `ask_all`, but yield each result with its position as soon as it is known. `close` waits for no call."""
    from concurrent.futures import ThreadPoolExecutor, as_completed  # Slow to import, and most commands do not need it.

    def attempt(one: Asked) -> Answer | RequestError:
        try:
            return ask(one)
        except RequestError as error:
            return error

    pool = ThreadPoolExecutor(PARALLEL_MAX)
    try:
        positions = {pool.submit(attempt, one): position for position, one in enumerate(asked)}
        for call in as_completed(positions):
            yield positions[call], call.result()
    finally:
        pool.shutdown(wait=False, cancel_futures=True)


def summary(endpoints: Sequence[str], refusals: Sequence[RequestError]) -> RequestError:
    """Return the first error other than `NoConnection`. If all connections failed, return an error that names each
    endpoint with its reason.
    """
    for error in refusals:
        if not isinstance(error, NoConnection):
            return error
    reasons = ", ".join(f"{at}: {error.message}" for at, error in zip(endpoints, refusals, strict=True))
    return NoConnection(f"cannot connect to {'' if len(endpoints) == 1 else 'any endpoint: '}{reasons}")


def _may_try_elsewhere(error: RequestError, writes: bool) -> bool:
    if error.message == UNHEALTHY:
        return False  # It comes from the leader, so all servers would return it.
    is_transient = isinstance(error, (Unavailable, DeadlineExceeded))
    return is_transient and (not writes or error.outcome is Outcome.NOT_APPLIED)


def _error_of(end: End) -> RequestError:
    text = end.message or end.code.name
    if end.code is Code.DEADLINE_EXCEEDED and not text.startswith("etcdserver:"):
        text = TOO_LATE
    error = request_error(end.code, text, outcome=end.outcome)
    if end.advice:
        error.add_note(end.advice)
    return error


def _with_hint(error: RequestError, writes: bool) -> RequestError:
    if writes and error.outcome is Outcome.UNKNOWN:
        return request_error(error.code, f"{error.message} (the write may have been applied)", outcome=error.outcome)
    return error
