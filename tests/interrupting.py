"""Raises KeyboardInterrupt at each line of an action in turn, as a signal could."""

from __future__ import annotations

import gc
import itertools
import sys
import warnings
from collections.abc import Callable, Iterator


def interruptions(action: Callable[[], object]) -> Iterator[str]:
    """Repeat the action, interrupted one line later each time, and yield the place. Lines of libraries count, too."""
    for lines in itertools.count():
        with warnings.catch_warnings(action="ignore", category=ResourceWarning):
            place = _interrupt_after(lines, action)
        if place is None:
            assert lines, "the action has no line"
            return
        yield place


def _interrupt_after(lines: int, action: Callable[[], object]) -> str | None:
    place, counter = None, itertools.count()

    def trace(frame, event, _):
        nonlocal place
        if event == "line" and next(counter) == lines:
            place = f"{frame.f_code.co_filename}:{frame.f_lineno}"
            raise KeyboardInterrupt
        return trace

    before = sys.gettrace()
    gc.disable()  # Otherwise, the finalizer of some other object might get the exception.
    sys.settrace(trace)
    try:
        action()
    except KeyboardInterrupt:
        assert place is not None
    finally:
        sys.settrace(before)
        gc.enable()
    return place
