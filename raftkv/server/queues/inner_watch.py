"""Lets the node itself watch keys, through the Watch service but without a network connection."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Final, Self

from raftkv.net.grpc_messages import RESUMES_HEADER
from raftkv.net.listeners.call import Response, whole
from raftkv.pb import rpc_pb2
from raftkv.server.calls.context import Context
from raftkv.server.services.watch import WatchService

WAITING_MAX: Final = 16
"""Maximum number of waiting responses. If changes arrive faster, the watch later reads the rest from the history."""


class InnerWatch:
    """A context manager for one stream of watches inside the node."""

    def __init__(
        self,
        service: WatchService,
        context: Context,
        *watches: rpc_pb2.WatchCreateRequest,
        ends_if_not_serving: bool = False,
    ) -> None:
        self.metadata: Final = (("hasleader", "true"), (RESUMES_HEADER, "true")) if ends_if_not_serving else ()
        """If its callers can repeat their calls at another member, the watch ends as soon as this one cannot serve."""
        self._service = service
        self._context = context
        self._watches = watches
        self._responses: asyncio.Queue[Response] = asyncio.Queue(WAITING_MAX)
        """Large responses wait in parts, which all watchers share."""

    async def next(self) -> rpc_pb2.WatchResponse:
        """Return the next response that has events or ends a watch.

        Raises:
            Unavailable: the server stops.
        """
        while True:
            taking = asyncio.ensure_future(self._responses.get())
            try:
                await asyncio.wait((taking, self._serving), return_when=asyncio.FIRST_COMPLETED)
                if not taking.done():
                    self._serving.result()
                    raise AssertionError("a watch ended without a reason")
                response = rpc_pb2.WatchResponse.FromString(whole(taking.result()))
            finally:
                taking.cancel()
            if response.events or response.canceled:
                return response

    async def __aenter__(self) -> Self:
        watching = self._service.watch(self._requests(), self, self._context)
        self._serving = asyncio.create_task(watching, name="raftkv-inner-watch")
        return self

    async def __aexit__(self, *_: object) -> None:
        self._serving.cancel()
        await asyncio.wait((self._serving,))
        if not self._serving.cancelled():
            self._serving.exception()  # Reading the exception prevents asyncio from logging it.

    async def _requests(self) -> AsyncIterator[bytes]:
        for watch in self._watches:
            yield rpc_pb2.WatchRequest(create_request=watch).SerializeToString()

    # Interface for the service ----------------------------------------------------------------------------------------

    deadline: Final = None
    identity: Final = None

    @property
    def connection_name(self) -> str:
        """Return a unique connection name, so that limits per connection do not affect this watch."""
        return f"inner:{id(self):x}"

    def write_now(self, response: bytes, *, is_alone: bool = False) -> bool:
        return False

    async def write(self, response: Response, *, stalled_s: float | None = None) -> None:
        async with asyncio.timeout(stalled_s):
            await self._responses.put(response)
