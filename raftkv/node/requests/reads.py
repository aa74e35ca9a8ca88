"""Linearizable reads: one round of heartbeats confirms all waiting reads at a log index.

    read ──► waiting ──► asked (one context for all) ──► confirmed at an index ──► index applied ──► response

A read cannot join a round in flight, because the round must start after the read (Raft dissertation §6.4). On a link
with a long round trip, it gets a round of its own (`window.py`). Otherwise, the next round starts only when the
single-key reads of the previous one have their results. Starting each round at once would almost halve the responses
per second under load.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import chain
from typing import Any

from google.protobuf.message import DecodeError, EncodeError

from raftkv.errors import Outcome, RequestError, ResourceExhausted, Unavailable, as_result
from raftkv.node.requests.deadlines import Reply
from raftkv.node.requests.window import Clock, Window
from raftkv.state.machine import Postponed, StateMachine

ROUNDS_AT_ONCE = 1
ROUND_COST_S = 0.0005
LARGER_THAN_A_MESSAGE = "raftkv: the answer is larger than 2 GiB; ask for less at a time"
JOB_WEIGHT_MAX = 256
"""Maximum weight (estimated duration) of a group of reads. Between two groups, the apply thread applies entries."""
LARGE_WEIGHT = 64
"""Added to the weight of a read that has found a large value."""


@dataclass(slots=True, eq=False)
class Read:
    job: Callable[[StateMachine], Any]
    future: asyncio.Future[Any] | Reply
    weight: int = 1
    """Highest possible cost of this read. The unit is the cost of reading a single key."""
    is_short: bool = False
    """Whether the read gets only a few keys, so that the event loop may run it."""
    is_local: bool = False
    awaits_round: bool = False
    """True until its first round begins. The job may take on further requests until then."""

    def done(self) -> bool:
        return self.future.done()

    def cancel(self) -> None:
        self.future.cancel()


class Reads:
    """The linearizable reads that clients have requested from one node."""

    def __init__(self, *, first_context: int, clock: Clock | None = None) -> None:
        self.waiting: list[Read] = []
        """Reads that wait for the next heartbeat round."""
        self._asked: dict[int, list[Read]] = {}
        self._asked_at: dict[int, float] = {}
        self._window = Window(least=ROUNDS_AT_ONCE, cost_s=ROUND_COST_S, clock=clock)
        self.confirmed: list[tuple[int, list[Read]]] = []
        """Reads that wait until the entries up to an index are applied, together with this index."""
        self._running: dict[Read, None] = {}
        self._gets: set[Read] = set()
        """Unfinished reads of single keys. All of them are confirmed."""
        self._next_context = first_context

    @property
    def is_idle(self) -> bool:
        return not (self.waiting or self._asked or self.confirmed or self._running)

    @property
    def count(self) -> int:
        """Number of reads in memory, including expired ones."""
        groups = (self.waiting, self._running, *self._asked.values(), *(reads for _, reads in self.confirmed))
        return sum(map(len, groups))

    def add(self, read: Read) -> None:
        read.awaits_round = True
        self.waiting.append(read)

    def next_round(self) -> int | None:
        """Move all waiting reads into a new round, and return the context to pass to `Raft.read_index`. Returns None if
        no read waits, or if they must wait for earlier rounds.
        """
        if (self._asked and len(self._asked) >= self._window.size) or (self._gets and not self._window.is_widened):
            return None
        reads = []
        for read in self.waiting:
            read.awaits_round = False
            if not read.future.done():
                reads.append(read)
        self.waiting = []
        if not reads:
            return None
        context = self._next_context
        self._next_context += 1
        self._asked[context] = reads
        self._asked_at[context] = self._window.sent(len(reads))
        return context

    def answered(self, context: int, index: int | None) -> None:
        """Process the answer to `Raft.read_index`. Without an index, its reads wait for another round."""
        reads = self._asked.pop(context, None)
        if reads is None:
            return
        asked_at = self._asked_at.pop(context)
        if index is None:
            self.waiting = reads + self.waiting
        else:
            self._window.answered(asked_at)
            self.confirmed.append((index, reads))

    def ask_again(self) -> None:
        """Let all unconfirmed reads wait for another round, after a change of the leader or a lost message."""
        for reads in self._asked.values():
            self.waiting.extend(reads)
        self._asked, self._asked_at = {}, {}

    def take_ready(self, applied_index: int) -> list[Read]:
        """Remove and return the reads that were confirmed at `applied_index` or before."""
        ready: list[Read] = []
        later: list[tuple[int, list[Read]]] = []
        for index, reads in self.confirmed:
            if index <= applied_index:
                ready += reads
            else:
                later.append((index, reads))
        self.confirmed = later
        for read in ready:
            if read.weight == 1:
                self._gets.add(read)
        return ready

    def begin(self, reads: list[Read]) -> None:
        """Record that the apply thread is executing these reads. `finish` follows, unless the node stops."""
        for read in reads:
            self._running[read] = None

    def finish(self, reads: list[Read], results: Any) -> list[Read]:
        """Pass each result to its caller. Returns the remaining reads, which `run_jobs` has not executed yet."""
        done, others = reads[: len(results)], reads[len(results) :]
        for read in done:
            self._running.pop(read, None)
        self._gets.difference_update(done)
        deliver(done, results)
        return others

    def postpone(self, reads: list[Read], index: int) -> None:
        """Let reads that were begun, but not executed, wait until the entries up to a later index are applied."""
        for read in reads:
            self._running.pop(read, None)
        self._gets.difference_update(reads)
        self.confirmed.append((index, reads))

    def fail_unconfirmed(self, message: str) -> None:
        """Return an error for all reads that were not confirmed by a heartbeat round yet."""
        groups = [self.waiting, *self._asked.values()]
        self.waiting, self._asked, self._asked_at = [], {}, {}
        _fail(groups, message)

    def fail_linearizable(self, message: str) -> None:
        groups = [*(reads for _, reads in self.confirmed), [read for read in self._running if not read.is_local]]
        self.confirmed = []
        self.fail_unconfirmed(message)
        _fail(groups, message)

    def fail_all(self, message: str) -> None:
        groups = [self.waiting, *self._asked.values(), *(reads for _, reads in self.confirmed), self._running]
        self.waiting, self._asked, self.confirmed, self._running = [], {}, [], {}
        self._asked_at.clear()
        self._gets.clear()
        _fail(groups, message)


def _fail(groups: Iterable[Iterable[Read]], message: str) -> None:
    for read in chain.from_iterable(groups):
        if not read.future.done():
            read.future.set_exception(Unavailable(message, outcome=Outcome.NOT_APPLIED))


def run_jobs(machine: StateMachine, reads: list[Read]) -> list[Any]:
    """On the apply thread, execute reads until their total weight reaches JOB_WEIGHT_MAX, and return their results. The
    caller passes the remaining reads to a later call.

    The result of a failed read is its RequestError. A read whose client no longer waits is skipped, with the result
    None.
    """
    results: list[Any] = []
    weight = 0
    for read in reads:
        if weight >= JOB_WEIGHT_MAX or (results and machine.disk_waits.must_stop()):
            break
        if read.future.done():
            results.append(None)
            continue
        try:
            results.append(read.job(machine))
        except RequestError as error:
            results.append(as_result(error))
        except Postponed:
            break
        except (DecodeError, EncodeError):
            # Protobuf raises DecodeError or EncodeError for a message of more than 2 GiB.
            results.append(ResourceExhausted(LARGER_THAN_A_MESSAGE, outcome=Outcome.NOT_APPLIED))
        weight += read.weight + LARGE_WEIGHT * machine.has_read_large
    return results


def deliver(reads: list[Read], results: Any) -> None:
    """On the event loop, pass each result to its caller, unless it no longer waits."""
    for read, result in zip(reads, results, strict=True):
        if read.future.done():
            continue
        if isinstance(result, RequestError):
            read.future.set_exception(result)
        else:
            read.future.set_result(result)
