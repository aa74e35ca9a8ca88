"""The caller, the timeout and other data of a call that the request message does not contain."""

from __future__ import annotations

from typing import NamedTuple

from raftkv.net.listeners.call import Call
from raftkv.state.auth import Caller


class Context(NamedTuple):
    """The caller and the timeout of a call.

    Attributes:
        caller: user or node whose permissions apply.
        hold_s: timeout in seconds; for a stream, the timeout of each of its requests.
        address: name of the client's connection, which is its address.
        common_name: common name in the client's certificate, for the audit log.
    """

    caller: Caller
    hold_s: float
    address: str = ""
    common_name: str = ""


def context_of(call: Call, caller: Caller, hold_s: float) -> Context:
    return Context(caller, hold_s, call.connection, "" if call.identity is None else call.identity.common_name)
