"""Jobs and runs stay with the parent process after a fork.

`node` is the address of a one-node cluster.
"""

from __future__ import annotations

import subprocess
import sys
import uuid

import pytest

from tests.support import PROGRAM_S

BEGINNING = """
import os, queue, sys, raftkv

kv = raftkv.connect(sys.argv[1], timeout=60)
name = sys.argv[2]
jobs = kv.queue(name, ttl=600)
jobs.put("clip")
"""

CHILD_LEAVES_THE_BLOCK = """
parent = os.getpid()
with jobs.get() as job:
    if child := os.fork():
        os.waitpid(child, 0)
        print(kv.txn().when(job.fence).commit().succeeded)
    else:
        {end}
if os.getpid() == parent:
    print(jobs.count())
"""

CHILD_ENTERS_THE_BLOCK = """
job = jobs.get()
if child := os.fork():
    os.waitpid(child, 0)
    print(jobs.count())
else:
    with job:
        pass
"""

CHILD_RETURNS_FROM_A_RUN = """
states = queue.Queue()

def job(run):
    if child := os.fork():
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        states.put((status, kv.require(name + "-schedule").json()["done"]))
    else:
        {end}

with kv.every(1, job, name=name + "-schedule", ttl=600):
    print(*states.get())
"""


def output_of(code: str, endpoint: str) -> list[str]:
    command = [sys.executable, "-c", BEGINNING + code, endpoint, uuid.uuid4().hex]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=PROGRAM_S, check=True).stdout.split()


@pytest.mark.long
@pytest.mark.parametrize("end", ["sys.exit()", "pass", "raise OSError"])
def test_a_child_that_leaves_the_block_of_a_job_does_not_end_the_job(node: str, end: str) -> None:
    assert output_of(CHILD_LEAVES_THE_BLOCK.format(end=end), node) == ["True", "0"]


@pytest.mark.long
def test_a_child_can_do_a_job_in_a_block_of_its_own(node: str) -> None:
    assert output_of(CHILD_ENTERS_THE_BLOCK, node) == ["0"]


@pytest.mark.long
@pytest.mark.parametrize(("end", "status"), [("sys.exit(3)", "3"), ("pass", "0"), ("raise OSError", "1")])
def test_a_child_that_leaves_a_periodic_job_exits_and_does_not_end_the_run(node: str, end: str, status: str) -> None:
    assert output_of(CHILD_RETURNS_FROM_A_RUN.format(end=end), node) == [status, "False"]
