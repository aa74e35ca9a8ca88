"""Opening, closing and forking clients, and errors about wrong use.

`node` is the address of a one-node cluster. `store` is a `FakeStore`, a gRPC server in this process, whose calls wait
while its event `may_proceed` is cleared.
"""

from __future__ import annotations

import asyncio
import gc
import pickle
import subprocess
import sys
import threading
import warnings
import weakref
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import raftkv
import raftkv.aio
from raftkv import Outcome
from tests.client.fakes import FakeStore
from tests.support import MAY_FORK, eventually, free_port

WAIT_S = 30.0


async def test_a_closed_async_client_refuses_calls_and_can_be_closed_again(store: FakeStore) -> None:
    kv = raftkv.aio.connect(store.address)
    await kv.put("k", "v")
    await kv.close()
    await kv.close()

    for call in (kv.put("k", "v"), kv.status(), kv.status(store.address)):
        with pytest.raises(raftkv.Cancelled, match="the client is closed") as caught:
            await call
        assert caught.value.outcome is Outcome.NOT_APPLIED


async def test_a_client_closed_before_its_first_use_refuses_calls() -> None:
    kv = raftkv.aio.connect(f"127.0.0.1:{free_port()}")
    await kv.close()

    with pytest.raises(raftkv.Cancelled, match="the client is closed"):
        await kv.get("k")


@pytest.mark.long
def test_a_closed_sync_client_refuses_calls_and_can_be_closed_again() -> None:
    kv = raftkv.connect(f"127.0.0.1:{free_port()}")
    with pytest.raises(raftkv.DeadlineExceeded):
        kv.get("k", timeout=0.05)
    kv.close()
    kv.close()

    with pytest.raises(raftkv.Cancelled, match="the client is closed"):
        kv.get("k")
    with pytest.raises(raftkv.Cancelled, match="the client is closed"):
        kv.status("127.0.0.1:1")


async def test_closing_a_client_reports_the_outcome_of_every_operation(store: FakeStore) -> None:
    store.may_proceed.clear()
    kv = raftkv.aio.connect(store.address, limits=raftkv.Limits(operations_max=2, queue_operations_max=1))
    flying = [asyncio.create_task(kv.put("w", "v")), asyncio.create_task(kv.get("r"))]
    await eventually(lambda: bool(store.batches))
    waiting = [asyncio.create_task(kv.put("q", "v")) for _ in range(3)]
    asking = asyncio.create_task(kv.status(store.address))
    await eventually(lambda: store.unary == 1)

    await kv.close()

    results = await asyncio.gather(*flying, *waiting, asking, return_exceptions=True)
    assert [type(result) for result in results] == [raftkv.Cancelled] * 6
    outcomes = [result.outcome for result in results if isinstance(result, raftkv.Cancelled)]
    assert outcomes == [Outcome.UNKNOWN, *[Outcome.NOT_APPLIED] * 5]


@pytest.mark.long
async def test_an_unanswered_write_to_one_endpoint_has_an_unknown_outcome(store: FakeStore) -> None:
    """This holds after a timeout and after closing the client. Only a write that was never sent is certainly not
    applied.
    """
    store.may_proceed.clear()
    kv = raftkv.aio.connect(store.address)
    while not store.unary:  # Until one has arrived in time.
        with pytest.raises(raftkv.DeadlineExceeded) as late:
            await kv.move_leader(1, endpoint=store.address, timeout=0.5)
    arrived = store.unary
    moving = asyncio.create_task(kv.move_leader(1, endpoint=store.address))
    await eventually(lambda: store.unary > arrived)
    with pytest.raises(raftkv.Unavailable) as unsent:
        await kv.move_leader(1, endpoint=f"127.0.0.1:{free_port()}")
    await kv.close()
    with pytest.raises(raftkv.Cancelled) as closed:
        await moving

    assert [caught.value.outcome for caught in (late, closed, unsent)] == [
        Outcome.UNKNOWN,
        Outcome.UNKNOWN,
        Outcome.NOT_APPLIED,
    ]


async def test_closing_a_client_wakes_waiting_threads(store: FakeStore) -> None:
    store.may_proceed.clear()
    kv = raftkv.connect(store.address)
    call = asyncio.create_task(asyncio.to_thread(kv.put, "k", "v"))
    await eventually(lambda: bool(store.batches))

    await asyncio.to_thread(kv.close)

    with pytest.raises(raftkv.Cancelled, match="closed before the answer came") as caught:
        await call
    assert caught.value.outcome is Outcome.UNKNOWN


@pytest.mark.long
async def test_closing_a_sync_client_ends_its_thread(store: FakeStore) -> None:
    before = set(threading.enumerate())
    with raftkv.connect(store.address) as kv:
        await asyncio.to_thread(kv.put, "k", "v")
        (thread,) = [t for t in set(threading.enumerate()) - before if t.name == "raftkv-client"]

    assert not thread.is_alive()


def test_a_client_made_without_its_arguments_raises_one_error(monkeypatch: pytest.MonkeyPatch) -> None:
    ignored: list[object] = []
    monkeypatch.setattr(sys, "unraisablehook", ignored.append)

    with pytest.raises(TypeError, match="timeout"):
        raftkv.Client(("127.0.0.1:1",))  # type: ignore[call-arg]
    gc.collect()

    assert ignored == []


@pytest.mark.long
async def test_a_client_that_is_never_closed_causes_a_resource_warning(store: FakeStore) -> None:
    kv = raftkv.connect(store.address)
    # A thread that ends, because one of a pool may keep the client after the put.
    user = threading.Thread(target=kv.put, args=("k", "v"))
    user.start()
    await asyncio.to_thread(user.join)

    forgotten = [kv]
    del kv
    with pytest.warns(ResourceWarning, match=r"unclosed <raftkv client of 127\.0\.0\.1"):
        forgotten.clear()


def revision_of(kv: raftkv.Client, key: str) -> int:
    item = kv.get(key)
    assert item is not None
    return item.mod_revision


USERS: dict[str, Callable[[raftkv.Client], Callable[[], object]]] = {
    "lock": lambda kv: kv.lock("kept/lock").acquire,
    "election": lambda kv: partial(kv.election("kept/office").campaign, ""),
    "observe": lambda kv: partial(kv.election("kept/leader").observe().next, timeout=WAIT_S),
    "lease": lambda kv: kv.lease(10).keys,
    "watch": lambda kv: partial(kv.watch("kept/key", revision=revision_of(kv, "kept/key")).next, timeout=WAIT_S),
    "follow": lambda kv: partial(kv.follow("kept/key").next, timeout=WAIT_S),
    "range": lambda kv: partial(list, kv.range(prefix="kept/")),
    "txn": lambda kv: kv.txn().then(kv.op.get("kept/key")).commit,
    "maintenance": lambda kv: kv.maintenance.alarms,
}


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning")
@pytest.mark.parametrize("kind", USERS)
def test_locks_and_watches_keep_their_client_open(node: str, kind: str) -> None:
    with raftkv.connect(node) as other:
        other.put("kept/key", "")
        other.election("kept/leader").campaign("them")
        client = raftkv.connect(node, timeout=WAIT_S)
        use, is_there = USERS[kind](client), weakref.ref(client)
        del client
        gc.collect()

        use()

        del use
        gc.collect()
        assert is_there() is None


@pytest.mark.long
def test_an_async_client_can_be_used_on_one_event_loop_only() -> None:
    kv = raftkv.aio.connect(f"127.0.0.1:{free_port()}")

    async def use() -> None:
        with pytest.raises(raftkv.DeadlineExceeded):
            await kv.get("k", timeout=0.05)

    async def misuse() -> None:
        with pytest.raises(RuntimeError, match="belongs to another event loop"):
            await kv.get("k")

    async def use_and_stay() -> None:
        await use()
        await asyncio.to_thread(asyncio.run, misuse())
        await kv.close()

    asyncio.run(use_and_stay())


@pytest.mark.long
async def test_an_async_client_can_be_closed_on_a_later_event_loop(store: FakeStore) -> None:
    def use() -> None:
        kv = raftkv.aio.connect(store.address)
        for number in range(2):  # It also continues there.
            asyncio.run(put(kv, number))
        asyncio.run(kv.close())
        with pytest.raises(raftkv.Cancelled, match="the client is closed"):
            asyncio.run(put(kv, 2))

    async def put(kv: raftkv.AsyncClient, number: int) -> None:
        await kv.put(f"k{number}", "v")

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)  # About connections of the ended event loops.
        await asyncio.to_thread(use)
        gc.collect()
    assert store.applied == [b"k0", b"k1"]


SPAWNING = """
import multiprocessing, sys
import raftkv, raftkv.aio

def put(kv, key):
    with kv:
        kv.put(key, "v")

if __name__ == "__main__":
    with raftkv.connect(sys.argv[1], timeout=20) as kv:
        for method in ("spawn", "forkserver", "fork"):
            process = multiprocessing.get_context(method).Process(target=put, args=(kv, method))
            process.start()
            process.join()
            assert kv.get(method).text == "v", method
"""


@pytest.mark.long
def test_a_client_passed_to_another_process_connects_anew(node: str, tmp_path: Path) -> None:
    program = tmp_path / "spawning.py"
    program.write_text(SPAWNING)

    done = subprocess.run([sys.executable, str(program), node], timeout=60, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stderr) == (0, "")


def test_locks_and_watches_cannot_be_passed_to_another_process() -> None:
    with raftkv.connect("127.0.0.1:1") as kv:
        for one in (kv.lock("n"), kv.election("n"), kv.watch("k", revision=1)):
            with pytest.raises(TypeError, match="belongs to this process: pass the client"):
                pickle.dumps(one)
        again = pickle.loads(pickle.dumps(kv))
        assert again.endpoints == kv.endpoints
        again.close()


def test_errors_can_be_pickled() -> None:
    error = raftkv.Compacted("gone", compact_revision=7, outcome=Outcome.NOT_APPLIED)
    again = pickle.loads(pickle.dumps(error))
    assert (type(again), str(again), again.compact_revision) == (raftkv.Compacted, "gone", 7)
    late = pickle.loads(pickle.dumps(raftkv.Unreachable("late", outcome=Outcome.NOT_APPLIED)))
    assert (type(late), late.message, late.outcome) == (raftkv.Unreachable, "late", Outcome.NOT_APPLIED)


def test_a_client_first_used_during_interpreter_shutdown_raises_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def start(_: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    with raftkv.connect("127.0.0.1:1") as kv:
        monkeypatch.setattr(threading.Thread, "start", start)
        for _ in range(2):
            with pytest.raises(raftkv.Cancelled, match="the client cannot start: can't create new thread"):
                kv.get("k")


@pytest.mark.parametrize("connect", [raftkv.connect, raftkv.aio.connect])
@pytest.mark.parametrize(
    ("name", "module", "question"),
    [("gevent", "gevent.monkey", "is_module_patched"), ("eventlet", "eventlet.patcher", "is_monkey_patched")],
)
def test_connecting_with_monkey_patched_threads_is_refused(
    name: str, module: str, question: str, connect: Callable[[], object], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the process would hang and ignore Ctrl-C."""
    monkeypatch.setitem(
        sys.modules, module, SimpleNamespace(**{question: lambda part: part in ("thread", "threading")})
    )
    with pytest.raises(raftkv.ConfigError, match=f"{name} has replaced Python's threads"):
        connect()


@pytest.mark.long
@pytest.mark.parametrize("timeout", [0, -1, float("nan"), float("inf"), "5"])
def test_an_invalid_timeout_is_refused(timeout: float) -> None:
    with pytest.raises(raftkv.ConfigError, match="timeout is"):
        raftkv.connect(timeout=timeout)
    with raftkv.connect() as kv, pytest.raises(raftkv.ConfigError, match="timeout is"):
        kv.get("k", timeout=timeout)


@pytest.mark.parametrize("value", [0, "4"])
def test_client_limits_must_be_positive(value: int) -> None:
    with pytest.raises(raftkv.ConfigError, match=f"flights_max is {value!r}"):
        raftkv.Limits(flights_max=value)


NO_NUMBERS: list[tuple[str, Callable[[Any], Any]]] = [
    ("limit", lambda kv: kv.range(prefix="", limit="3")),
    ("revision", lambda kv: kv.get("k", revision="3")),
    ("revision", lambda kv: kv.range("k", revision=1.5)),
    ("revision", lambda kv: kv.watch("k", revision="3")),
    ("revision", lambda kv: kv.follow("k", revision="3")),
    ("revision", lambda kv: kv.compact("3")),
    ("revision", lambda kv: kv.hash_kv("3")),
    ("revision", lambda kv: kv.get_many(["k"], revision="3")),
    ("lease", lambda kv: kv.put("k", "v", lease="3")),
    ("lease", lambda kv: kv.put_many({"k": "v"}, lease="3")),
    ("lease", lambda kv: kv.increment("k", lease="3")),
    ("by", lambda kv: kv.increment("k", "3")),
    ("member", lambda kv: kv.remove_member("n1")),
    ("member", lambda kv: kv.move_leader("n1", endpoint="127.0.0.1:1")),
    ("ttl", lambda kv: kv.lease("three")),
    ("timeout", lambda kv: kv.range("k", timeout="3")),
    ("timeout", lambda kv: kv.follow("k", timeout="3")),
    ("timeout", lambda kv: kv.lock("k", timeout="3")),
    ("timeout", lambda kv: kv.lock("k").acquire(timeout="3")),
    ("timeout", lambda kv: kv.election("k").campaign("", timeout="3")),
    ("timeout", lambda kv: kv.watch("k", revision=1).next(timeout="3")),
]


@pytest.mark.long
@pytest.mark.parametrize(("name", "call"), NO_NUMBERS)
async def test_an_argument_that_must_be_a_number_is_named(name: str, call: Callable[[Any], Any]) -> None:
    with raftkv.connect("127.0.0.1:1") as kv, pytest.raises(raftkv.ConfigError, match=f"^{name} is "):
        call(kv)
    async with raftkv.aio.connect("127.0.0.1:1") as akv:
        with pytest.raises(raftkv.ConfigError, match=f"^{name} is "):
            await call(akv)


FORKING = """
import logging, multiprocessing, os, sys, threading
from pathlib import Path

left = set()
ours = Path("/proc/self/comm").read_text()
os.register_at_fork(before=lambda: left.update(name for name in thread_names() if not is_ours(name)))

def is_ours(name):
    return name == ours or name.startswith("Thread-")  # As Python names its threads, for the system too since 3.14.

def thread_names():
    for task in Path("/proc/self/task").iterdir():
        try:
            yield (task / "comm").read_text()
        except OSError:
            pass  # One of Python's has ended.

import raftkv  # Its handler is called before ours: the last one that is registered is the first.

logging.getLogger("asyncio").setLevel(logging.ERROR)  # Its debug mode warns of every step that a busy machine makes slow.
kv = raftkv.connect(sys.argv[1])
kv.put("fork/parent", "before")
stop = threading.Event()
errors = []

def write() -> None:
    try:
        while not stop.is_set():
            kv.put("fork/load", "v")
    except BaseException as error:
        errors.append(error)

threads = [threading.Thread(target=write) for _ in range(3)]
for thread in threads:
    thread.start()
for i in range(5):
    child = os.fork()
    if child == 0:
        ok = kv.get("fork/parent").text == "before" and kv.put(f"fork/child{i}", "v").revision > 0
        kv.close()
        os._exit(0 if ok else 1)
    assert os.waitpid(child, 0)[1] == 0, f"child {i} failed"
stop.set()
for thread in threads:
    thread.join()
assert not errors, errors

process = multiprocessing.get_context("fork").Process(target=lambda: kv.put("fork/process", "v"))
process.start()
process.join()
assert process.exitcode == 0, process.exitcode
assert kv.count(prefix="fork/child") == 5
assert kv.get("fork/process") is not None
kv.close()
del kv
if os.fork() == 0:
    os._exit(0)
os.wait()
assert not left, f"{left} were there during a fork"
print("done")
"""


def test_a_sync_client_works_in_parent_and_child_after_a_fork_under_load(etcd: str) -> None:
    command = [sys.executable, "-X", "dev", "-W", "error", *MAY_FORK, "-c", FORKING, etcd]

    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    assert (result.returncode, result.stdout.strip(), result.stderr.strip()) == (0, "done", "")


WAITING = """
import os, sys, threading, raftkv
from raftkv.client.transport.engine import Engine

calls = {
    "get": lambda: kv.get("none"),
    "put": lambda: kv.put("k", "v").revision > 0,
    "increment": lambda: kv.increment("n"),
}
submitted = threading.Semaphore(0)
submit = Engine.submit
Engine.submit = lambda engine, operation: (submit(engine, operation), submitted.release())
kv = raftkv.connect(sys.argv[1], timeout=30)
answers = {}

def call(name):
    try:
        answers[name] = calls[name]()
    except Exception as error:
        answers[name] = error

threads = [threading.Thread(target=call, args=(name,)) for name in calls]
for thread in threads:
    thread.start()
for _ in threads:
    submitted.acquire()
if os.fork() == 0:
    os._exit(0)
os.wait()
print("forked", flush=True)
for thread in threads:
    thread.join()
kv.close()
assert answers == {"get": None, "put": True, "increment": 1}, answers
"""


@pytest.mark.long
async def test_operations_of_other_threads_survive_a_fork(
    new_store: Callable[..., Awaitable[FakeStore]],
) -> None:
    port = free_port()
    process = await asyncio.create_subprocess_exec(
        sys.executable, *MAY_FORK, "-c", WAITING, f"127.0.0.1:{port}", stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    assert process.stdout is not None
    told = await process.stdout.readline()
    await new_store(port=port)
    rest, _ = await process.communicate()

    assert (process.returncode, told, rest) == (0, b"forked\n", b"")


LEAVING = """
import sys
import raftkv
kv = raftkv.connect(sys.argv[1])
kv.put("leave", "v")
"""


def test_a_process_that_never_closed_its_client_exits_without_errors(etcd: str) -> None:
    command = [sys.executable, "-c", LEAVING, etcd]

    result = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    assert (result.returncode, result.stderr) == (0, "")


def test_a_client_can_be_pickled_with_protobuf_in_pure_python(monkeypatch):
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
    program = "import pickle, raftkv; print(pickle.loads(pickle.dumps(raftkv.connect('127.0.0.1:1'))).endpoints)"

    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True, timeout=WAIT_S)

    assert "127.0.0.1:1" in done.stdout
