"""Batching, proposing and repeating the commands of clients, and the error for a caller that gets no result.

The *window* is the number of batches that may be in flight.
"""

from __future__ import annotations

import asyncio

import pytest

from raftkv.errors import Outcome, ResourceExhausted, Unavailable
from raftkv.node.requests import proposals as limits
from raftkv.node.requests.proposals import PendingProposal, Proposals
from raftkv.node.requests.write_queue import QUEUE_BYTES_MAX, Renewal, Submission
from raftkv.pb import store_pb2
from tests.node.support import commands
from tests.state.machine.support import put


def submission(*keys: bytes, value: bytes = b"v") -> Submission:
    future: asyncio.Future[list] = asyncio.get_running_loop().create_future()
    return Submission(commands(*(put(key, value) for key in keys)), len(keys), future)


def submitted(held: Proposals, *keys: bytes, value: bytes = b"v") -> Submission:
    made = submission(*keys, value=value)
    held.submit(made)
    return made


def parsed(batch: PendingProposal) -> store_pb2.CommandBatch:
    return store_pb2.CommandBatch.FromString(batch.payload.data)


def keys_of(batch: PendingProposal) -> list[bytes]:
    return [command.put.key for command in parsed(batch).commands]


def next_proposal_in_time(held: Proposals) -> PendingProposal:
    """Also where others are under way."""
    held.tick()
    return held.next_proposal()


async def test_queued_commands_form_one_batch_in_order() -> None:
    held = Proposals(7, 3)
    for keys in ([b"a", b"b"], [b"c"]):
        submitted(held, *keys)

    batch = held.next_proposal()

    assert keys_of(batch) == [b"a", b"b", b"c"]
    assert (parsed(batch).origin, parsed(batch).incarnation, parsed(batch).sequence) == (7, 3, 1)
    assert held.next_proposal() is None


async def test_each_caller_gets_its_own_responses() -> None:
    held = Proposals(7, 3)
    first, second = submitted(held, b"a", b"b"), submitted(held, b"c")
    batch = held.next_proposal()

    held.resolve(batch.sequence, ["A", "B", "C"])

    assert first.future.result() == ["A", "B"]
    assert second.future.result() == ["C"]
    assert held.is_idle


async def test_a_duplicate_result_is_ignored() -> None:
    held = Proposals(7, 3)
    first = submitted(held, b"a")
    batch = held.next_proposal()

    held.resolve(batch.sequence, ["A"])
    held.resolve(batch.sequence, ["another"])

    assert first.future.result() == ["A"]


async def test_a_cancelled_caller_does_not_shift_the_responses_of_others() -> None:
    held = Proposals(7, 3)
    gone, stays = submitted(held, b"a", b"b"), submitted(held, b"c")
    batch = held.next_proposal()
    gone.future.cancel()

    held.resolve(batch.sequence, ["A", "B", "C"])

    assert stays.future.result() == ["C"]


async def test_a_cancelled_request_in_the_queue_is_never_proposed() -> None:
    held = Proposals(7, 3)
    gone = submitted(held, b"a")
    submitted(held, b"b")
    gone.future.cancel()

    batch = held.next_proposal()

    assert keys_of(batch) == [b"b"]
    assert not gone.was_proposed


async def test_a_queue_of_cancelled_requests_makes_no_batch() -> None:
    held = Proposals(7, 3)
    submitted(held, b"a").future.cancel()

    assert held.next_proposal() is None
    assert held.is_idle


async def test_the_number_of_batches_in_progress_is_limited() -> None:
    held = Proposals(7, 3)
    for number in range(limits.PROPOSALS_IN_FLIGHT_MAX):
        submitted(held, b"%d" % number)
        assert next_proposal_in_time(held) is not None
    submitted(held, b"next")

    assert next_proposal_in_time(held) is None
    held.resolve(1, ["A"])
    assert keys_of(next_proposal_in_time(held)) == [b"next"]


async def test_a_third_small_batch_waits_for_the_next_tick() -> None:
    held = Proposals(7, 3)
    for key in (b"a", b"b"):
        submitted(held, key)
        assert held.next_proposal() is not None
    submitted(held, b"c")
    assert held.next_proposal() is None
    submitted(held, b"d")

    assert keys_of(next_proposal_in_time(held)) == [b"c", b"d"]
    submitted(held, b"e")
    assert held.next_proposal() is None
    held.resolve(1, ["A"])
    assert held.next_proposal() is None
    held.resolve(2, ["B"])
    assert keys_of(held.next_proposal()) == [b"e"]


async def test_a_full_batch_is_sent_at_once() -> None:
    held = Proposals(7, 3)
    for key in (b"a", b"b"):
        submitted(held, key)
        assert held.next_proposal() is not None
    submitted(held, b"c", value=bytes(limits.PROPOSAL_BYTES_MAX))

    assert keys_of(held.next_proposal()) == [b"c"]


async def test_the_size_of_a_batch_is_limited() -> None:
    held = Proposals(7, 3)
    for key in (b"a", b"b", b"c"):
        submitted(held, key, value=bytes(limits.PROPOSAL_BYTES_MAX * 2 // 5))

    assert keys_of(held.next_proposal()) == [b"a", b"b"]
    assert keys_of(held.next_proposal()) == [b"c"]


async def test_a_large_submission_is_sent_alone() -> None:
    held = Proposals(7, 3)
    submitted(held, b"large", value=bytes(limits.PROPOSAL_BYTES_MAX + 1))
    submitted(held, b"small")

    assert keys_of(held.next_proposal()) == [b"large"]
    assert keys_of(held.next_proposal()) == [b"small"]


async def test_the_number_of_commands_in_a_batch_is_limited() -> None:
    held = Proposals(7, 3)
    most = [b"%d" % number for number in range(limits.PROPOSAL_COMMANDS_MAX)]
    submitted(held, *most)
    submitted(held, b"next")

    assert len(keys_of(held.next_proposal())) == limits.PROPOSAL_COMMANDS_MAX
    assert keys_of(held.next_proposal()) == [b"next"]


async def test_a_large_txn_counts_with_its_operations() -> None:
    held = Proposals(7, 3)
    for key in (b"a", b"b", b"c"):
        submitted(held, key).operations = limits.PROPOSAL_COMMANDS_MAX // 2

    assert keys_of(held.next_proposal()) == [b"a", b"b"]


@pytest.mark.long
async def test_a_full_queue_refuses_requests_until_there_is_room() -> None:
    held = Proposals(7, 3)
    half = bytes(QUEUE_BYTES_MAX // 2)
    submitted(held, b"a", value=half)

    with pytest.raises(ResourceExhausted) as refused:
        submitted(held, b"b", value=half)

    assert refused.value.outcome is Outcome.NOT_APPLIED
    assert keys_of(held.next_proposal()) == [b"a"]
    submitted(held, b"b", value=half)


@pytest.mark.long
async def test_an_empty_queue_accepts_a_request_of_any_size() -> None:
    """The server limits the size of a request. A queue that is always too small for it would refuse it for ever."""
    held = Proposals(7, 3)

    submitted(held, b"a", value=bytes(QUEUE_BYTES_MAX))

    assert keys_of(held.next_proposal()) == [b"a"]


async def test_a_returned_batch_is_queued_again_unchanged() -> None:
    held = Proposals(7, 3)
    first, second = submitted(held, b"a"), submitted(held, b"b")
    batch = held.next_proposal()
    held.put_back(batch)
    submitted(held, b"c")

    assert not first.was_proposed
    assert not second.was_proposed
    again = held.next_proposal()
    assert again.sequence == batch.sequence
    assert keys_of(again) == [b"a", b"b", b"c"]


async def test_unresolved_batches_are_proposed_again_unchanged_and_oldest_first() -> None:
    held = Proposals(7, 3)
    batches = []
    for key in (b"a", b"b", b"c"):
        submitted(held, key)
        batches.append(next_proposal_in_time(held))
    held.resolve(2, ["B"])

    assert [batch.payload for batch in held.unresolved()] == [batches[0].payload, batches[2].payload]


async def test_resolving_a_later_batch_reports_an_older_one_in_progress() -> None:
    held = Proposals(7, 3)
    for key in (b"a", b"b", b"c"):
        submitted(held, key)
        next_proposal_in_time(held)

    assert [held.resolve(sequence, ["done"]) for sequence in (2, 1, 1, 3)] == [False, True, False, True]


async def test_an_abandoned_batch_is_not_proposed_again() -> None:
    held = Proposals(7, 3)
    submitted(held, b"a")
    gone = submitted(held, b"b")
    batch = held.next_proposal()
    for waiting in batch.submissions:
        waiting.future.cancel()

    assert list(held.unresolved()) == []
    assert gone.was_proposed
    assert held.is_idle


async def test_a_batch_contains_the_settled_sequence_number() -> None:
    """Everything below will not be proposed again: the state machine may forget it."""
    held = Proposals(7, 3)
    batches = []
    for key in (b"a", b"b", b"c"):
        submitted(held, key)
        batches.append(next_proposal_in_time(held))
    held.resolve(1, ["A"])
    submitted(held, b"d")
    batches.append(next_proposal_in_time(held))

    assert [parsed(batch).settled_below for batch in batches] == [1, 1, 1, 2]


async def test_a_batch_contained_in_a_snapshot_has_an_unknown_outcome() -> None:
    held = Proposals(7, 3)
    waiting = submitted(held, b"a")
    batch = held.next_proposal()

    held.resolve(batch.sequence, None)

    with pytest.raises(Unavailable) as raised:
        await waiting.future
    assert raised.value.outcome is Outcome.UNKNOWN


async def test_fail_all_distinguishes_proposed_requests() -> None:
    held = Proposals(7, 3)
    proposed = submitted(held, b"a")
    held.next_proposal()
    queued = submitted(held, b"b")

    held.fail_all("stopping")

    with pytest.raises(Unavailable, match="stopping") as of_proposed:
        await proposed.future
    with pytest.raises(Unavailable, match="stopping") as of_queued:
        await queued.future
    assert of_proposed.value.outcome is Outcome.UNKNOWN
    assert of_queued.value.outcome is Outcome.NOT_APPLIED
    assert held.is_idle


def renewing(held: Proposals) -> Submission:
    made = submission(b"stands for a renewal")
    made.renewal = Renewal([7], lambda _: None)
    held.submit(made)
    return made


async def test_renewals_get_a_batch_of_their_own_although_other_writes_fill_the_window() -> None:
    held = Proposals(7, 3)
    for _ in range(2 * limits.PROPOSALS_IN_FLIGHT_MAX):
        held.submit(submission(b"k"), is_urgent=True)
        next_proposal_in_time(held)

    renewals = [renewing(held), renewing(held)]

    assert held.next_proposal(allowance_bytes=0).submissions == renewals
    assert next_proposal_in_time(held) is None


async def test_a_batch_of_renewals_leaves_their_window_when_it_is_found_in_the_backlog() -> None:
    held = Proposals(7, 3)
    batches = [renewing(held) and next_proposal_in_time(held) for _ in range(limits.PROPOSALS_IN_FLIGHT_MAX + 1)]
    assert all(batches[:-1])
    assert batches[-1] is None

    batches[0].checked_at = 0.0

    assert next_proposal_in_time(held) is not None


async def test_renewals_that_the_core_has_refused_are_proposed_again_or_fail() -> None:
    held = Proposals(7, 3)
    renewal = renewing(held)

    held.put_back(held.next_proposal())
    assert (list(held.queue.renewals), list(held.renewals())) == ([renewal], [])

    held.fail_all("stopped")
    assert held.is_idle
    assert renewal.future.exception().outcome is Outcome.NOT_APPLIED


def large_batches_in_flight(held):
    for _ in range(12):
        submitted(held, b"large", value=bytes(1_400_000))
    return list(iter(held.next_proposal, None))


async def test_two_large_batches_fill_a_short_link_and_a_renewal_still_leaves():
    held = Proposals(7, 3)

    first, _ = large_batches_in_flight(held)
    renewal = renewing(held)

    assert held.next_proposal().submissions == [renewal]
    held.resolve(first.sequence, ["done"])
    assert len(list(iter(held.next_proposal, None))) == 1


@pytest.mark.parametrize(("took_s", "is_refilled"), [(0.15, True), (5.0, False)], ids=["fast", "slow"])
async def test_a_long_link_gets_as_many_large_batches_as_it_carries(took_s, is_refilled):
    now = [0.0]
    held = Proposals(7, 3, clock=lambda: now[0])
    held.bytes_in_flight.round_trip_s = 0.05
    batches = large_batches_in_flight(held)

    now[0] = took_s
    for batch in batches[:4]:
        held.resolve(batch.sequence, ["done"])

    assert len(batches) == 8
    assert (held.next_proposal() is not None) == is_refilled
