"""Ends threads before a fork and starts them again after it, because the child process inherits none."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable
from typing import Protocol


class Parkable(Protocol):
    """An object with a thread."""

    def park(self) -> None: ...
    def resume(self) -> None: ...
    def resume_in_child(self) -> None: ...


def park_during_forks(find: Callable[[], Iterable[Parkable]]) -> None:
    """Park the objects that `find` returns during every fork. Objects that were registered later are parked first."""
    forking = threading.Lock()  # Two threads can fork at the same time.
    parked: list[Parkable] = []

    def before() -> None:
        forking.acquire()
        parked.extend(find())
        for one in parked:
            one.park()

    def after(resume: Callable[[Parkable], None]) -> None:
        try:
            for one in parked:
                resume(one)
        finally:
            parked.clear()
            forking.release()

    if hasattr(os, "register_at_fork"):
        os.register_at_fork(
            before=before,
            after_in_parent=lambda: after(lambda one: one.resume()),
            after_in_child=lambda: after(lambda one: one.resume_in_child()),
        )
