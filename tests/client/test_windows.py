"""The client works without the modules and calls that Windows lacks. This is no test of Windows' own sockets and files."""

import subprocess
import sys

import pytest

import raftkv.testing
from tests.support import PROGRAM_S

PROGRAM = """
import asyncio, concurrent.futures.thread, os, select, signal, socket, ssl, sys, tempfile, time, uuid, zoneinfo

loop = asyncio.new_event_loop()
pair = socket.socketpair
socket.socketpair = lambda family=socket.AF_UNIX: pair(family)
sys.platform = "win32"
sys.modules.update(dict.fromkeys(["fcntl", "grp", "pwd", "resource", "termios", "uvloop"]))
vars(os).pop("memfd_create", None)  # Builds with old C headers lack it, too.
del os.fork, os.register_at_fork, os.getuid, os.O_CLOEXEC, os.O_DIRECTORY, os.O_NOFOLLOW
del select.poll, signal.SIGKILL, signal.SIGHUP, socket.AF_UNIX, socket.TCP_INFO, time.clock_gettime, time.CLOCK_BOOTTIME

import raftkv, raftkv.aio

with raftkv.connect(sys.argv[1], timeout=30) as kv, kv.lock("lock"), kv.watch("key") as watch:
    kv.queue("jobs").put("done")
    kv.queue("jobs").drain(lambda job: kv.put("key", job.text))
    print(next(watch).events[0].text, kv.snapshot(sys.argv[2]) > 0)

async def read():
    async with raftkv.aio.connect(sys.argv[1], timeout=30) as kv:
        print((await kv.get("key")).text)

loop.run_until_complete(read())
loop.close()
"""


@pytest.mark.long
def test_both_clients_work_without_the_calls_that_windows_lacks(tmp_path):
    with raftkv.testing.cluster(1) as cluster:
        command = [sys.executable, "-c", PROGRAM, cluster.endpoints[0], tmp_path / "snapshot.db"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PROGRAM_S, check=False)

    assert done.stdout == "done True\ndone\n", done.stderr
