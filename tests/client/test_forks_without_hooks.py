"""uWSGI forks in C, and calls none of Python's hooks, or only those for the child.

docs/glossary.md explains *mirror*. `node` is the address of a one-node cluster.
"""

from __future__ import annotations

import os
import subprocess
import sys
from types import SimpleNamespace

import pytest

import raftkv
from tests.support import WAIT_S

FORKING = """
import asyncio, ctypes, gc, os, signal, sys, threading, time, uuid, raftkv

kv, name = raftkv.connect(sys.argv[1], timeout=30), uuid.uuid4().hex
mirror, lock = kv.mirror(name + "/"), kv.lock(name + "-lock", ttl=60)
lock.acquire()
for _ in range(30):
    kv.increment(name)
# No thread may wait for the interpreter's lock during such a fork, so no timer may wake the client's thread.
sys.setswitchinterval(100)
(loop,) = [one for one in gc.get_objects() if isinstance(one, asyncio.AbstractEventLoop)]
# It sleeps in a system call, like an idle loop. Python 3.14 can crash in the child if a thread has waited for a lock.
sleeping, (reading, writing) = threading.Event(), os.pipe()
loop.call_soon_threadsafe(lambda: (sleeping.set(), os.read(reading, 1)))
sleeping.wait()
child = ctypes.PyDLL(None).fork()
if not child:
    signal.alarm(40)
    exec(sys.argv[2])
    for _ in range(30):
        kv.increment(name)
    assert not lock.is_held
    sys.exit()
os.write(writing, b".")
kv.put(name + "/mode", "on")
for _ in range(30):
    kv.increment(name)
print(os.waitpid(child, 0)[1], kv.get(name).text, kv.exists(lock.key))
kv.close()
"""
CHILD_HOOK = "import _imp; _imp.acquire_lock(); ctypes.pythonapi.PyOS_AfterFork_Child()"
"""The hook releases the import lock, and Python 3.14 aborts unless it was held."""


@pytest.mark.long
@pytest.mark.parametrize("has_master", [True, False])
def test_background_work_before_uwsgi_forks_names_lazy_apps(
    node: str, has_master: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    uwsgi = SimpleNamespace(opt={}, masterpid=os.getpid if has_master else int, worker_id=int, numproc=2)
    monkeypatch.setitem(sys.modules, "uwsgi", uwsgi)
    with raftkv.connect(node, timeout=WAIT_S) as kv:
        with pytest.raises(raftkv.ConfigError, match="--lazy-apps"):
            kv.every("10000d", repr, name="uwsgi")
        with kv.mirror("uwsgi/"):
            assert "--lazy-apps" in caplog.text

        uwsgi.opt["py-call-uwsgi-fork-hooks"] = True
        kv.every("10000d", repr, name="uwsgi")


@pytest.mark.long
@pytest.mark.parametrize(
    "first_use",
    ["pass", CHILD_HOOK, "while 'mode' not in mirror: time.sleep(0.01)"],
    ids=["call", "hook of the child", "mirror"],
)
def test_both_processes_work_after_a_fork_without_hooks(node: str, first_use: str) -> None:
    command = [sys.executable, "-c", FORKING, node, first_use]

    done = subprocess.run(command, capture_output=True, text=True, timeout=90, check=False)

    assert (done.stdout, done.stderr) == ("0 90 True\n", "")
