"""The caller, the deadline and other data of a call that the request message does not contain."""

from __future__ import annotations

import time

from raftkv.net.listeners.call import Call
from raftkv.server.auth.call_authorization import Authorization
from raftkv.state.auth import Caller


class Context:
    """The caller and the deadline of a request. All steps of the request share the deadline.

    A call that lasts longer, such as a stream, starts a new deadline for each of its requests (`with_timeout`).

    Attributes:
        caller: user or node whose permissions apply.
        deadline: `timeout_s` after the creation of this object, by the monotonic clock.
        address: name of the client's connection, which is its address.
        common_name: common name in the client's certificate, for the audit log.
        authorization: None for the node's own calls, and if the state machine authorizes all that the call does.
    """

    __slots__ = ("address", "authorization", "caller", "common_name", "deadline")

    def __init__(
        self,
        caller: Caller,
        timeout_s: float,
        address: str = "",
        common_name: str = "",
        authorization: Authorization | None = None,
    ) -> None:
        self.authorization = authorization
        self.caller = caller
        self.deadline = time.monotonic() + timeout_s
        self.address = address
        self.common_name = common_name

    @property
    def timeout_s(self) -> float:
        """The remaining time."""
        return max(0.0, self.deadline - time.monotonic())

    def recheck(self) -> Caller:
        """See `Authorization.recheck`."""
        return self.caller if self.authorization is None else self.authorization.recheck()

    def with_timeout(self, timeout_s: float) -> Context:
        return Context(self.caller, timeout_s, self.address, self.common_name, self.authorization)

    def with_caller(self, caller: Caller) -> Context:
        return Context(caller, self.timeout_s, self.address, self.common_name, self.authorization)


def context_of(call: Call, caller: Caller, timeout_s: float) -> Context:
    return Context(caller, timeout_s, call.connection_name, "" if call.identity is None else call.identity.common_name)
