"""The caller, the deadline and other data of a call that the request message does not contain."""

from __future__ import annotations

import time

from raftkv.net.listeners.call import Call
from raftkv.server.auth.call_authorization import Authorization
from raftkv.server.auth.other_login import OtherLogin
from raftkv.state.auth import Caller

Signer = tuple[Caller, OtherLogin | None]
"""Calls with equal values have the same permissions, and lose them together."""


class Context:
    """The caller and the deadline of a request. All steps of the request share the deadline.

    A call that lasts longer, such as a stream, starts a new deadline for each of its requests (`with_timeout`).

    Attributes:
        deadline: `timeout_s` after the creation of this object, by the monotonic clock.
        address: name of the client's connection, which is its address.
        common_name: common name in the client's certificate, for the audit log.
        authorization: None for the node's own calls, and if the state machine authorizes all that the call does.
        login: the login file of the connection, if the call runs as another user.
    """

    __slots__ = ("_caller", "address", "authorization", "common_name", "deadline", "login")

    def __init__(
        self,
        caller: Caller,
        timeout_s: float,
        address: str = "",
        common_name: str = "",
        authorization: Authorization | None = None,
        login: OtherLogin | None = None,
    ) -> None:
        self.authorization = authorization
        self._caller = caller
        self.login = login
        self.deadline = time.monotonic() + timeout_s
        self.address = address
        self.common_name = common_name

    @property
    def caller(self) -> Caller:
        """The user or node whose permissions apply. After a wait, read this again: `login` might have been revoked."""
        return self._caller if self.login is None else self.login.unless_revoked(self._caller)

    @property
    def signer(self) -> Signer:
        return self._caller, self.login

    @property
    def timeout_s(self) -> float:
        """The remaining time."""
        return max(0.0, self.deadline - time.monotonic())

    def recheck(self) -> Caller:
        """See `Authorization.recheck`."""
        return self.caller if self.authorization is None else self.authorization.recheck()

    def with_timeout(self, timeout_s: float) -> Context:
        return Context(self._caller, timeout_s, self.address, self.common_name, self.authorization, self.login)

    def with_caller(self, caller: Caller) -> Context:
        return Context(caller, self.timeout_s, self.address, self.common_name, self.authorization, self.login)


def context_of(call: Call, caller: Caller, timeout_s: float) -> Context:
    return Context(caller, timeout_s, call.connection_name, "" if call.identity is None else call.identity.common_name)
