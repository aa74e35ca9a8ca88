"""The call with which the built-in web page uses the node's services."""

from __future__ import annotations

from typing import Final

from raftkv.errors import Code
from raftkv.net.grpc_messages import Metadata
from raftkv.net.listeners.call import Response
from raftkv.net.listeners.exchange import Exchange
from raftkv.server.site_guard import identity_of

LOGIN_ERROR_CODES: Final = frozenset({Code.UNAUTHENTICATED, Code.PERMISSION_DENIED, Code.INVALID_ARGUMENT})
"""Codes after which the page asks for a login. etcd returns INVALID_ARGUMENT if the user name is missing."""


class PageCall:
    """Implements `net.listeners.call.Call` for the page. It has one response, so nothing is written to it."""

    def __init__(self, exchange: Exchange) -> None:
        self.deadline: float | None = None
        self.connection_name = exchange.connection_name
        self.identity = identity_of(exchange)
        self.metadata: Metadata = tuple((name, value) for name, value in exchange.headers if name == "authorization")

    def write_now(self, response: bytes, *, is_alone: bool = False) -> bool:
        return False

    async def write(self, response: Response, *, stalled_s: float | None = None) -> None:
        raise AssertionError("a report is one answer")
