"""The event loop of a blocking client, which can pause without a thread.

    thread 1 ──► pause ──► fork ─┬─ parent: go_on ──► thread 2 runs the same tasks on the same connections
                                 └─ child: after_fork_in_child

No thread of the client exists during a fork. It could hold a lock of a C library, and Python warns of it from 3.12 on.
"""

from __future__ import annotations

import asyncio
import datetime
import os
import selectors
import sys
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, TypeVarTuple

from raftkv.client.threads.own_thread import ClientThread

Ts = TypeVarTuple("Ts")


class ClientLoop(asyncio.SelectorEventLoop):
    """Runs on one `ClientThread` after the other. Only one thread at a time may call `pause` and `go_on`.

    Attributes:
        thread: the thread that should run the loop; None during a pause.
    """

    _is_inherited = False

    def __init__(self, thread: ClientThread) -> None:
        self._sockets = _new_selector()
        super().__init__(self._sockets)
        self.thread: ClientThread | None = thread
        self._owner = thread.owner
        self._turn = threading.Lock()
        """Held by the thread that runs the loop."""

    def serve(self, main: Coroutine[Any, Any, None]) -> None:
        """Run the loop on its first thread. It is closed when `main` ends."""
        self._main = self.create_task(main)
        self._main.add_done_callback(lambda _: self.stop())
        self._run()

    def pause(self) -> None:
        """Stop between two callbacks, and wait for the end of the thread."""
        thread, self.thread = self.thread, None
        if thread is not None:
            self._dismiss_thread()
            thread.join()

    def go_on(self) -> ClientThread:
        """End a pause, and return the loop's thread.

        Raises:
            RuntimeError: no thread can start.
        """
        if (thread := self.thread) is None:
            try:
                thread = self.thread = ClientThread(self._run, self._owner)
                if self._turn.locked():  # A signal has interrupted `pause` or `go_on`.
                    self._dismiss_thread()
                thread.start()
            except BaseException:
                self.thread = None
                raise
        return thread

    @property
    def has_tasks(self) -> bool:
        """Whether there are tasks besides `main`."""
        return len(asyncio.all_tasks(self)) > 1

    def _dismiss_thread(self) -> None:
        with suppress(RuntimeError):  # The loop is closed.
            self.call_soon_threadsafe(self._stop_former_thread)

    def _stop_former_thread(self) -> None:
        if self.thread is not threading.current_thread():
            self.stop()

    def _run(self) -> None:
        with self._turn:
            is_paused = self.is_closed()
            try:
                if not is_paused:
                    self.run_forever()
                    is_paused = not self._main.done()
            finally:
                if not is_paused:
                    with asyncio.Runner(loop_factory=lambda: self):  # Cancels the remaining tasks, and closes the loop.
                        pass

    # In a forked child ------------------------------------------------------------------------------------------------

    def after_fork_in_child(self) -> None:
        """Count as closed from now on. The tasks never continue, and their `finally` blocks never run."""
        self._is_inherited = True
        _keep_forever(self, asyncio.all_tasks(self))

    def drop_sockets(self) -> None:
        """Let go of the parent's connections, which would otherwise stay open until the child ends. Their descriptors
        stay in use, so that no object of the parent can reach a file of the child.
        """
        descriptors = [key.fd for key in (self._sockets.get_map() or {}).values()]
        with suppress(OSError), open(os.devnull, "rb") as nothing:
            for descriptor in descriptors:
                os.dup2(nothing.fileno(), descriptor, inheritable=False)

    def is_closed(self) -> bool:
        return self._is_inherited or super().is_closed()

    def call_soon_threadsafe(
        self, callback: Callable[[*Ts], object], *args: *Ts, context: Any = None
    ) -> asyncio.Handle:
        if self._is_inherited:
            raise RuntimeError("Event loop is closed")
        return super().call_soon_threadsafe(callback, *args, context=context)


def _new_selector() -> selectors.BaseSelector:
    """Avoid the selectors of gevent, which work only on the thread that has used them first."""
    if not selectors.DefaultSelector.__module__.startswith("gevent"):
        return selectors.DefaultSelector()

    class PlainSelector(selectors.PollSelector):
        _selector_cls = sys.modules["gevent.monkey"].get_original("select", "poll")

    return PlainSelector()


def _keep_forever(*objects: object) -> None:
    """Prevent finalization, even at the exit. It would remove the parent's sockets from the epoll set that both
    processes share, and run the parent's cleanup. The collector cannot see a reference cycle through a `time`.
    """
    keeper = type("Keeper", (datetime.tzinfo,), {})()
    keeper.objects, keeper.itself = objects, datetime.time(tzinfo=keeper)
