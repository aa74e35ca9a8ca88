"""Sends the requests of `raftkv page` to one member at a time, over HTTP/1.1, with the command's credential.

A new connection must answer a probe before it gets a request. A request is sent again only if its login was refused,
so no write is applied twice.

The page's stream of reports shows when to leave a member that still accepts connections:

    the stream is late        ──► all members are probed, this one first  ──► another answers first: leave
    it reports no quorum      ──► the others are asked for a read         ──► one succeeds: leave

Leaving ends all requests at the member, and the page connects again.
"""

from __future__ import annotations

import base64
import json
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Final

from raftkv.cli.clients import DIALS, addresses_of, discovering_caller_of, tls_of_settings
from raftkv.cli.options import Settings
from raftkv.cli.page.link import BROKEN, LIVE, Answer, Link
from raftkv.errors import AUTH_FAILED, ConfigError, RequestError
from raftkv.net.blocking_channel import NO_ANSWER, connected_socket
from raftkv.net.caller import HEAD_START_MAX_S, NoConnection, summary
from raftkv.net.connect_reason import reason_of
from raftkv.net.endpoint_race import EndpointRace, Stagger
from raftkv.net.endpoints import EndpointOrder, target_of
from raftkv.net.grpc_status import NotConnected
from raftkv.net.login_file import user_in
from raftkv.pb import paths

HAS_PAGE: Final = "/page/icon.svg"
HAS_QUORUM: Final = "/readyz/linearizable_read"
LATE_S: Final = 1.2
"""A member reports once a second. While another member hangs, its reports are late, but it answers a probe."""
SILENT_S: Final = 5.0
"""Longer than the slowest report. Behind a load balancer, a probe can reach another member than the stream."""
ANSWER_S: Final = 30.0
"""The page waits as long."""
CHECK_INTERVAL_S: Final = 0.1
QUORUM_INTERVAL_S: Final = 2.0


class Upstream:
    """The members of a cluster, for any number of threads. The constructor raises the errors of other commands."""

    def __init__(self, settings: Settings) -> None:
        self._settings = replace(settings, discover=settings.discover or "discover" not in settings.chosen)
        self._given = addresses_of(settings)
        self._tls = tls_of_settings(settings)
        self._order = EndpointOrder()
        self._lock = threading.Lock()
        self._idle: list[Link] = []
        self._answers: set[Answer] = set()
        self._logging_in = threading.Lock()
        self._wrong_password: RequestError | None = None
        self._is_closed = threading.Event()
        with discovering_caller_of(self._settings) as caller:
            cluster_id = caller.call(paths.MEMBER_LIST).header.cluster_id
        self._token = caller.token
        self._discovery = caller.discovery
        if self._discovery is not None:
            self._discovery.follow(cluster_id)
        for check, interval_s in ((self._leave_if_silent, CHECK_INTERVAL_S), (self._seek_quorum, QUORUM_INTERVAL_S)):
            threading.Thread(target=self._repeat, args=(check, interval_s), name="raftkv-page", daemon=True).start()

    def close(self) -> None:
        self._is_closed.set()
        self._drop_idle()

    @property
    def is_login(self) -> bool:
        """Whether the user is that of a login file."""
        return bool(self._settings.login) and not self._token

    def user(self) -> str:
        """Return the name of the user; empty if there is none. A login file can be replaced by that of another one."""
        settings = self._settings
        if self._token:
            return settings.user.partition(":")[0] or _user_of_jwt(self._token)
        if settings.login and self._tls is not None:
            self._tls.context("http/1.1")  # This reads the file again.
            return user_in(self._tls.pem[1] or b"")
        return "root" if settings.has_secret else ""

    def request(self, method: str, path: str, body: bytes | None) -> Answer:
        """Send a request. The caller closes the answer.

        Raises:
            RequestError: no member could be reached, or the connection broke.
        """
        token = self._token
        answer = self._send(method, path, body, token)
        try:
            if not (answer.is_login_refused() and self._renew_login(answer.link, token)):
                return answer
        except RequestError:
            answer.close()
            raise
        answer.close()
        return self._send(method, path, body, self._token)

    def _send(self, method: str, path: str, body: bytes | None, token: str) -> Answer:
        endpoints = self._in_turn()
        link = self._take_idle(endpoints[0]) or self._first_to_answer(endpoints, HAS_PAGE)
        answer = Answer(link, self._release, is_live=path == LIVE)
        with self._lock:
            self._answers.add(answer)
        try:
            answer.begin(method, path, body, token, SILENT_S if answer.is_live else ANSWER_S)
        except RequestError:
            answer.close()
            raise
        if answer.is_live and answer.status not in (HTTPStatus.OK, HTTPStatus.UNAUTHORIZED):
            self._order.put_last(link.endpoint)  # It has too many pages, or has not caught up.
        return answer

    def _renew_login(self, link: Link, refused_token: str) -> bool:
        """Return whether there is a newer credential than the refused one."""
        if not self._settings.user:
            self.user()
            return link.pem != self._pem()
        with self._logging_in:
            if self._token == refused_token and self._wrong_password is None:
                try:
                    self._token = self._new_token(link.endpoint)
                except RequestError as error:
                    if error.message != AUTH_FAILED:
                        raise
                    self._wrong_password = error  # The page would otherwise try it every second.
            return self._token != refused_token

    def _new_token(self, endpoint: str) -> str:
        """Log in at this member, because a token that was issued without a quorum is valid nowhere else."""
        with discovering_caller_of(self._settings) as caller:
            caller.log_in(_with_scheme(endpoint), self._settings.command_timeout)
        return caller.token

    def _pem(self) -> object:
        return None if self._tls is None else self._tls.pem

    def _in_turn(self) -> list[str]:
        learned = () if self._discovery is None else self._discovery.learned
        return self._order.of((*self._given, *learned))

    def _take_idle(self, endpoint: str) -> Link | None:
        with self._lock:
            while link := next((one for one in reversed(self._idle) if one.endpoint == endpoint), None):
                self._idle.remove(link)
                if link.pem == self._pem() and link.is_open:
                    return link
                link.close()
        return None

    def _drop_idle(self) -> None:
        with self._lock:
            idle, self._idle = self._idle, []
        for link in idle:
            link.close()

    def _release(self, answer: Answer, is_reusable: bool) -> None:
        with self._lock:
            self._answers.discard(answer)
            if is_reusable:
                self._idle.append(answer.link)
        if not is_reusable:
            answer.link.close()
        if answer.is_live and time.monotonic() - answer.link.received_at >= SILENT_S:
            self._order.put_last(answer.link.endpoint)
            self._drop_idle()

    def _first_to_answer(self, endpoints: Sequence[str], probe: str) -> Link:
        """Make the first member that answers the probe the one in use, and return a connection to it."""
        stagger = Stagger(dial_s=HEAD_START_MAX_S, request_s=0.0, dials_max=DIALS if len(endpoints) == 1 else 1)
        refusals: dict[str, RequestError] = {}
        with closing(EndpointRace[Link](endpoints, stagger, {}, partial(self._probed, probe), None)) as race:
            for attempt in race:
                if attempt.channel is not None:
                    self._move_to(attempt.endpoint)
                    return attempt.channel
                assert attempt.error is not None, f"{attempt.endpoint} has neither a connection nor an error"
                refusals[attempt.endpoint] = attempt.error
        raise summary(list(refusals), list(refusals.values()), self._tls)

    def _move_to(self, endpoint: str) -> None:
        order = self._in_turn()
        overtaken = order[: order.index(endpoint)] if endpoint in order else []
        for other in overtaken:
            self._order.put_last(other)
        with self._lock:
            for answer in self._answers:
                if answer.link.endpoint in overtaken:
                    answer.link.interrupt()
        if overtaken:
            self._drop_idle()

    def _probed(self, probe: str, endpoint: str) -> Link:
        """Return a connection on which the member has answered. A tunnel, and a member that hangs, only accept one."""
        link = self._take_idle(endpoint) or self._dial(endpoint)
        try:
            with link.ask("GET", probe, None, "", self._settings.dial_timeout) as response:
                response.read()
        except BROKEN as error:
            link.close()
            reason = reason_of(error, tls=target_of(endpoint).is_secure)
            raise NoConnection(NO_ANSWER if isinstance(error, TimeoutError) else reason) from None
        if response.status != HTTPStatus.OK:
            link.close()
            raise NoConnection(f"it serves no page (HTTP status {response.status}); see --enable-grpc-gateway")
        return link

    def _dial(self, endpoint: str) -> Link:
        timeout_s = self._settings.dial_timeout
        try:
            if self._discovery is not None and self._discovery.must_verify_cluster(endpoint):
                with discovering_caller_of(self._settings) as caller:
                    caller.connect(_with_scheme(endpoint), timeout_s)  # This refuses a server of another cluster.
            connection = connected_socket(target_of(endpoint), self._tls, "http/1.1", timeout_s)
        except (NotConnected, ConfigError) as error:
            raise NoConnection(str(error)) from None
        return Link(endpoint, connection, self._pem())

    def _repeat(self, check: Callable[[list[Answer]], None], interval_s: float) -> None:
        while not self._is_closed.wait(interval_s):
            with self._lock:
                streams = [answer for answer in self._answers if answer.is_live]
            with suppress(NoConnection):  # No other member is better.
                check(streams)

    def _leave_if_silent(self, streams: list[Answer]) -> None:
        if any(time.monotonic() - stream.link.received_at > LATE_S for stream in streams):
            self._switch(self._in_turn(), HAS_PAGE)
            self._is_closed.wait(HEAD_START_MAX_S)

    def _seek_quorum(self, streams: list[Answer]) -> None:
        if any(stream.lacks_quorum for stream in streams) and len(endpoints := self._in_turn()) > 1:
            self._switch(endpoints, HAS_QUORUM)

    def _switch(self, endpoints: Sequence[str], probe: str) -> None:
        link = self._first_to_answer(endpoints, probe)
        with self._lock:
            self._idle.append(link)


def _with_scheme(endpoint: str) -> str:
    """A `Caller` with certificates would use TLS for an endpoint without a scheme."""
    return endpoint if "://" in endpoint else f"http://{endpoint}"


def _user_of_jwt(token: str) -> str:
    """Return the name in a signed token, only to show it. Other tokens have none."""
    try:
        return str(json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))["username"])
    except (LookupError, TypeError, ValueError):
        return ""
