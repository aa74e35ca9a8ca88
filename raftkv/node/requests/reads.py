"""Linearizable reads. One round of heartbeats confirms all waiting reads at a log index, and the reads are answered
when the entries up to this index are applied.

    read ──► waiting ──► asked (one context for all waiting reads) ──► confirmed at an index ──► state machine ──►
    response

A read that arrives during a round waits for the next one, because the round must start after the read (Raft
dissertation §6.4). After a heartbeat round has confirmed some gets, the next heartbeat round starts only when all of
these gets have their results. Under load, heartbeat rounds are therefore fewer and confirm more reads. Starting every
heartbeat round immediately would almost halve the number of responses per second.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import chain
from typing import Any

from google.protobuf.message import DecodeError, EncodeError

from raftkv.errors import Outcome, RequestError, ResourceExhausted, Unavailable
from raftkv.node.requests.reply import Reply
from raftkv.state.machine import Postponed, StateMachine

ROUNDS_IN_FLIGHT_MAX = 1
"""Maximum number of heartbeat rounds in progress that confirm reads. Reads that arrive during a round share the next
round.
"""
LARGER_THAN_A_MESSAGE = "raftkv: the answer is larger than 2 GiB; ask for less at a time"
JOB_WEIGHT_MAX = 256
"""Maximum total weight of the reads that the state machine's thread runs as one group. The weight of a read is an
estimate of its duration. Between two groups of reads, the thread applies the log entries that have arrived in the
meantime.
"""


@dataclass(slots=True, eq=False)
class Read:
    job: Callable[[StateMachine], Any]
    future: asyncio.Future[Any] | Reply
    weight: int = 1
    """Highest possible cost of this read. The unit is the cost of reading a single key."""
    is_short: bool = False
    """Whether the read gets only a few keys, so that the event loop may run it instead of the state machine's
    thread.
    """


class Reads:
    """The linearizable reads that clients have requested from one node."""

    def __init__(self, *, first_context: int) -> None:
        self.waiting: list[Read] = []
        """Reads that wait for the next heartbeat round."""
        self._asked: dict[int, list[Read]] = {}
        self.confirmed: list[tuple[int, list[Read]]] = []
        """Reads that wait until the entries up to an index are applied, together with this index."""
        self._running: dict[Read, None] = {}
        self._gets: set[Read] = set()
        """Unfinished reads of single keys. The last heartbeat round has confirmed all of these reads."""
        self._next_context = first_context

    @property
    def is_idle(self) -> bool:
        return not (self.waiting or self._asked or self.confirmed or self._running)

    def add(self, read: Read) -> None:
        self.waiting.append(read)

    def next_round(self) -> int | None:
        """Return a new number for a call of `Raft.read_index`, with which all waiting reads are confirmed together.
        Returns None if no read is waiting, or if reads of single keys from the last heartbeat round are not finished
        yet.
        """
        if not self.waiting or len(self._asked) >= ROUNDS_IN_FLIGHT_MAX or self._gets:
            return None
        self.waiting = [read for read in self.waiting if not read.future.done()]
        if not self.waiting:
            return None
        context = self._next_context
        self._next_context += 1
        self._asked[context] = self.waiting
        self.waiting = []
        return context

    def answered(self, context: int, index: int | None) -> None:
        """Process the answer to an earlier call of `Raft.read_index`, which is identified by its `context`. If `index`
        is None, the answer confirms nothing, and the reads wait for another heartbeat round.
        """
        reads = self._asked.pop(context, None)
        if reads is None:
            return
        if index is None:
            self.waiting = reads + self.waiting
        else:
            self.confirmed.append((index, reads))

    def ask_again(self) -> None:
        """If the leader has changed or a message might be lost, all reads that are not confirmed yet must wait for
        another heartbeat round.
        """
        for reads in self._asked.values():
            self.waiting.extend(reads)
        self._asked.clear()

    def take_ready(self, applied_index: int) -> list[Read]:
        """Remove and return the confirmed reads for which all necessary log entries are applied, now that
        `applied_index` was reached.
        """
        ready: list[Read] = []
        later: list[tuple[int, list[Read]]] = []
        for index, reads in self.confirmed:
            if index <= applied_index:
                ready += reads
            else:
                later.append((index, reads))
        self.confirmed = later
        self._gets.update([read for read in ready if read.weight == 1])
        return ready

    def begin(self, reads: list[Read]) -> None:
        """Record that the state machine's thread is now executing these reads. When the reads have their results,
        `finish` is called, unless the node stops before.
        """
        self._running.update(dict.fromkeys(reads))

    def finish(self, reads: list[Read], results: Any) -> list[Read]:
        """Pass the result of each read to its caller. If the job ended before all reads were executed, return the
        remaining reads.
        """
        done, others = reads[: len(results)], reads[len(results) :]
        for read in done:
            self._running.pop(read, None)
        self._gets.difference_update(done)
        deliver(done, results)
        return others

    def fail_unconfirmed(self, message: str) -> None:
        """Return an error for all reads that were not confirmed by a heartbeat round yet."""
        groups = [self.waiting, *self._asked.values()]
        self.waiting, self._asked = [], {}
        _fail(groups, message)

    def fail_all(self, message: str) -> None:
        groups = [self.waiting, *self._asked.values(), *(reads for _, reads in self.confirmed), self._running]
        self.waiting, self._asked, self.confirmed, self._running = [], {}, [], {}
        self._gets.clear()
        _fail(groups, message)


def _fail(groups: Iterable[Iterable[Read]], message: str) -> None:
    for read in chain.from_iterable(groups):
        if not read.future.done():
            read.future.set_exception(Unavailable(message, outcome=Outcome.NOT_APPLIED))


def run_jobs(machine: StateMachine, reads: list[Read]) -> list[Any]:
    """On the state machine's thread, execute reads until their total weight reaches JOB_WEIGHT_MAX.

    Returns one result for each read that was executed. The caller must run the remaining reads again. If a read has
    failed, its result is the RequestError. If the caller has stopped waiting for a read, the read is skipped and its
    result is None.
    """
    results: list[Any] = []
    weight = 0
    for read in reads:
        if weight >= JOB_WEIGHT_MAX:
            break
        if read.future.done():
            results.append(None)
            continue
        weight += read.weight
        try:
            results.append(read.job(machine))
        except RequestError as error:
            results.append(error)
        except Postponed:
            break
        except (DecodeError, EncodeError):
            # Protobuf raises DecodeError or EncodeError for a message of more than 2 GiB.
            results.append(ResourceExhausted(LARGER_THAN_A_MESSAGE, outcome=Outcome.NOT_APPLIED))
    return results


def deliver(reads: list[Read], results: Any) -> None:
    """Pass each result to the caller of the read, unless the caller has stopped waiting. Call this function on the
    event loop.
    """
    for read, result in zip(reads, results, strict=True):
        if read.future.done():
            continue
        if isinstance(result, RequestError):
            read.future.set_exception(result)
        else:
            read.future.set_result(result)
