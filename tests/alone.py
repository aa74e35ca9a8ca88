"""A test with the mark `alone` runs while the other workers of pytest-xdist wait between two of their tests.

It is for a test that needs most of the processors, and checks a deadline of the product, such as the TTL of a lock.
"""

from __future__ import annotations

import fcntl
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "alone: no other test runs meanwhile")


@pytest.hookimpl(wrapper=True, tryfirst=True)  # The wait must not count towards the test's timeout.
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    if not hasattr(item.config, "workerinput"):
        return (yield)
    of_all_workers = Path(item.config.option.basetemp).parent
    with processors(of_all_workers, is_alone=item.get_closest_marker("alone") is not None):
        return (yield)


@contextmanager
def processors(directory: Path, *, is_alone: bool) -> Iterator[None]:
    """Hold a read-write lock. Without the lock `entrance`, new readers could overtake a waiting writer for ever."""
    with (directory / "processors.lock").open("a") as lock:
        with (directory / "entrance.lock").open("a") as entrance:
            fcntl.flock(entrance, fcntl.LOCK_EX)
            fcntl.flock(lock, fcntl.LOCK_EX if is_alone else fcntl.LOCK_SH)
        try:
            yield
        finally:
            fcntl.flock(lock, fcntl.LOCK_UN)  # A child that the test has forked can still have the file open.
