"""The thread behind the sync client: waiting calls during a fork, signals, and clients that are never closed.

`store` is a `FakeStore`, a gRPC server in this process.
"""

from __future__ import annotations

import asyncio
import gc
import itertools
import signal
import subprocess
import sys
import threading
import time
import warnings
from collections.abc import Callable
from types import FrameType
from typing import Any

import pytest

import raftkv
from raftkv.client import calls
from raftkv.client import operation as client_operation
from raftkv.client.coordination.lease_validity import LeaseValidity
from raftkv.client.coordination.lease_validity import now as validity_clock
from raftkv.client.coordination.leasing_sync import LeaseLostEvent
from raftkv.client.threads import client_loop, loop_calls
from raftkv.client.threads import runner as client_runner
from raftkv.client.threads.runner import Runner
from raftkv.client.transport.access import Access
from raftkv.client.transport.engine import Engine
from raftkv.client.watches.watch_cursor import WatchCursor, watch_request
from raftkv.client.watches.watching import AsyncWatch, Watch
from tests.client.fakes import FakeStore
from tests.support import WAIT_S, free_port, wait_for

ASLEEP_S = 0.05
"""A waiting thread normally sleeps after this time. If it does not yet, it handles a signal anyway."""

INTERRUPTED_FILES = {
    module.__file__
    for module in (client_runner, client_loop, loop_calls, client_operation, asyncio.base_events, threading)
}
"""Without the files of callbacks for garbage-collected objects: exceptions raised there are ignored by Python."""


def cursor(revision: int = 0) -> WatchCursor:
    request = watch_request("k", None, prefix=None, revision=revision, previous=False, only=None)
    return WatchCursor(request, progress=False)


def watches(runner: Runner) -> int:
    """The number of watches on the current event loop."""

    async def loop(_: Engine) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    tasks = asyncio.all_tasks(runner.run(loop))  # On the loop, Python 3.14 omits the tasks of its earlier threads.
    return sum(getattr(task.get_coro(), "__qualname__", "") == "WatchTask._run" for task in tasks)


SLOW_EXIT = """
import ctypes, os, raftkv
from raftkv.client.threads.runner import Runner
from raftkv.client.transport.access import Access
libc, key = ctypes.CDLL(None), ctypes.c_uint()
libc.pthread_key_create(ctypes.byref(key), libc.usleep)  # The destructor sleeps for as long as the value says.
async def set_value(engine):
    libc.pthread_setspecific(key, ctypes.c_void_p(200_000))
runner = Runner(Access(("127.0.0.1:1",)), raftkv.Limits())
runner.run(set_value)
child = os.fork()
if child == 0:
    os._exit(0)
assert len(os.listdir("/proc/self/task")) == 1
os.waitpid(child, 0)
runner.close()
"""


@pytest.mark.long
def test_a_fork_waits_for_the_destructors_of_the_clients_thread() -> None:
    """That of OpenSSL holds a lock, which nobody would release in the child."""
    script = SLOW_EXIT.replace("127.0.0.1:1", f"127.0.0.1:{free_port()}")

    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=False)

    assert done.returncode == 0, done.stderr


@pytest.mark.long
@pytest.mark.parametrize(
    "waiting",
    [
        lambda runner: runner.run(lambda engine: AsyncWatch(engine.watch_pool, cursor(), 60).next()),
        lambda runner: Watch(runner, cursor(revision=1), 60).next(),
    ],
    ids=["anything", "watch"],
)
def test_waiting_calls_continue_after_a_fork(waiting: Callable[[Runner], Any]) -> None:
    """Without this, a lock, election or watch awaited in one thread is cancelled when another thread forks, and its key
    blocks the queue.
    """
    runner = Runner(Access((f"127.0.0.1:{free_port()}",)), raftkv.Limits())
    ended: list[BaseException] = []

    def wait() -> None:
        try:
            waiting(runner)
        except BaseException as error:
            ended.append(error)

    thread = threading.Thread(target=wait)

    thread.start()
    wait_for(lambda: watches(runner) == 1, "it does not wait")

    runner.park()
    runner.resume()

    wait_for(lambda: ended or watches(runner) == 1, "it waits no more")
    assert ended == []
    runner.close()
    thread.join()
    assert [type(error) for error in ended] == [raftkv.Cancelled]


def test_a_watch_closed_while_it_starts_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    runner = Runner(Access((f"127.0.0.1:{free_port()}",)), raftkv.Limits())
    watch = Watch(runner, cursor(revision=1), 60)
    run = runner.run

    def close_and_run(work: Callable[[Engine], Any], timeout: float | None) -> Any:
        watch.close()
        return run(work, timeout)

    monkeypatch.setattr(runner, "run", close_and_run)
    hearing = threading.Thread(target=list, args=(watch,), daemon=True)
    hearing.start()
    hearing.join(WAIT_S)

    assert not hearing.is_alive()
    runner.close()


@pytest.mark.long
def test_calls_end_when_the_client_is_closed() -> None:
    runner = Runner(Access((f"127.0.0.1:{free_port()}",)), raftkv.Limits())
    began = threading.Event()
    ended: list[BaseException] = []

    async def forever(_: Engine) -> None:
        began.set()
        await asyncio.Event().wait()

    def wait() -> None:
        for _ in range(2):
            try:
                runner.run(forever)
            except raftkv.Cancelled as error:
                ended.append(error)

    thread = threading.Thread(target=wait)
    thread.start()
    began.wait()
    runner.close()
    thread.join()

    assert [str(error) for error in ended] == ["the client was closed before this was done", "the client is closed"]


def test_an_interrupt_at_any_line_of_a_call_leaves_no_coroutine_and_no_lock() -> None:
    """A signal between two lines of `run` could leave a coroutine that is never awaited, which Python reports on
    stderr, or a lock that is never released.
    """
    runner = Runner(Access((f"127.0.0.1:{free_port()}",)), raftkv.Limits())
    in_flight: set[int] = set()

    async def work(number: int) -> int:
        in_flight.add(number)
        try:
            await asyncio.sleep(0)
        finally:
            in_flight.discard(number)
        return number

    def run(number: int) -> int:
        return runner.run(lambda _: work(number))

    def run_interrupted(at: int) -> int:
        steps = itertools.count()

        def trace(frame: FrameType, event: str, _argument: Any) -> Any:
            if frame.f_code.co_filename not in INTERRUPTED_FILES:
                return None
            if event in ("line", "return") and next(steps) == at:
                raise KeyboardInterrupt
            return trace

        before = sys.gettrace()
        sys.settrace(trace)
        try:
            return run(at)
        finally:
            sys.settrace(before)

    run(0)  # Starts the event loop.
    gc.collect()  # Warnings about garbage of other tests must not appear here.
    interrupted = 0
    with warnings.catch_warnings(record=True) as told:
        warnings.simplefilter("always")
        while True:
            try:
                assert run_interrupted(interrupted) == interrupted
                break
            except KeyboardInterrupt:
                interrupted += 1
        gc.collect()

    assert [str(warning.message) for warning in told] == []
    assert interrupted > 10, "hardly a line was interrupted"
    assert run(7) == 7
    assert not in_flight
    runner.close()


def test_a_client_interrupted_during_its_start_can_start_again(monkeypatch: pytest.MonkeyPatch) -> None:
    runner = Runner(Access((f"127.0.0.1:{free_port()}",)), raftkv.Limits())
    start, may_run = threading.Thread.start, threading.Event()
    late: list[threading.Thread] = []

    def start_and_interrupt(thread: threading.Thread) -> None:
        monkeypatch.undo()
        run = thread.run
        monkeypatch.setattr(thread, "run", lambda: (may_run.wait(), run()))
        late.append(thread)
        start(thread)
        raise KeyboardInterrupt

    async def answer(_: Engine) -> int:
        return 7

    monkeypatch.setattr(threading.Thread, "start", start_and_interrupt)
    with pytest.raises(KeyboardInterrupt):
        runner.run(answer)

    assert runner.run(answer) == 7
    may_run.set()
    late[0].join(WAIT_S)
    assert not late[0].is_alive(), "a loop that nobody wants goes on"
    assert runner.run(answer) == 7
    runner.close()


@pytest.mark.long
def test_forks_do_not_restart_the_tasks_of_the_parent() -> None:
    runner = Runner(Access((f"127.0.0.1:{free_port()}",)), raftkv.Limits())
    current_engine: list[bool] = []

    class Sending:
        def start_on(self, engine: Engine) -> None:
            async def send() -> None:
                current_engine.append(runner.current_engine() is engine)

            engine.spawn(send())

        def on_client_close(self) -> None: ...
        def after_fork_in_child(self) -> None: ...

    async def begin(_: Engine) -> None:
        runner.add(Sending())

    runner.run(begin)
    for _ in range(10):
        runner.park()
        runner.resume()
        runner.run(lambda _: asyncio.sleep(0))
    runner.close()
    assert current_engine == [True]


async def test_a_write_interrupted_before_it_was_queued_is_never_sent(store: FakeStore) -> None:
    """The next call must work."""
    runner = Runner(Access((store.address,)), raftkv.Limits())

    async def loop_of(_: Engine) -> asyncio.AbstractEventLoop:
        return asyncio.get_running_loop()

    def interrupt(*_: Any) -> None:
        raise KeyboardInterrupt

    def put() -> None:
        loop = runner.run(loop_of)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(loop, "call_soon_threadsafe", interrupt)
            with pytest.raises(KeyboardInterrupt):
                runner.perform(calls.put("interrupted", "v"), WAIT_S)
        runner.perform(calls.put("next", "v"), WAIT_S)

    try:
        async with asyncio.timeout(WAIT_S):
            await asyncio.to_thread(put)
    finally:
        await asyncio.to_thread(runner.close)
    assert store.applied == [b"next"]


class Interrupted(BaseException):
    """Raised by a signal handler, like KeyboardInterrupt."""


def signal_that_wakes_nobody() -> None:
    """Records a signal without waking the thread, as if it arrived just before the thread fell asleep."""
    signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)


def wait_for_an_answer() -> bool:
    """Whether the wait was interrupted before the answer arrived."""
    runner = Runner(Access((f"127.0.0.1:{free_port()}",)), raftkv.Limits())
    given_up = threading.Event()

    async def work(_: Engine) -> None:
        await asyncio.sleep(ASLEEP_S)
        signal_that_wakes_nobody()
        try:
            await asyncio.sleep(WAIT_S)
        except asyncio.CancelledError:
            given_up.set()
            raise

    try:
        with pytest.raises(Interrupted):
            runner.run(work)
        return given_up.wait(WAIT_S)
    finally:
        runner.close()


def wait_for_the_end_of_a_lease() -> bool:
    validity = LeaseValidity(1, round(WAIT_S), sent_at=validity_clock())
    other = threading.Timer(ASLEEP_S, signal_that_wakes_nobody)
    other.start()
    try:
        with pytest.raises(Interrupted):
            LeaseLostEvent(lambda: validity).wait()
        return not validity.is_over
    finally:
        other.join()


@pytest.mark.long
@pytest.mark.parametrize("wait_in_vain", [wait_for_an_answer, wait_for_the_end_of_a_lease])
def test_a_signal_while_a_thread_starts_waiting_interrupts_it(wait_in_vain: Callable[[], bool]) -> None:
    def interrupt(_number: int, _frame: FrameType | None) -> None:
        raise Interrupted

    before = signal.signal(signal.SIGUSR1, interrupt)
    try:
        assert wait_in_vain()
    finally:
        signal.signal(signal.SIGUSR1, before)


COLLECTING = """
import gc, os, sys, raftkv

class Holder: pass

gc.disable()  # So that it is the collection before the fork which finds it.
for uses in (False, True):
    holder = Holder()
    holder.itself, holder.kv = holder, raftkv.connect(sys.argv[1])
    if uses:
        try:
            holder.kv.get("k", timeout=0.05)
        except raftkv.DeadlineExceeded:
            pass
    del holder
    child = os.fork()
    if not child:
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
"""


@pytest.mark.long
def test_a_client_can_be_garbage_collected_during_a_fork() -> None:
    """The garbage collector must not wait for a lock that is held for the fork. This runs in a process of its own
    because gRPC objects of other tests would not survive the fork.
    """
    command = [sys.executable, "-c", COLLECTING, f"127.0.0.1:{free_port()}"]
    done = subprocess.run(command, timeout=60, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (0, "")


RESOLVING = """
import os, sys, threading, raftkv

kv = raftkv.connect(sys.argv[1])

def get():
    try:
        kv.get("k", timeout=1)
    except raftkv.Unreachable:
        print("unreachable")

for _ in range(2):  # The first look-up of a process can import modules.
    thread = threading.Thread(target=get)
    thread.start()
    child = os.fork()
    if not child:
        os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    thread.join()
kv.close()
"""


SLOW_LOOKUP = """
import contextlib, os, socket, sys, threading, time, raftkv
look_up, begun, forking, ended = socket.getaddrinfo, threading.Event(), threading.Event(), threading.Event()

def look_up_slowly(*args, **options):
    begun.set()
    forking.wait()
    time.sleep(0.3)
    ended.set()
    return look_up(*args, **options)

socket.getaddrinfo = look_up_slowly
with raftkv.connect(sys.argv[1]) as kv:
    while not begun.is_set():  # On a busy host, a request can time out before its lookup begins.
        with contextlib.suppress(raftkv.RequestError):
            kv.get("k", timeout=0.2)
    forking.set()
    child = os.fork()
    if not child:
        os._exit(0 if ended.is_set() else 1)
    print(os.waitpid(child, 0)[1])
"""


@pytest.mark.long
def test_a_fork_waits_for_a_slow_lookup() -> None:
    command = [sys.executable, "-c", SLOW_LOOKUP, f"localhost:{free_port()}"]
    done = subprocess.run(command, timeout=60, capture_output=True, text=True, check=False)
    assert done.stdout == "0\n", done.stderr


@pytest.mark.long
def test_a_fork_while_a_client_looks_up_a_host_name_does_not_hang() -> None:
    # The program's own thread might still run, of which Python warns from 3.12 on.
    command = [sys.executable, "-Wignore::DeprecationWarning", "-c", RESOLVING, f"localhost:{free_port()}"]
    done = subprocess.run(command, timeout=60, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "unreachable\n" * 2, "")


def test_a_client_can_be_garbage_collected_on_a_thread_that_a_fork_waits_for() -> None:
    runner = Runner(Access((f"127.0.0.1:{free_port()}",)), raftkv.Limits())

    def collect_during_the_fork() -> None:
        time.sleep(4 * ASLEEP_S)
        runner.forget()

    async def prepare(_: Engine) -> None:
        asyncio.get_running_loop().call_soon(collect_during_the_fork)

    runner.run(prepare)
    parking = threading.Thread(target=lambda: (runner.park(), runner.resume()), daemon=True)
    parking.start()
    parking.join(10)

    assert not parking.is_alive()
    assert runner.is_closed


WITHOUT_FILES = """
import resource
import raftkv

with raftkv.connect("127.0.0.1:1") as kv:
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))
    for call in (kv.get, kv.increment):
        try:
            call("k")
        except raftkv.Cancelled as error:
            print(error)
"""


@pytest.mark.long
def test_a_client_without_a_file_for_its_event_loop_raises_an_error() -> None:
    """The calling thread waited forever for the event loop, whatever the timeout of the call."""
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_FILES], capture_output=True, text=True, timeout=WAIT_S, check=False
    )

    assert done.stdout == "the client cannot start: [Errno 24] Too many open files\n" * 2, done.stderr


def test_a_bug_in_the_start_of_the_engine_reaches_the_caller(monkeypatch):
    monkeypatch.setattr("raftkv.client.threads.runner.Engine", lambda *_: 1 / 0)

    with raftkv.connect("127.0.0.1:1") as kv, pytest.raises(ZeroDivisionError):
        kv.increment("k")


def test_a_call_is_not_repeated_forever_if_no_thread_can_start(monkeypatch: pytest.MonkeyPatch) -> None:
    starts = itertools.count(1)

    def start(_: threading.Thread) -> None:
        if next(starts) > 1:
            raise AssertionError("it is repeated")
        raise RuntimeError("can't start new thread")

    with raftkv.connect("127.0.0.1:1") as kv:
        monkeypatch.setattr(threading.Thread, "start", start)
        with pytest.raises(raftkv.Cancelled, match="the client cannot start: can't start new thread"):
            kv.increment("k")
