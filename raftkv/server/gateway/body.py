"""Reads the JSON values of a request body one by one, within a size limit."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from raftkv.errors import Code, RequestError
from raftkv.net.grpc_messages import TooLarge
from raftkv.net.listeners.exchange import Exchange, MalformedBody
from raftkv.server.gateway.json_values import TRUNCATED, Malformed, item_count

T = TypeVar("T")

LONG_BYTES = 64 * 1024
"""Larger values are converted on another thread, so as not to delay heartbeats. 100 KB take one or two ms."""
MANY_ITEMS = 500
"""So are shorter texts with more items than this. Each takes up to 10 µs."""
JSON_PER_MESSAGE_BYTE = 2
"""Maximum size of a JSON body, as a multiple of the size limit for a request message. Base64 takes 4/3 of the original
size, and field names and quotes take a little more.
"""

Parse = Callable[[str, int], tuple[T, int] | None]


class Body:
    """The body of one HTTP request, with one or more JSON values. `message_bytes_max` also limits its buffer."""

    def __init__(self, exchange: Exchange, message_bytes_max: int) -> None:
        self._exchange = exchange
        self._message_bytes_max = message_bytes_max
        self._bytes_max = JSON_PER_MESSAGE_BYTE * message_bytes_max
        self._announced_bytes = _content_length(exchange)
        self._held = bytearray()
        self._worth_trying_bytes = 0
        """An incomplete JSON value is parsed again when the received text has this size."""
        self._is_whole = False

    async def next(self, parse: Parse[T]) -> T | None:
        """Return the next JSON value in the body, converted by `parse`; None at the end of the body.

        Raises:
            Malformed: the JSON value is invalid or incomplete.
            TooLarge
            RequestError: the HTTP body is malformed.
        """
        if self._announced_bytes > self._bytes_max:
            # Refuse a large body before it is read, so that a client with `Expect: 100-continue` does not send it.
            raise TooLarge(self._announced_bytes, self._message_bytes_max)
        while True:
            if self._is_whole or len(self._held) >= self._worth_trying_bytes:
                try:
                    found = await self._parse(parse)
                except Malformed as error:
                    if self._is_whole or str(error) != TRUNCATED:
                        raise
                    self._worth_trying_bytes = 2 * len(self._held) if len(self._held) > LONG_BYTES else 0
                else:
                    if found is not None or self._is_whole:
                        return found
            await self._read_on()

    async def _read_on(self) -> None:
        try:
            piece = await self._exchange.read()
        except MalformedBody as error:
            raise RequestError(f"http: malformed body: {error}", code=Code.INVALID_ARGUMENT) from None
        if not piece:
            self._is_whole = True
        self._held += piece
        if len(self._held) > self._bytes_max:
            raise TooLarge(len(self._held), self._message_bytes_max)

    async def _parse(self, parse: Parse[T]) -> T | None:
        text = self._held.decode("utf-8", "surrogateescape")
        if len(self._held) > LONG_BYTES or item_count(text) > MANY_ITEMS:
            found = await asyncio.to_thread(parse, text, 0)
        else:
            found = parse(text, 0)
        if found is None:
            return None
        value, end = found
        self._worth_trying_bytes = 0
        del self._held[: len(text[:end].encode("utf-8", "surrogateescape"))]
        return value


def _content_length(exchange: Exchange) -> int:
    """Return the length of the body that the header `Content-Length` announces; 0 if it is unknown."""
    value = dict(exchange.headers).get("content-length", "")
    return int(value[:20]) if value.isdecimal() else 0
