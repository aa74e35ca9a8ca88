"""A fork pauses the parent's client. The child starts anew, whatever the parent's threads are doing.

docs/glossary.md explains *mirror*. `node` is the address of a one-node cluster.
"""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support import MAY_FORK

pytestmark = pytest.mark.long

START = """
import os, signal, sys, threading, time, uuid, raftkv, raftkv.testing
name = uuid.uuid4().hex

def beside(*calls):
    threads = [threading.Thread(target=call, daemon=True) for call in calls]
    for thread in threads:
        thread.start()
    return threads

def sockets():
    return [fd for fd in os.listdir("/proc/self/fd") if is_connection(f"/proc/self/fd/{fd}")]

def is_connection(path):
    with open("/proc/self/net/tcp") as table:
        return os.path.exists(path) and os.readlink(path) in {f"socket:[{line.split()[9]}]" for line in table}
"""


def output_of(script: str, *arguments: str, flags: tuple[str, ...] = MAY_FORK) -> str:
    command = [sys.executable, "-W", "always", *flags, "-c", START + script, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


PAUSED_STORE = """
with raftkv.testing.cluster(1) as c, c.connect(timeout=60) as kv:
    kv.put("warm", "")
    lock, queue, results = kv.lock("lock", ttl=60), kv.queue("jobs", ttl=60), {}
    def locked():
        with lock:
            return True
    calls = {
        "increment": lambda: kv.increment(f"count/{os.getpid()}"),
        "put": lambda: kv.put("expiring", "", ttl=600).revision > 0,
        "lock": locked,
        "same lock": locked,
        "job": lambda: queue.get().done() is None,
    }
    c.pause("n1")
    threads = beside(*(lambda one=one: results.update({one: calls[one]()}) for one in calls))
    time.sleep(0.5)
    if not (child := os.fork()):
        signal.alarm(80)
        is_right = all([call() == 1 for call in calls.values()])
        kv.close()
        os._exit(not is_right)
    time.sleep(1)
    c.resume("n1")
    queue.put("one"), queue.put("two")
    for thread in threads:
        thread.join()
    print(os.waitpid(child, 0)[1], [results[one] for one in calls], kv.get(f"count/{os.getpid()}").text)
"""


def test_calls_at_a_paused_store_succeed_once_in_the_parent_and_do_not_block_the_child() -> None:
    assert output_of(PAUSED_STORE) == "0 [1, True, True, True, True] 1\n"


BACKGROUND = """
with raftkv.connect(sys.argv[1], timeout=60) as kv, kv.lease(60), kv.watch(name) as watch:
    with raftkv.connect(sys.argv[1], timeout=60) as idle:
        idle.put(name, "first")
        watch.next()
        before = len(sockets())
        if not (child := os.fork()):
            print(sockets(), flush=True)
            os._exit(0)
        os.waitpid(child, 0)
        print(before - len(sockets()), [thread.name for thread in threading.enumerate()])
        idle.put(name, "second")
    print(*(event.item.text for event in watch.next(timeout=60)))
"""


def test_a_busy_parent_keeps_its_connections_and_the_child_has_none(node: str) -> None:
    """An idle client ends its connection and its thread. Python does not warn of threads."""
    assert output_of(BACKGROUND, node, flags=()) == "[]\n1 ['MainThread', 'raftkv-client']\nsecond\n"


EXITING = """
kv = raftkv.connect(sys.argv[1], timeout=60)
held, mirror = kv.lock(name, ttl=60), kv.mirror(name + "-values/")
held.acquire()
(waiter,) = beside(lambda: print(kv.lock(name, ttl=60).acquire()))
while kv.count(prefix=name + "/") < 2:
    time.sleep(0.01)
if not (child := os.fork()):
    kv.close()
    sys.exit()
print(os.waitpid(child, 0)[1], kv.count(prefix=name + "/"), flush=True)
mirror.wait(revision=kv.put(name + "-values/mode", "on").revision, timeout=60)
held.release()
waiter.join()
kv.close()
"""


def test_the_exit_of_a_child_does_not_finalize_the_tasks_of_the_parent(node: str) -> None:
    assert output_of(EXITING, node) == "0 2\nTrue\n"


AFTER_MAIN = """
import atexit, io, sys, threading, raftkv

def work():
    global kv
    threading.main_thread().join()
    kv = raftkv.connect(sys.argv[1], timeout=60)
    print(kv.snapshot(io.BytesIO()) > 0)

atexit.register(lambda: print(kv.get("missing")))
threading.Thread(target=work).start()
"""


def test_a_client_works_after_the_main_thread_and_in_an_earlier_exit_handler(node: str) -> None:
    done = subprocess.run([sys.executable, "-c", AFTER_MAIN, node], capture_output=True, text=True, check=False)

    assert (done.stdout, done.stderr) == ("True\nNone\n", "")
