"""Reads the state of many locks or job queues at once.

Each needs several requests, which then share batches and round trips. A `Requester` sends a client's requests, and its
`Engine` has the connections (`raftkv.client.transport.engine`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, TypeVar

from raftkv.client import Client
from raftkv.client.operation import Operation
from raftkv.client.sending import Requester
from raftkv.client.threads.forwarding import finished
from raftkv.client.transport.engine import Engine

T = TypeVar("T")
Read = Callable[[Requester, bytes], Coroutine[Any, Any, T]]

NAMES_AT_ONCE: Final = 16
"""It bounds the memory, because the responses can contain large values."""


@dataclass(frozen=True, slots=True)
class _LoopRequester:
    """Sends the requests of a blocking client from its own event loop."""

    engine: Engine
    timeout: float

    def send(self, operation: Operation[T], timeout: float | None) -> Coroutine[Any, Any, T]:
        return self.engine.perform(operation, self.timeout if timeout is None else timeout)


def read_each(kv: Client, read: Read[T], names: Sequence[bytes]) -> Iterator[T]:
    """Yield the result of `read` for each name, in order."""

    async def read_part(part: Sequence[bytes], engine: Engine) -> list[T]:
        requester = _LoopRequester(engine, kv._sender.timeout)
        return await asyncio.gather(*(read(requester, name) for name in part))

    for first in range(0, len(names), NAMES_AT_ONCE):
        yield from finished(kv._sender.run(partial(read_part, names[first : first + NAMES_AT_ONCE])))
