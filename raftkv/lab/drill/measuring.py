"""Pure functions that compute outages, and the data for the chart of one round of a failure drill."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from statistics import median

from raftkv.lab.linearizability.history import Operation

BIN_S = 0.05
WRITES_PER_BIN = 2


@dataclass(frozen=True, kw_only=True)
class Bin:
    """The operations that ended in one interval, which starts ``at_s`` seconds after the fault."""

    at_s: float
    reads: int
    writes: int
    failed: int
    read_max_ms: float | None
    write_max_ms: float | None


@dataclass(frozen=True, kw_only=True)
class Gap:
    """A period without a successful operation, in seconds."""

    start: float
    end: float

    @property
    def seconds(self) -> float:
        return self.end - self.start


def longest_outage(successes: Iterable[float], *, since: float, until: float) -> Gap:
    """Return the longest gap between consecutive successes, among the gaps that overlap `since` to `until`.

    The gap can extend beyond this interval. It begins at `since` if there is no earlier success, and ends at `until` if
    there is no later success.
    """
    times = sorted(successes)
    before = [moment for moment in times if moment <= since]
    within = [moment for moment in times if since < moment < until]
    after = [moment for moment in times if moment >= until]
    marks = [before[-1] if before else since, *within, after[0] if after else until]
    start, end = max(pairwise(marks), key=lambda pair: pair[1] - pair[0])
    return Gap(start=start, end=end)


def outage(operations: Sequence[Operation], op: str, *, since: float, until: float) -> Gap:
    """Return the longest outage of one kind of operation in a history."""
    return longest_outage((o.returned for o in operations if o.op == op and o.known), since=since, until=until)


def fitting_bin_s(operations: Sequence[Operation], *, pause_s: float) -> float:
    """Return a multiple of ``BIN_S`` in which each client writes several times, so that only an outage empties a bin."""
    write_s = median([o.returned - o.call for o in operations if o.op == "put" and o.known] or [0.0])
    return round(BIN_S * math.ceil(WRITES_PER_BIN * (write_s + pause_s) / BIN_S), 3)


def bins(
    operations: Sequence[Operation], *, fault_at: float, start: float, end: float, bin_s: float = BIN_S
) -> list[Bin]:
    """Group the operations of a round into intervals of length ``bin_s``, by the time of their responses."""
    count = max(1, int(round((end - start) / bin_s, 3)))  # An incomplete last bin would look like a drop.
    sorted_in: list[list[Operation]] = [[] for _ in range(count)]
    for operation in operations:
        if not operation.unknown and start <= operation.returned < start + count * bin_s:
            sorted_in[int((operation.returned - start) / bin_s)].append(operation)
    return [
        Bin(
            at_s=round(start + number * bin_s - fault_at, 3),
            reads=sum(o.known and o.op == "get" for o in inside),
            writes=sum(o.known and o.op == "put" for o in inside),
            failed=sum(o.refused for o in inside),
            read_max_ms=_slowest_ms(inside, "get"),
            write_max_ms=_slowest_ms(inside, "put"),
        )
        for number, inside in enumerate(sorted_in)
    ]


def _slowest_ms(operations: Sequence[Operation], op: str) -> float | None:
    times = [o.returned - o.call for o in operations if o.op == op and o.known]
    return round(max(times) * 1000, 2) if times else None
