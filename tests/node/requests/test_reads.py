"""Linearizable reads: all waiting reads share one round of ReadIndex, which begins after them.

They are answered only from a state that has reached the confirmed index.
"""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from google.protobuf.message import DecodeError, EncodeError

from raftkv.errors import Compacted, Outcome, ResourceExhausted, Unavailable
from raftkv.node.requests.reads import JOB_WEIGHT_MAX, ROUNDS_AT_ONCE, Read, Reads, deliver, run_jobs
from raftkv.state.mvcc.disk_waits import DiskWaits

MACHINE = SimpleNamespace(has_read_large=False, disk_waits=DiskWaits())


def read(result: Any = None) -> Read:
    return Read(lambda machine: result, asyncio.get_running_loop().create_future())


def added(reads: Reads, count: int = 1) -> list[Read]:
    made = [read() for _ in range(count)]
    for one in made:
        reads.add(one)
    return made


async def test_waiting_reads_share_one_round() -> None:
    reads = Reads(first_context=100)
    made = added(reads, 3)

    context = reads.next_round()
    assert context == 100
    assert reads.next_round() is None
    reads.answered(context, 5)

    assert reads.take_ready(5) == made


async def test_a_read_that_came_during_a_round_waits_for_the_next() -> None:
    reads = Reads(first_context=100)
    early = added(reads)
    context = reads.next_round()
    late = added(reads)
    reads.answered(context, 5)

    assert reads.take_ready(5) == early
    reads.finish(early, [None])
    context = reads.next_round()
    reads.answered(context, 6)
    assert reads.take_ready(6) == late


async def test_the_next_round_starts_when_the_gets_of_the_last_one_have_results() -> None:
    reads = Reads(first_context=100)
    get, long_read = added(reads, 2)
    long_read.weight = 32
    reads.answered(reads.next_round(), 5)
    reads.begin(reads.take_ready(5))
    added(reads)

    assert reads.next_round() is None
    reads.finish([get], [None])
    assert reads.next_round() is not None


async def test_a_read_is_not_answered_by_a_state_behind_its_index() -> None:
    reads = Reads(first_context=100)
    made = added(reads)
    reads.answered(reads.next_round(), 5)

    assert reads.take_ready(4) == []
    assert not reads.is_idle
    assert reads.take_ready(5) == made
    assert reads.is_idle


async def test_the_number_of_rounds_in_progress_is_limited() -> None:
    reads = Reads(first_context=100)
    contexts = []
    for _ in range(ROUNDS_AT_ONCE):
        added(reads)
        contexts.append(reads.next_round())
    added(reads)

    assert reads.next_round() is None
    reads.answered(contexts[0], 5)
    assert reads.next_round() is not None


async def test_unconfirmed_reads_are_repeated_before_later_ones() -> None:
    reads = Reads(first_context=100)
    early = added(reads)
    refused = reads.next_round()
    late = added(reads)
    reads.answered(refused, None)

    context = reads.next_round()
    assert context != refused
    reads.answered(context, 5)
    assert reads.take_ready(5) == early + late


async def test_a_late_answer_to_an_old_context_is_ignored() -> None:
    reads = Reads(first_context=100)
    made = added(reads)
    old = reads.next_round()
    reads.ask_again()
    reads.answered(old, 5)

    assert reads.take_ready(9) == []
    reads.answered(reads.next_round(), 6)
    assert reads.take_ready(9) == made


async def test_cancelled_reads_cause_no_round() -> None:
    reads = Reads(first_context=100)
    added(reads)[0].future.cancel()

    assert reads.next_round() is None
    assert reads.is_idle


async def test_fail_all_fails_reads_in_every_stage() -> None:
    reads = Reads(first_context=100)
    made = added(reads)
    reads.answered(reads.next_round(), 5)
    made += added(reads)
    reads.next_round()
    made += added(reads)

    reads.fail_all("stopping")

    for one in made:
        with pytest.raises(Unavailable, match="stopping") as raised:
            await one.future
        assert raised.value.outcome is Outcome.NOT_APPLIED
    assert reads.is_idle


async def test_a_refused_read_fails_alone() -> None:
    def refuse(machine: Any) -> Any:
        raise Compacted("compacted")

    made = [read("first"), Read(refuse, asyncio.get_running_loop().create_future()), read("third")]

    deliver(made, run_jobs(MACHINE, made))

    assert made[0].future.result() == "first"
    assert made[2].future.result() == "third"
    with pytest.raises(Compacted):
        made[1].future.result()


@pytest.mark.parametrize("error", [DecodeError("too large"), EncodeError("too large")], ids=["put in", "written out"])
async def test_a_read_with_a_too_large_response_fails_alone(error: Exception) -> None:
    """protobuf refuses to build a response of more than 2 GiB. This is an error of one request and must not stop the
    node.
    """

    def refuse(machine: Any) -> Any:
        raise error

    made = [read("first"), Read(refuse, asyncio.get_running_loop().create_future()), read("third")]

    deliver(made, run_jobs(MACHINE, made))

    assert [made[0].future.result(), made[2].future.result()] == ["first", "third"]
    with pytest.raises(ResourceExhausted, match="larger than 2 GiB") as caught:
        made[1].future.result()
    assert caught.value.outcome is Outcome.NOT_APPLIED


async def test_an_unexpected_exception_of_a_read_is_not_a_result() -> None:
    def fail(machine: Any) -> Any:
        raise ValueError("damaged")

    with pytest.raises(ValueError, match="damaged"):
        run_jobs(MACHINE, [Read(fail, asyncio.get_running_loop().create_future())])


async def test_writes_go_between_heavy_reads() -> None:
    reads = Reads(first_context=1)
    made = [read(str(number)) for number in range(5)]
    for one in made:
        one.weight = JOB_WEIGHT_MAX // 2

    others = reads.finish(made, run_jobs(MACHINE, made))

    assert [one.future.done() for one in made] == [True, True, False, False, False]
    assert others == made[2:]


async def test_a_group_of_reads_ends_after_a_few_large_values() -> None:
    made = [read() for _ in range(100)]

    assert len(run_jobs(MACHINE, made)) == 100
    assert len(run_jobs(SimpleNamespace(has_read_large=True, disk_waits=DiskWaits()), made)) == 4


async def test_the_result_of_a_cancelled_read_is_dropped() -> None:
    made = [read("first"), read("second")]
    made[0].future.cancel()

    deliver(made, run_jobs(MACHINE, made))

    assert made[1].future.result() == "second"


async def test_cancelled_reads_are_not_run() -> None:
    done: list[str] = []
    made = [Read(lambda _, name=name: done.append(name), asyncio.get_running_loop().create_future()) for name in "ab"]
    made[0].future.cancel()

    run_jobs(MACHINE, made)

    assert done == ["b"]
