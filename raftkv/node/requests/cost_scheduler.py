"""Lets costly writes into the log in turns, so that other writes and reads wait for one turn, and not for a burst.

                       ┌── no read set, or little at stake ───────────────────────────────────────┐
    write ──► the line ┼── short estimate ── cheap ──────────────────► cheap writes, in turns ─┼─► `proposals`
              of its   │        └─► one command at a time ── long estimate ─┘                  │
              connection                                         └───► costly writes, in turns ┘

A *line* is the queue of one connection. A write's *read set* is what it might read, and its *cost* is measured in keys
read (`raftkv.state.machine.write_cost`).

Once an entry is in the log, every later one waits until it is applied. So a write counts as costly until an estimate
from the store has shown that it is cheap (`cost_estimate`). A member has only `TURN_COST` of costly writes in the log,
or a single one. The next follows when the member has applied them. Cheap writes have their own class, and never wait
for that. A txn that keeps ending sooner than its estimate counts with its measured cost (`measured_costs`, which
defines *shapes* and *windows*).

A write whose response can be large also needs memory for it (`reservations`). Without free memory, it lets other
connections pass.

The writes of a connection stay in order. Connections take turns by cost, as they do by size in `write_queue`. Turns only
delay proposals, so they change no result, and need nothing from other members.
"""

from __future__ import annotations

import math
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import Any, Final, NamedTuple

from raftkv.errors import BATCH_ANSWERS_TOO_LARGE, TIMED_OUT, Outcome, RequestError, ResourceExhausted, Unavailable
from raftkv.node.ports import ApplierPort
from raftkv.node.requests.cost_estimate import Estimate, EstimateJob
from raftkv.node.requests.deadlines import Reply
from raftkv.node.requests.measured_costs import MeasuredCosts, Shapes
from raftkv.node.requests.proposals import Proposals
from raftkv.node.requests.reservations import (
    RESPONSE_BYTES_MAX,
    VALUE_BYTES_MAX,
    Done,
    Reservations,
    response_bytes,
    returns_values,
)
from raftkv.node.requests.write_queue import Submission
from raftkv.pb import store_pb2
from raftkv.pb.encode_requests import as_batch
from raftkv.pb.txns import Txn
from raftkv.raft import Raft
from raftkv.state.machine.write_cost import Estimator, ReadSet, values_read

TURN_COST: Final = 100_000
"""50 to 300 ms. With less, the state machines would idle for a notable share of a burst, while the next turn commits."""
ALONE_COST: Final = TURN_COST // 2
"""A long estimate stops here, and the write gets a turn of its own. Below it, two writes fit, so one commits meanwhile."""
CHEAP_COST: Final = 2000
SHORT_ESTIMATE_COST: Final = 20_000
"""A short estimate can run on the event loop, so it stops at this total, after about 5 ms."""
ESTIMATES_MAX: Final = 256
"""Maximum number of writes in one job of the state machine."""
UNESTIMATED_READS_MAX: Final = 128
"""Number of values that writes in flight may read without an estimate. One txn can read as many."""
UNESTIMATED_READ_COST: Final = TURN_COST / UNESTIMATED_READS_MAX
UNESTIMATED_READS_EACH_MAX: Final = 4


class ReadSets(NamedTuple):
    """What the commands of a submission might read.

    Attributes:
        by_position: the read set of each command that has one.
        connection_of: returns the connection of the command at a position, if they can come from several.
        has_left: returns whether the caller of that command has given up, if each has its own.
        answer_one: if the commands are separated, it gets the response or error of each, and the submission gets none.
    """

    by_position: Mapping[int, ReadSet]
    connection_of: Callable[[int], str] | None = None
    has_left: Callable[[int], bool] | None = None
    answer_one: Callable[[int, Any], None] | None = None


@dataclass(slots=True, eq=False)
class _Write:
    submission: Submission
    read_sets: ReadSets | None
    cost: float | None
    """None until an estimate has found it."""
    has_left: Callable[[], bool] | None = None
    last_index: int | None = None
    """The end of the log when its caller was found to have given up."""
    shapes: Shapes | None = None
    batch: Done | None = None
    """The reply that will contain its response, if that waits for those of other writes."""


class _CostClass:
    """The writes of one class that are in flight, and the first writes of the lines that wait to follow them."""

    def __init__(self, raft: Raft, cost_max: float, windows: MeasuredCosts) -> None:
        self._raft = raft
        self._windows = windows
        self._cost_max = cost_max
        self._in_flight: deque[tuple[_Write, float]] = deque()
        self._cost = 0.0
        self._waiting: list[tuple[float, int, _Write]] = []
        """A heap of turn, number of arrival, and write."""
        self._turn = 0.0
        self._arrivals = 0

    @property
    def has_waiting(self) -> bool:
        return bool(self._waiting)

    def has_room(self, cost: float) -> bool:
        """Whether a write may begin now without overtaking another one."""
        return not self._waiting and self._fits(cost)

    def _fits(self, cost: float) -> bool:
        while self._in_flight and self._has_ended(self._in_flight[0][0]):
            write, ended_cost = self._in_flight.popleft()
            self._cost -= ended_cost
            if write.shapes is not None:
                self._windows.cancel(write.shapes)
        return not self._in_flight or self._cost + cost <= self._cost_max

    def _has_ended(self, write: _Write) -> bool:
        """A write whose caller has given up is still applied. Its turn lasts until the log of that moment is."""
        submission, raft = write.submission, self._raft
        if submission.has_result or not submission.future.done():
            return submission.has_result
        if write.last_index is None:
            write.last_index = raft.last_index if submission.was_proposed else 0
        return raft.applied_index >= min(write.last_index, raft.last_index)

    def begin(self, write: _Write, cost: float) -> None:
        cost = min(cost, self._cost_max + 1)
        write.read_sets = None  # Decoded txns are many objects, which the garbage collector would visit.
        self._in_flight.append((write, cost))
        self._cost += cost

    def add(self, write: _Write, cost: float) -> None:
        self._arrivals += 1
        heappush(self._waiting, (self._turn + min(cost, ALONE_COST), self._arrivals, write))

    def next(self, reserve: Callable[[_Write], bool]) -> _Write | None:
        """Begin and return the write whose turn has come, if there is one. One that `reserve` refuses is removed."""
        while self._waiting:
            turn, _, write = self._waiting[0]
            assert write.cost is not None, "a write that had no estimate waits for its turn"
            if not self._fits(write.cost):
                return None
            heappop(self._waiting)
            if reserve(write):
                self._turn = turn
                self.begin(write, write.cost)
                return write
        return None

    def take(self, is_wanted: Callable[[_Write], bool]) -> list[_Write]:
        """Remove and return some of the writes that wait."""
        taken = [write for _, _, write in self._waiting if is_wanted(write)]
        if taken:
            gone = set(taken)
            self._waiting = [one for one in self._waiting if one[2] not in gone]
            heapify(self._waiting)
        return taken

    def drop_ended(self) -> None:
        """Release the memory of the writes that have ended."""
        self._fits(0)


class CostScheduler:
    """The writes of one node that wait for an estimate or a turn. Use this class only on the event loop.

    Attributes:
        lines: the waiting writes of each connection that has any. A further write of that connection must join them.
        bytes: their total size. It counts towards the limit of the `WriteQueue`.
        count: the number of their commands.
    """

    def __init__(self, raft: Raft, proposals: Proposals) -> None:
        self.lines: dict[str, deque[_Write]] = {}
        self.bytes = self.count = 0
        self._proposals = proposals
        self._windows = MeasuredCosts(CHEAP_COST, TURN_COST)
        self._cheap = _CostClass(raft, 2 * TURN_COST, self._windows)
        """Half of it is for the writes that had no estimate."""
        self._costly = _CostClass(raft, TURN_COST, self._windows)
        self.reservations = Reservations()
        self._without_room: list[_Write] = []
        """The first writes of lines whose responses have found no memory."""
        self._crowded_bytes = 0
        """The use of the budget at that time. They try again when it is less, and at each tick."""
        self._estimator = Estimator()
        self._short_estimates: deque[_Write] = deque()
        self._long_estimates: deque[_Write] = deque()
        self._is_estimating = {False: False, True: False}
        """By whether the estimate is short."""
        self._is_releasing = False

    def start(self, applier: ApplierPort) -> None:
        self._applier = applier

    @property
    def is_crowded(self) -> bool:
        """Whether a write might wait for long, so that the later ones of its connection must be told from others."""
        return bool(self._long_estimates) or self._costly.has_waiting or bool(self._without_room)

    def counts(self) -> Counter[str]:
        """Return the number of each connection's commands that wait."""
        return Counter({name: sum(one.submission.count for one in line) for name, line in self.lines.items()})

    def submit(self, submission: Submission, read_sets: ReadSets | None) -> None:
        """Pass a write on to `proposals`, now or in its turn. Raises ResourceExhausted if too many wait."""
        write = _Write(submission, read_sets, None if read_sets else 0)
        self._proposals.queue.check_room(submission, coming_bytes=self.bytes)
        if read_sets and submission.connection not in self.lines and self._begins_without_estimate(write, read_sets):
            self._proposals.submit(submission, has_room=True)
            return
        self._join(write)
        if read_sets:
            self._short_estimates.append(write)
            self.release()

    def _begins_without_estimate(self, write: _Write, read_sets: ReadSets) -> bool:
        """Spare a write the estimate if it would go at once even at its highest cost."""
        cost, free_bytes = 0.0, max(1, self.reservations.free_bytes)
        returned_cost = max(UNESTIMATED_READ_COST, TURN_COST * VALUE_BYTES_MAX / free_bytes)
        for read_set in read_sets.by_position.values():
            if (count := values_read(read_set)) > UNESTIMATED_READS_EACH_MAX:
                cost = math.inf
                break
            cost += count * (returned_cost if returns_values(read_set) else UNESTIMATED_READ_COST)
        if cost <= TURN_COST and self._cheap.has_room(TURN_COST + cost):
            self._cheap.begin(write, cost)
            return True
        has_memory = free_bytes >= RESPONSE_BYTES_MAX or not any(map(returns_values, read_sets.by_position.values()))
        if len(read_sets.by_position) == 1 and has_memory and self._costly.has_room(math.inf):
            self._costly.begin(write, math.inf)
            return True
        return False

    def tick(self, now_s: float) -> None:
        self._windows.tick(now_s)
        self._drop_given_up()

    def _drop_given_up(self) -> None:
        """Free the turns of callers that have given up."""
        if not self._is_releasing:
            self._try_again()
        for cost_class in () if self._is_releasing else (self._cheap, self._costly):
            cost_class.drop_ended()
            for write in cost_class.take(lambda one: one.submission.future.done()):
                self._move_on(write.submission.connection)
        self.release()

    def release(self) -> None:
        """Begin the estimates that are due, and pass on the writes whose turn has come."""
        self.reservations.drop_ended()
        if self._is_releasing or not self.lines:
            return
        self._is_releasing = True
        try:
            if self._without_room and self.reservations.budget.used_bytes < self._crowded_bytes:
                self._try_again()
            if self._short_estimates:
                self._estimate(self._short_estimates, is_short=True)
            if self._long_estimates:
                self._estimate(self._long_estimates, is_short=False)
            if self._windows.has_room_again:
                self._windows.has_room_again = False
                for admitted in self._costly.take(self._try_window):
                    self._wait_for_turn(admitted)
            while (write := self._cheap.next(self._reserve) or self._costly.next(self._reserve)) is not None:
                if write.has_left is not None and write.has_left() and not write.submission.future.done():
                    write.submission.future.set_exception(Unavailable(TIMED_OUT, outcome=Outcome.NOT_APPLIED))
                self._move_on(write.submission.connection)
        finally:
            self._is_releasing = False
        if self.is_crowded:
            self._proposals.queue.note_crowd()

    def fail_all(self, message: str) -> None:
        """Fail all writes that wait. They leave their lines like those whose callers have given up."""
        for write in [write for line in self.lines.values() for write in line]:
            if not write.submission.future.done():
                write.submission.future.set_exception(Unavailable(message, outcome=Outcome.NOT_APPLIED))
        self._drop_given_up()

    # Memory -----------------------------------------------------------------------------------------------------------

    def _reserve(self, write: _Write) -> bool:
        """Take the memory for a response. Returns False if the write waits for it.

        The writes of a batch cannot wait for each other. Their client repeats the surplus ones in calls of their own.
        """
        submission, reservations = write.submission, self.reservations
        if write.read_sets is None or submission.future.done():
            return True
        assert write.cost is not None, "a write that had no estimate has its turn"
        size, reply = response_bytes(write.read_sets.by_position, write.cost), write.batch or submission.future
        if not size or reservations.try_add(reply, submission.caller.user, size):
            return True
        if reply in reservations:
            submission.future.set_exception(ResourceExhausted(BATCH_ANSWERS_TOO_LARGE, outcome=Outcome.NOT_APPLIED))
            return True
        self._without_room.append(write)
        self._crowded_bytes = reservations.budget.used_bytes
        return False

    def _try_again(self) -> None:
        writes, self._without_room = self._without_room, []
        for write in writes:
            self._wait_for_turn(write)

    # Lines ------------------------------------------------------------------------------------------------------------

    def _join(self, write: _Write) -> None:
        submission = write.submission
        self.lines.setdefault(submission.connection, deque()).append(write)
        self.bytes += len(submission.commands)
        self.count += submission.count

    def _leave(self, line: deque[_Write]) -> _Write:
        write = line.popleft()
        self.bytes -= len(write.submission.commands)
        self.count -= write.submission.count
        return write

    def _move_on(self, connection: str) -> None:
        """Pass on the first write of a line, and the following ones that need no turn."""
        self._pass_on(self._leave(self.lines[connection]))
        self._line_up(connection)

    def _line_up(self, connection: str) -> None:
        """Let the first write of a line that needs a turn wait for it. Call this once for each new first write."""
        line = self.lines[connection]
        while line and (line[0].cost == 0 or line[0].submission.future.done()):
            self._pass_on(self._leave(line))
        if not line:
            del self.lines[connection]
        elif line[0].cost is not None:
            self._try_window(line[0])
            self._wait_for_turn(line[0])

    def _wait_for_turn(self, write: _Write) -> None:
        assert write.cost is not None, "a write that had no estimate waits for its turn"
        (self._cheap if write.cost < CHEAP_COST else self._costly).add(write, write.cost)

    def _try_window(self, write: _Write) -> bool:
        """Lower the cost of a write to the measured one, if the windows have room for it now. Returns whether it did."""
        shapes = write.shapes
        cost = None if shapes is None or shapes.windows else self._windows.admit(shapes)
        if cost is None:
            return False
        write.cost = cost
        return True

    def _pass_on(self, write: _Write) -> None:
        submission, shapes = write.submission, write.shapes
        if not submission.future.done():
            if shapes is not None:
                submission.on_applied = partial(self._windows.learn, shapes)
            self._proposals.submit(submission, has_room=True)
        elif shapes is not None:
            self._windows.cancel(shapes)

    # Estimates --------------------------------------------------------------------------------------------------------

    def _estimate(self, writes: deque[_Write], *, is_short: bool) -> None:
        """A short estimate does not wait for the write that is being applied. A long one needs the apply thread."""
        if self._is_estimating[is_short]:
            return
        self._is_estimating[is_short] = True
        each_max, all_max = (CHEAP_COST, SHORT_ESTIMATE_COST) if is_short else (ALONE_COST, 2 * TURN_COST)
        estimate_job = EstimateJob(self._estimator, self._windows, is_short, CHEAP_COST, each_max, all_max)
        first = [
            (one.submission, one.read_sets.by_position if one.read_sets else {})
            for one in islice(writes, ESTIMATES_MAX)
        ]
        job = partial(estimate_job.estimates, first)
        self._applier.call(job, partial(self._estimated, writes, is_short), is_short=is_short, is_local=is_short)

    def _estimated(self, writes: deque[_Write], is_short: bool, estimates: list[Estimate]) -> None:
        self._is_estimating[is_short] = False
        for cost, shapes in estimates:
            write = writes.popleft()
            line = self.lines.get(write.submission.connection)
            is_first = line is not None and line[0] is write
            write.cost, write.shapes = cost, shapes
            if is_short and cost == math.inf and not (write.submission.future.done() or self._try_window(write)):
                write.cost = write.shapes = None
                self._estimate_each_command(write, is_first=is_first)
                continue
            if is_first:
                self._line_up(write.submission.connection)
        self.release()

    def _estimate_each_command(self, write: _Write, *, is_first: bool) -> None:
        """Replace a write by its commands, each in the line of its own connection, and give them a long estimate."""
        whole = write.submission
        parts = list(_parts_of(write))
        self._long_estimates.extend(part for part in parts if part.cost is None)
        if parts[0] is write:
            return
        line = self.lines[whole.connection]
        place = line.index(write)
        line.rotate(-place)
        self._leave(line)
        for part in parts:
            is_new = part.submission.connection not in self.lines
            self._join(part)
            if is_new:
                self._line_up(part.submission.connection)
        own_count = sum(part.submission.connection == whole.connection for part in parts)
        line.rotate(place + own_count)
        if is_first:
            self._line_up(whole.connection)


def _parts_of(write: _Write) -> Iterator[_Write]:
    """Yield a write for each command. Unless each has its own caller, their responses and errors are returned together."""
    whole, read_sets = write.submission, write.read_sets
    assert read_sets is not None, "a write without a read set had an estimate"
    if whole.count == 1 and read_sets.connection_of is None:
        yield write
        return
    answers: list[Any] = [None] * whole.count
    missing_count, reply = whole.count, whole.future
    answer_one = read_sets.answer_one

    def respond(position: int, result: Sequence[Any] | RequestError) -> None:
        nonlocal missing_count
        answer = result if isinstance(result, RequestError) else result[0]
        missing_count -= 1
        if answer_one is not None:
            if not missing_count:
                reply.cancel()
            answer_one(position, answer)
            return
        answers[position] = answer
        if not missing_count:
            reply.set_result(answers)

    parts: list[Submission] = []
    whole.parts = parts
    for position, command in enumerate(store_pb2.BatchRequest.FromString(whole.commands).commands):
        read_set = read_sets.by_position.get(position)
        part = Submission(
            as_batch(command.SerializeToString()),
            1,
            _PartReply(partial(respond, position), whole),
            whole.caller,
            (read_set if isinstance(read_set, Txn) else Txn(command.txn)).weight,
            read_sets.connection_of(position) if read_sets.connection_of else whole.connection,
        )
        parts.append(part)
        has_left = partial(read_sets.has_left, position) if read_sets.has_left else None
        if read_set is None:
            yield _Write(part, None, 0)
        else:
            yield _Write(part, ReadSets({0: read_set}), None, has_left, batch=None if answer_one else reply)


class _PartReply(Reply):
    """The reply to one command of a submission. It ends when the caller of the whole gives up."""

    __slots__ = ("_whole",)

    def __init__(self, respond: Callable[[Any], None], whole: Submission) -> None:
        super().__init__(respond, {})
        self._whole = whole.future

    def done(self) -> bool:
        return super().done() or self._whole.done()
