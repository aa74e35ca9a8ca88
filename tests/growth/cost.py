"""The cost of a piece of work, in lines or in processor time. Other processes on a busy host do not change it much."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable

RATIO_MAX = 30
"""Allowed for ten times the work. Linear work takes up to twenty times as long, because the larger size does not fit
into the processor's caches. Quadratic work takes a hundred times as long.
"""


def lines_run(work: Callable[[], object], *, package: str) -> int:
    """Lines of `package` that `work` runs on this thread. Unlike a time, this is the same on every host."""
    count, before = 0, sys.gettrace()

    def trace(frame, *_):
        nonlocal count
        count += 1
        return trace if frame.f_globals["__name__"].startswith(package) else None

    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(before)
    return count


def processor_s(work: Callable[[], object]) -> float:
    """Seconds of the processor that `work` takes on this thread."""
    began = time.thread_time()
    work()
    return time.thread_time() - began


def growth(prepare: Callable[[int], Callable[[], object]], size: int, *, attempts: int = 3) -> float:
    """How many times as long ten times the work takes: the least of several attempts at each size.

    Args:
        prepare: makes what is needed for a size, and returns the work to be measured, which is done once.
        size: the smaller one.
    """
    small, large = (min(processor_s(prepare(count)) for _ in range(attempts)) for count in (size, 10 * size))
    return large / small
