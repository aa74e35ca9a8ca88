"""Renews the leases of all clients with few log entries.

    stream ──┐
    stream ──┼──► waiting ──► one entry, each lease once ──► a response to each renewal
    stream ──┘       ▲ later renewals wait for the next entry

The log entry that renews a lease is always proposed after the renewal has arrived. A renewed lease therefore lasts at
least for its whole TTL, counted from the arrival of the renewal.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from raftkv.errors import RequestError, as_result
from raftkv.node import Node
from raftkv.node.health.waits import PATIENCE_S
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.server.calls.responses import serialized
from raftkv.state.auth import Caller

RENEWALS_MAX: Final = 1024
"""Maximum number of renewals per log entry, because every member applies an entry in one step."""
LOOK_S: Final = 0.25

_Waiting = dict[int, list[asyncio.Future[bytes | RequestError]]]
"""Renewals that wait for a response, by lease ID."""


class Renewals:
    """Collects renewals for the next log entry. Use it only on the event loop.

    Args:
        hold_s: how long a renewal waits for a leader.
        on_late: called repeatedly while a renewal waits that another member would answer much sooner.
    """

    def __init__(self, node: Node, *, hold_s: float, on_late: Callable[[], None]) -> None:
        self._on_late = on_late
        self._node = node
        self._hold_s = hold_s
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[Caller, _Waiting] = {}
        """Renewals for the next log entry, by caller and lease ID. The limit of each stream bounds their number."""
        self._tasks: dict[Caller, asyncio.Task[None]] = {}

    def renew(self, lease_id: int, caller: Caller) -> asyncio.Future[bytes | RequestError]:
        """Renew a lease. The returned future has a serialized LeaseKeepAliveResponse, or a RequestError."""
        answer: asyncio.Future[bytes | RequestError] = self._loop.create_future()
        self._waiting.setdefault(caller, {}).setdefault(lease_id, []).append(answer)
        if caller not in self._tasks:
            self._tasks[caller] = self._loop.create_task(self._run(caller), name="raftkv-renewals")
        return answer

    async def _run(self, caller: Caller) -> None:
        """Renew the leases of one caller, one log entry at a time, until no more renewals are waiting."""
        taken: _Waiting = {}
        try:
            while caller in self._waiting:
                waiting = self._waiting.pop(caller)
                taken = {lease_id: waiting.pop(lease_id) for lease_id in list(waiting)[:RENEWALS_MAX]}
                if waiting:
                    self._waiting[caller] = waiting
                answers = await self._submit(list(taken), caller)
                for futures, answer in zip(taken.values(), answers, strict=True):
                    for future in futures:
                        if not future.done():
                            future.set_result(answer)
        except BaseException:
            for future in (future for futures in taken.values() for future in futures):
                future.cancel()
            raise
        finally:
            del self._tasks[caller]

    async def _submit(self, leases: list[int], caller: Caller) -> list[bytes | RequestError]:
        """Renew leases with one log entry, and return the responses in the order of the leases."""
        renewals = (rpc_pb2.LeaseKeepAliveRequest(ID=lease_id) for lease_id in leases)
        commands = [store_pb2.Command(lease_renew=renewal) for renewal in renewals]
        raw = store_pb2.BatchRequest(commands=commands).SerializeToString()
        try:
            with self._patience():
                answers = await self._node.submit(
                    raw, len(commands), caller=caller, timeout_s=self._hold_s, is_urgent=True
                )
        except RequestError as error:
            return [as_result(error)] * len(leases)
        return serialized(self._node, answers)

    @contextmanager
    def _patience(self) -> Iterator[None]:
        """Call `on_late` if the block takes too long. A renewal can wait behind large writes, which do not impair this
        member, and etcd's client leaves a stream only after an error.
        """
        timer: asyncio.TimerHandle
        began = self._loop.time()

        def look(waited_s: float) -> None:
            nonlocal timer
            patience_s = self._node.load.waits.patience_s
            # A member that has had no leader since its start cannot know whether the others have one.
            if waited_s > patience_s or (not self._node.leader_changes and self._loop.time() - began > PATIENCE_S):
                self._on_late()
            timer = self._loop.call_later(LOOK_S, look, waited_s + LOOK_S if patience_s < math.inf else 0.0)

        timer = self._loop.call_later(LOOK_S, look, LOOK_S)
        try:
            yield
        finally:
            timer.cancel()
