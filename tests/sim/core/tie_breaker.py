"""Requests of one core to the tie-breaker's record, as `raftkv.node.tie_breaker` sends them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from raftkv.raft.tie_breaker import TieBreak, TieBreakerRecord
from tests.sim.record import Record
from tests.sim.swarm import MS
from tests.sim.world import World

DEADLINE = 150 * MS
READ_INTERVAL = 200 * MS


class RecordCalls:
    """One call at a time. After an unknown outcome, the record is read. `report` gets the content, or None."""

    def __init__(
        self, world: World, node: int, record: Record, report: Callable[[TieBreakerRecord | None], None]
    ) -> None:
        self._world = world
        self._node = node
        self._record = record
        self._report = report
        self._next: TieBreak | None = None
        self._sent: TieBreak | None = None
        self._is_reading = False
        self._number = 0
        self._begin()

    def ask(self, request: TieBreak) -> None:
        """Send a request after the one in progress."""
        self._next = request
        if self._sent is None:
            self._begin()

    def end(self) -> None:
        """The process has ended. A request that was sent may still take effect."""
        self._number += 1

    def _begin(self) -> None:
        self._sent, self._next = self._next, None
        self._call(self._sent)

    def _call(self, request: TieBreak | None) -> None:
        self._number += 1
        self._is_reading = request is None
        self._record.call(self._node, request, partial(self._answered, self._number))
        self._world.after(DEADLINE, self._answered, self._number, None)

    def _answered(self, number: int, result: TieBreakerRecord | bool | None) -> None:
        if number != self._number:
            return
        if not self._is_reading and result is not True:
            self._call(None)  # The content was different, or the outcome is unknown.
            return
        content = self._sent.new if self._sent is not None and result is True else result
        assert not isinstance(content, bool), "a read has no outcome"
        self._number += 1
        self._sent = None
        self._world.after(READ_INTERVAL, self._read_again, self._number)
        self._report(content)
        if self._next is not None and self._sent is None:
            self._begin()

    def _read_again(self, number: int) -> None:
        if number == self._number:
            self._begin()
