"""The same application with etcd's Go client and with both Python clients: locks, elections, and caches of a prefix.

A *contender* is one lock or election with its own lease. Its state is `WAITING`, `LOST`, or its fencing token.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import raftkv
from tests.server.process import WAIT_S

GO_SOURCE = Path(__file__).with_name("go_client")
KINDS = ("lock", "election")
WAITING = "waiting"
LOST = "lost"

Call = Callable[..., Any]


class Cached(NamedTuple):
    """The keys of a cache without their prefix, and whether a watch of that prefix has failed as compacted."""

    items: dict[str, str]
    was_compacted: bool


class GoApplication:
    name = "go"

    def __init__(self, program: Path, endpoints: Sequence[str], stack: ExitStack) -> None:
        self._process = subprocess.Popen(
            [program, *endpoints], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        stack.enter_context(self._process)
        stack.callback(self._process.kill)

    def _ask(self, *words: object) -> Any:
        assert self._process.stdout is not None
        print(*words, file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, "the Go program has failed: see its standard error"
        return json.loads(line)

    def prepare(self, contender: str, kind: str, name: str, ttl: int) -> None:
        self._ask("prepare", contender, kind, name, ttl)

    def acquire(self, contender: str) -> None:
        """Return at once."""
        self._ask("acquire", contender)

    def release(self, contender: str) -> None:
        """The session stays."""
        self._ask("release", contender)

    def close(self, contender: str) -> None:
        self._ask("close", contender)

    def state(self, contender: str) -> int | str:
        state: int | str = self._ask("state", contender)
        return state

    def follow(self, prefix: str, *, has_start: bool = True) -> None:
        """Return when a server has accepted the watch. With `has_start`, it names the revision after the list."""
        self._ask("follow", prefix, "listed" if has_start else "now")

    def cached(self, prefix: str) -> Cached:
        return Cached(**self._ask("cached", prefix))


class PythonApplication:
    """`call(function, *arguments)` runs a method of the client to its end."""

    def __init__(self, name: str, connect: Call, call: Call, endpoints: Sequence[str], stack: ExitStack) -> None:
        self.name = name
        self._call = call
        self._threads = stack.enter_context(ThreadPoolExecutor(16))
        self._kv = call(connect, endpoints, timeout=WAIT_S)
        stack.callback(call, self._kv.close)
        self._contenders: dict[str, Any] = {}
        self._attempts: dict[str, Future[None]] = {}
        self._mirrors: dict[str, Any] = {}
        self._watchers: dict[str, Future[None]] = {}

    def prepare(self, contender: str, kind: str, name: str, ttl: int) -> None:
        self._contenders[contender] = self._call(getattr(self._kv, kind), name, ttl=ttl)

    def acquire(self, contender: str) -> None:
        one = self._contenders[contender]
        take = (one.campaign, "value") if hasattr(one, "campaign") else (one.acquire,)
        self._attempts[contender] = self._threads.submit(self._call, *take)

    def release(self, contender: str) -> None:
        one = self._contenders[contender]
        self._call(one.resign if hasattr(one, "resign") else one.release)

    close = release

    def state(self, contender: str) -> int | str:
        if not self._attempts[contender].done():
            return WAITING
        try:
            self._attempts[contender].result()
            self._call(self._contenders[contender].require)
        except raftkv.LeaseLost:
            return LOST
        token: int = self._contenders[contender].fencing_token
        return token

    def follow(self, prefix: str, *, has_start: bool = True) -> None:
        """A mirror hides compactions, so a plain watch runs beside it."""
        mirror = self._mirrors[prefix] = self._call(self._kv.mirror, prefix)
        watch = self._call(self._kv.watch, prefix=prefix, revision=mirror.revision + 1 if has_start else 0)
        self._call(watch.__aenter__ if hasattr(watch, "__aenter__") else watch.__enter__)
        self._watchers[prefix] = self._threads.submit(self._drain, watch)

    def _drain(self, watch: Any) -> None:
        while True:
            self._call(watch.next)

    def cached(self, prefix: str) -> Cached:
        error = self._watchers[prefix].exception() if self._watchers[prefix].done() else None
        assert error is None or isinstance(error, raftkv.Compacted), error
        return Cached(self._call(self._mirrors[prefix].copy), was_compacted=error is not None)


Application = GoApplication | PythonApplication


def _call_directly(function: Call, *arguments: object, **options: object) -> Any:
    return function(*arguments, **options)


@contextmanager
def _calling_on_a_loop() -> Iterator[Call]:
    async def run(function: Call, *arguments: object, **options: object) -> Any:
        result = function(*arguments, **options)
        return await result if inspect.iscoroutine(result) else result

    def call(function: Call, *arguments: object, **options: object) -> Any:
        return asyncio.run_coroutine_threadsafe(run(function, *arguments, **options), loop).result()

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        loop = runner.get_loop()
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            yield call
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()


@contextmanager
def running_applications(go_program: Path, endpoints: Sequence[str]) -> Iterator[list[Application]]:
    with _calling_on_a_loop() as call, ExitStack() as stack:
        yield [
            GoApplication(go_program, endpoints, stack),
            PythonApplication("blocking", raftkv.connect, _call_directly, endpoints, stack),
            PythonApplication("asyncio", raftkv.aio.connect, call, endpoints, stack),
        ]
