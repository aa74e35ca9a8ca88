"""The keys, values and requests of the loads of `benchmarks.soak`."""

from __future__ import annotations

import asyncio
import os
import random
from array import array
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from benchmarks.harness.systems import note
from benchmarks.loads.load import KEYS, PUTS_IN_MIXED, VALUE_BYTES
from benchmarks.loads.stores import COMPACTION_TIMEOUT_S
from raftkv.aio import AsyncClient
from raftkv.errors import RequestError
from raftkv.lab.cluster.access import client_of
from raftkv.pb import paths, rpc_pb2

_VALUES: Final = 256
_FILL_KEYS_MAX, _FILL_BYTES_MAX = 100, 30_000
"""Limits of a transaction that fills the store. etcd accepts 128 operations, and keeps up to 100,000 log entries in
memory, whatever their size.
"""
_FILL_CALLERS: Final = 64
_FILL_RETRIES: Final = 10
_NOTE_EVERY_BYTES: Final = 250_000_000
_MESSAGE_USES: Final = 100
"""A protobuf message keeps the memory of all values that its fields ever had, so it is replaced after this many."""
_GET: Final = -1
"""Takes the place of the key's number for a call that writes nothing."""


@dataclass(frozen=True, kw_only=True)
class Shape:
    """The data of a load.

    Attributes:
        value_bytes: smallest and largest size of a value. The sizes are distributed evenly.
        compares: whether a write is a transaction, as in Kubernetes: it puts the key if its revision is unchanged, and
            reads it otherwise.
        put_share: share of the calls that write. The others are linearizable gets.
        keeps_history: whether the store holds as many old values as current ones, also after a compaction.
    """

    keys: int = KEYS
    value_bytes: tuple[int, int] = (VALUE_BYTES, VALUE_BYTES)
    compares: bool = False
    put_share: float = 1.0
    keeps_history: bool = False

    @property
    def stored_bytes(self) -> int:
        return self.keys * sum(self.value_bytes) // 2 * (1 + self.keeps_history)

    def with_size(self, stored_bytes: float) -> Shape:
        return replace(self, keys=max(1, round(self.keys * stored_bytes / self.stored_bytes)))

    def __str__(self) -> str:
        sizes = " to ".join(f"{size:,}" for size in sorted(set(self.value_bytes)))
        kind = "compare and put" if self.compares else "put" if self.put_share == 1 else "get or put"
        history = f", {self.stored_bytes / 1e9:.2g} GB with their history" if self.keeps_history else ""
        return f"{kind} {sizes} B on {self.keys:,} keys{history}"


SHAPES: Final = {
    "put": Shape(),
    "million": Shape(keys=1_000_000),
    "kubernetes": Shape(value_bytes=(2000, 2000), compares=True),
    "large": Shape(value_bytes=(2000, 20_000), compares=True, keeps_history=True),
    "mixed": Shape(put_share=PUTS_IN_MIXED),
}


class Data:
    """Fills a store, and creates requests for random keys of it.

    Each kind of request is one protobuf message that is changed in place, which is faster than building a new one.
    """

    def __init__(self, shape: Shape) -> None:
        self._shape = shape
        self._key_format = b"/registry/pods/default/%016d" if shape.compares else b"%016d"
        least, most = shape.value_bytes
        self._values = [os.urandom(least + (most - least) * n // (_VALUES - 1)) for n in range(_VALUES)]
        self._keys_per_fill = min(_FILL_KEYS_MAX, _FILL_BYTES_MAX // most)
        self._filled_revision = 0
        self._revisions = array("q", [0]) * shape.keys
        self._is_busy = bytearray(shape.keys)
        """1 for each key with a transaction in progress. A second one would fail its compare and write nothing."""
        self._renew_messages()

    def _renew_messages(self) -> None:
        self._uses_left = _MESSAGE_USES
        self._txn = rpc_pb2.TxnRequest()
        self._compare = self._txn.compare.add(result=rpc_pb2.Compare.EQUAL, target=rpc_pb2.Compare.MOD)
        self._put = self._txn.success.add().request_put
        self._get = self._txn.failure.add().request_range

    async def fill(self, endpoints: Sequence[str]) -> None:
        """Put every key. If the shape has a history, then put as many random keys again."""
        shape, step = self._shape, self._keys_per_fill
        batches: list[Sequence[int]] = [range(n, min(n + step, shape.keys)) for n in range(0, shape.keys, step)]
        if shape.keeps_history:
            batches += [random.sample(range(shape.keys), len(batch)) for batch in batches]
        waiting = enumerate(batches, 1)
        note_every = max(1, len(batches) * _NOTE_EVERY_BYTES // shape.stored_bytes)
        client = client_of(endpoints, None, timeout_s=COMPACTION_TIMEOUT_S)

        async def work() -> None:
            for count, batch in waiting:
                revision = await self._put_all(client, batch)
                self._filled_revision = max(self._filled_revision, revision)
                for number in batch:
                    self._revisions[number] = max(self._revisions[number], revision)
                if count % note_every == 0:
                    note(f"filled {count / len(batches):.0%}")

        try:
            async with asyncio.TaskGroup() as group:
                for _ in range(_FILL_CALLERS):
                    group.create_task(work())
        finally:
            await client.close()

    async def _put_all(self, client: AsyncClient, numbers: Sequence[int]) -> int:
        """Put keys in one transaction, and return its revision. A busy cluster gets several attempts."""
        puts = [client.op.put(self._key_format % number, random.choice(self._values)) for number in numbers]
        for _ in range(_FILL_RETRIES):
            try:
                return (await client.txn().then(*puts).commit()).revision
            except RequestError as error:
                note(f"filling continues after an error: {error}")
                await asyncio.sleep(1)
        return (await client.txn().then(*puts).commit()).revision

    def compaction_target(self, previous: int, current: int) -> int:
        """Return the revision to compact, given the store's revision at the previous compaction and now."""
        if not self._shape.keeps_history:
            return previous
        missing = self._shape.keys - (current - self._filled_revision)
        if missing <= 0:
            return current - self._shape.keys
        return self._filled_revision - missing // self._keys_per_fill

    def request(self) -> tuple[str, bytes, int]:
        """Return the method and the message of the next call, and a number to pass to `settle`."""
        self._uses_left -= 1
        if not self._uses_left:
            self._renew_messages()
        shape, draw, put = self._shape, random.random, self._put
        number = int(draw() * shape.keys)
        if shape.put_share < 1 and draw() >= shape.put_share:
            self._get.key = self._key_format % number
            return paths.RANGE, self._get.SerializeToString(), _GET
        put.value = self._values[int(draw() * _VALUES)]
        if not shape.compares:
            put.key = self._key_format % number
            return paths.PUT, put.SerializeToString(), number
        if (free := self._is_busy.find(0, number)) >= 0 or (free := self._is_busy.find(0)) >= 0:
            number = free
        self._is_busy[number] = 1
        put.key = self._get.key = self._compare.key = self._key_format % number
        self._compare.mod_revision = self._revisions[number]
        return paths.TXN, self._txn.SerializeToString(), number

    def settle(self, number: int, response: bytes | None) -> int | None:
        """Record the response to a request, which is None after an error.

        Returns:
            The number of revisions that the call has created, or None after an error or a failed compare.
        """
        if not self._shape.compares:
            return None if response is None else int(number != _GET)
        self._is_busy[number] = 0
        if response is None:
            return None
        answer = rpc_pb2.TxnResponse.FromString(response)
        if answer.succeeded:
            self._revisions[number] = answer.header.revision
            return 1
        self._revisions[number] = answer.responses[0].response_range.kvs[0].mod_revision
        return None
