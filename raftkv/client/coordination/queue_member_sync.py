"""The base class of blocking locks and elections, which use their asyncio counterparts on the client's event loop."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import Any, Final, Generic, TypeVar

from raftkv.client.coordination.leasing_sync import LeaseLostEvent
from raftkv.client.coordination.queue_member import AsyncQueueMember
from raftkv.client.threads.check_monkeypatching import stays_here
from raftkv.client.threads.forwarding import described_by, forwarded
from raftkv.client.threads.runner import Runner
from raftkv.client.transaction import Condition
from raftkv.errors import RequestError

T = TypeVar("T")
Inner = TypeVar("Inner", bound=AsyncQueueMember)


class QueueMember(Generic[Inner]):
    """A lock or an election. Threads that share one lock or election object exclude each other.

    Attributes:
        name: name of the lock or election.
        lost: an event with the methods `is_set()` and `wait(timeout)`, which is set when the lease has expired by this
            host's clock, or when another client has deleted the key.
    """

    client: object = None
    """Reference to the client, which keeps the client open while this object exists."""

    def __init__(self, runner: Runner, inner: Inner) -> None:
        self.name = inner.name
        self._runner = runner
        self._inner = inner
        self.lost = LeaseLostEvent(lambda: inner.hold)

    key: Final[bytes] = forwarded(AsyncQueueMember.key)
    fencing_token: Final[int] = forwarded(AsyncQueueMember.fencing_token)
    fence: Final[Condition] = forwarded(AsyncQueueMember.fence)

    @described_by(AsyncQueueMember.require)
    def require(self) -> None:
        self._inner.require()

    def _stand(
        self, standing: Callable[[], Coroutine[Any, Any, T]], attempt: Callable[[], T | None] = lambda: None
    ) -> T:
        """Run a coroutine that waits in the queue, unless `attempt` has a result on this thread. An interrupted thread
        leaves the queue before it raises.
        """
        tasks: list[asyncio.Task[Any] | None] = [None]

        async def stand() -> T:
            tasks.append(asyncio.current_task())
            return await standing()

        caller = threading.current_thread()
        try:
            return attempt() or self._runner.run_anew(lambda _: stand())
        except RequestError:
            raise
        except BaseException:  # Signal handlers can raise any exception.
            self._runner.run_if_open(lambda _: self._inner.settled(tasks[-1], caller))
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._inner.leave_block(threading.current_thread()) and not self._runner.is_closed:
            self._end_turn(is_quiet=error is not None)

    def _end_turn(self, *, is_quiet: bool) -> None:
        self._runner.run_anew(lambda _: self._inner.end_turn(is_quiet=is_quiet))

    __reduce__ = stays_here

    def __repr__(self) -> str:
        return repr(self._inner)
