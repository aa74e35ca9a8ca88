"""Python examples: the blocks of a page run in order as one program."""

from __future__ import annotations

import ast
import asyncio
import inspect
import os
import signal
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

from tests.docs.page import Block


class Program:
    """One namespace and one event loop for a page."""

    def __init__(self, page: str, runner: asyncio.Runner) -> None:
        self._page = page
        self._runner = runner
        self._names: dict[str, Any] = {"__name__": "__main__"}

    def run(self, block: Block, text: str) -> None:
        """Run a block as `text`, so that tracebacks name the page and the line."""
        tree = compile("\n" * block.line + text, self._page, "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        assert isinstance(tree, CodeType)
        if tree.co_flags & inspect.CO_COROUTINE:
            self._runner.run(eval(tree, self._names))
        else:
            exec(tree, self._names)


@contextmanager
def program(page: str) -> Iterator[Program]:
    with asyncio.Runner() as runner:
        yield Program(page, runner)


@contextmanager
def surroundings(directory: Path, environment: Mapping[str, str]) -> Iterator[None]:
    """Change the directory and the environment of this process until the block ends."""
    directory_before, environment_before = Path.cwd(), dict(os.environ)
    os.chdir(directory)
    os.environ.update(environment)
    try:
        yield
    finally:
        os.chdir(directory_before)
        os.environ.clear()
        os.environ.update(environment_before)


@contextmanager
def deadline(seconds: float) -> Iterator[None]:
    """Raise TimeoutError in the block after this time, so that an example that never ends fails."""

    def end(_: int, __: FrameType | None) -> None:
        raise TimeoutError(f"an example has not ended after {seconds:g} s")

    before = signal.signal(signal.SIGALRM, end)
    outer_s, _ = signal.setitimer(signal.ITIMER_REAL, seconds)  # The test's own timeout uses the same timer.
    outer_at = time.monotonic() + outer_s
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
        if outer_s:
            signal.setitimer(signal.ITIMER_REAL, max(outer_at - time.monotonic(), 0.001))
