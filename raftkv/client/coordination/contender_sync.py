"""The base class of blocking locks and elections, which use their asyncio counterparts on the client's event loop.

The `Runner` owns that loop (`threads/runner.py`). Its `finish` methods run cleanup that an interrupt must not cancel.
With `is_quiet`, a failed release raises no error, because another exception is ending the block.
"""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import Any, Final, Generic, TypeVar

from raftkv.client.coordination.contender import AsyncContender, Block
from raftkv.client.coordination.leasing_sync import LeaseLostEvent
from raftkv.client.coordination.ownership import Ownership
from raftkv.client.threads.blocks import if_interrupted, interrupt_safe_exit
from raftkv.client.threads.check_monkeypatching import refuse_pickling
from raftkv.client.threads.forwarding import forwarded_property, with_docstring_of
from raftkv.client.threads.loop_calls import LoopBlocked
from raftkv.client.threads.runner import Runner
from raftkv.client.transaction import Condition
from raftkv.errors import RequestError

T = TypeVar("T")
Inner = TypeVar("Inner", bound=AsyncContender)


class Contender(Generic[Inner]):
    """A lock or an election. Threads that share one lock or election object exclude each other.

    Attributes:
        name: name of the lock or election.
        lost: an event with the methods `is_set()` and `wait(timeout)`, which is set when the lease has expired by this
            host's clock, or when another client has deleted the key.
    """

    _client: object = None
    """Reference to the client, which keeps the client open while this object exists."""

    def __init__(self, runner: Runner, inner: Inner) -> None:
        self.name = inner.name
        self._runner = runner
        self._inner = inner
        self.lost = LeaseLostEvent(lambda: inner.ownership)

    key: Final[bytes] = forwarded_property(AsyncContender.key)
    fencing_token: Final[int] = forwarded_property(AsyncContender.fencing_token)
    fence: Final[Condition] = forwarded_property(AsyncContender.fence)

    @with_docstring_of(AsyncContender.require)
    def require(self) -> None:
        self._inner.require()

    def _wait_in_queue(
        self,
        standing: Callable[[], Coroutine[Any, Any, T]],
        wait: float | None,
        directly: Callable[[], T] | None = None,
    ) -> T:
        """Run the coroutine from `standing`, which waits in the queue for `wait` seconds, unless `directly` succeeds on
        this thread. An interrupted thread leaves the queue before it raises.
        """
        tasks: list[asyncio.Task[Any] | None] = [None]
        caller = threading.current_thread()

        async def stand(_: object) -> T:
            tasks.append(asyncio.current_task())
            return await standing()

        try:
            if directly is not None and (result := directly()):
                return result
            return self._runner.run(stand, self._inner.seconds(None) if wait == 0 else wait)
        except BaseException as error:  # Signal handlers can raise any exception.
            if isinstance(error, LoopBlocked) or not isinstance(error, RequestError):
                self._runner.run_if_open(lambda _: self._inner.clean_up_after_interrupt(tasks[-1], caller))
            raise

    def _guarded_block(self) -> Block:
        """Return a new `Block`, which is ended even if a signal interrupts it (`threads/blocks.py`)."""
        block = Block(weakref.ref(threading.current_thread()))
        if_interrupted(self, lambda: self._runner.run_if_open(lambda _: self._inner.abandon(block)))
        return block

    @interrupt_safe_exit
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end_block(threading.current_thread(), is_quiet=error is not None)

    def _end_block(self, caller: threading.Thread, *, is_quiet: bool) -> None:
        self._runner.finish_quietly(
            lambda _: self._inner.end(is_quiet=is_quiet, caller=caller), self._inner.seconds(None)
        )

    __reduce__ = refuse_pickling

    def __repr__(self) -> str:
        return repr(self._inner)


def ownership_of(contender: Contender[Any]) -> Ownership:
    """Return the current or last ownership of a lock or election. It is no part of the public interface."""
    inner: AsyncContender = contender._inner
    return inner.ownership
