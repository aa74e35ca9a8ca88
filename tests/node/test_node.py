"""The responses of a single node to its clients, through elections and deadlines, and when it stops.

An incarnation is the number of a node's start. The members run in this process. While `is_held` is set, a member's log
or applier (its state machine) is paused. `batch` builds a log entry from commands.
"""

from __future__ import annotations

import asyncio
import gc
import json
import threading
from pathlib import Path
from typing import Any

import pytest

from raftkv.errors import DeadlineExceeded, InvalidArgument, Outcome, RequestError, Unavailable
from raftkv.node.membership.transfer import hand_over
from raftkv.node.requests.requests import CONTEXT_BITS
from raftkv.pb import store_pb2
from raftkv.raft import (
    AppendRequest,
    HeartbeatRequest,
    MembershipChange,
    ProposeRequest,
    ReadIndexRequest,
    ReadIndexResponse,
    RoleName,
)
from raftkv.state.auth import ANONYMOUS, THE_NODE
from raftkv.transport.events import Received
from raftkv.version import CLUSTER_VERSION
from tests.node.support import (
    INCARNATION,
    TIMEOUT_S,
    AsyncioErrorReports,
    Member,
    closed,
    commands,
    held_commit,
    member,
    noop,
    outcome_of,
    reading,
    run_pending_callbacks,
    submitted,
)
from tests.state.machine.support import all_key_values, batch, compact, get, put
from tests.support import eventually

# Alone


async def test_a_single_voter_becomes_leader_at_once(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        await only.leads()
        await only.node.wait_for_leader()


async def test_responses_have_the_order_of_the_commands(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        first, second = submitted(only, b"a", b"b", b"c"), submitted(only, b"d")

        revisions = [answer.header.revision for answer in (*await first, *await second)]

        assert revisions == [2, 3, 4, 5]
        assert list(all_key_values(only.machine)) == [b"a", b"b", b"c", b"d"]
        assert only.node.is_idle


async def test_a_refused_command_does_not_affect_the_others(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        payload = commands(put(b"a"), put(b"b", lease=7), put(b"c"))

        answers = await only.node.submit(payload, 3, caller=ANONYMOUS, timeout_s=TIMEOUT_S)

        assert isinstance(answers[1], RequestError)
        assert list(all_key_values(only.machine)) == [b"a", b"c"]


async def test_a_read_sees_the_write_acknowledged_before_it(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        for value in (b"1", b"2", b"3"):
            await only.put(b"key", value)
            assert await only.read(b"key") == value


async def test_a_reads_exception_reaches_its_caller(tmp_path: Path) -> None:
    def refuse(machine: Any) -> None:
        raise InvalidArgument("no")

    async with member(tmp_path) as only:
        with pytest.raises(InvalidArgument, match="no"):
            await only.node.read(refuse, timeout_s=TIMEOUT_S)
        with pytest.raises(InvalidArgument, match="no"):
            await only.node.read_local(refuse, timeout_s=TIMEOUT_S)


async def test_a_read_waits_for_the_state_machine(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        await only.leads()
        only.applier.is_held = True
        write = submitted(only, b"key")
        await eventually(lambda: only.raft.commit_index == 2)
        read = reading(only, b"key")
        await run_pending_callbacks()
        assert not write.done()
        assert not read.done()

        only.applier.release()

        await write
        assert await read == b"v"


@pytest.mark.long
async def test_puts_and_gets_are_answered_during_a_commit_and_ranges_wait(tmp_path: Path) -> None:
    async with member(tmp_path, is_threaded=True) as only:
        await only.put(b"key", b"old")
        upgrade = store_pb2.BatchRequest(commands=[{"raise_version": CLUSTER_VERSION}]).SerializeToString()
        await only.node.submit(upgrade, 1, caller=THE_NODE, timeout_s=TIMEOUT_S)
        await only.put(b"other", b"")
        with held_commit(only.machine, lambda: setattr(only.clock, "now_s", 1000.0)):
            assert (await only.put(b"key", b"new")).header.revision == 4
            long_read = reading(only, b"key")
            short = await only.node.read(lambda machine: get(machine, b"key"), timeout_s=TIMEOUT_S, is_short=True)
            assert (short, long_read.done()) == (b"new", False)

        assert await long_read == b"new"


@pytest.mark.long
async def test_a_save_that_never_completes_is_never_acknowledged(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        await only.leads()
        only.log.is_held = True

        write = submitted(only, b"key", timeout_s=0.05)

        assert await outcome_of(write) is Outcome.UNKNOWN
        assert all_key_values(only.machine) == {}


async def test_a_single_voter_becomes_leader_only_after_saving_its_vote(tmp_path: Path) -> None:
    only = Member(1, tmp_path)
    only.log.is_held = True
    only.start()
    await run_pending_callbacks()
    assert only.raft.role is RoleName.CANDIDATE

    only.log.is_held = False
    only.log.complete()

    await only.leads()
    await only.close()


@pytest.mark.long
async def test_a_late_response_is_dropped(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        await only.leads()
        only.log.is_held = True
        late = submitted(only, b"late", timeout_s=0.02)
        assert await outcome_of(late) is Outcome.UNKNOWN

        only.log.is_held = False
        only.log.complete()

        assert await only.read(b"late") == b"v"
        assert only.node.is_idle


async def test_compacted_waits_for_the_physical_removal(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        for _ in range(3):
            written = await submitted(only, *(b"key%d" % number for number in range(500)))
        revision = written[-1].header.revision
        await only.node.submit(commands(compact(revision)), 1, caller=ANONYMOUS, timeout_s=TIMEOUT_S)
        assert only.machine.swept_revision < revision

        await only.node.compacted(timeout_s=TIMEOUT_S)

        assert only.machine.swept_revision == revision


async def test_hash_kv_returns_the_state_machines_hash(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        await only.put(b"key")

        digest, _, revision = await only.node.hash_kv(0, timeout_s=TIMEOUT_S)

        assert revision == 2
        assert digest == only.machine.hash_kv(0).hash


async def test_an_abandoned_hash_closes_its_view(tmp_path: Path) -> None:
    """Closing the state machine waits for such views, and so does a database that must grow."""
    async with member(tmp_path, is_threaded=True) as only:
        await only.put(b"key")
        may_proceed = threading.Event()
        only.applier.call(lambda machine: may_proceed.wait(TIMEOUT_S), lambda result: None)
        with pytest.raises(DeadlineExceeded):
            await only.node.hash_kv(0, timeout_s=0.01)
        may_proceed.set()

        await closed(only.applier)


async def test_a_stopped_node_drops_late_events(tmp_path: Path) -> None:
    async with member(tmp_path, is_threaded=True) as only:
        await only.put(b"key")
        may_proceed = threading.Event()
        only.applier.call(lambda machine: may_proceed.wait(TIMEOUT_S), lambda result: None)
        waiting = asyncio.create_task(only.node.hash_kv(0, timeout_s=TIMEOUT_S))
        await run_pending_callbacks()
        only.node.stop()
        with pytest.raises(Unavailable):
            await waiting
        may_proceed.set()

        await closed(only.applier)


# Deadlines without a leader


async def test_an_expired_request_that_was_never_proposed_is_not_applied(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as alone:
        write = submitted(alone, b"key", timeout_s=0.02)

        assert await outcome_of(write) is Outcome.NOT_APPLIED
        assert alone.network.sent_of(ProposeRequest) == []


async def test_an_expired_request_that_was_proposed_has_an_unknown_outcome(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.receive(HeartbeatRequest(sender=2, receiver=1, term=1, commit_index=0))
        await run_pending_callbacks()

        write = submitted(follower, b"key", timeout_s=0.02)

        assert await outcome_of(write) is Outcome.UNKNOWN
        assert [message.receiver for message in follower.network.sent_of(ProposeRequest)] == [2]


async def test_an_unconfirmed_read_fails_at_its_deadline(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as alone:
        with pytest.raises(DeadlineExceeded) as raised:
            await alone.node.read(lambda machine: get(machine, b"key"), timeout_s=0.02)
        assert raised.value.outcome is Outcome.NOT_APPLIED


async def test_a_confirmed_read_waits_until_its_index_is_applied(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.receive(HeartbeatRequest(sender=2, receiver=1, term=1, commit_index=0))
        await run_pending_callbacks()
        read = reading(follower, b"key")
        await run_pending_callbacks()
        (asked,) = follower.network.sent_of(ReadIndexRequest)
        follower.receive(ReadIndexResponse(sender=2, receiver=1, term=1, context=asked.context, index=2))
        await run_pending_callbacks()
        assert not read.done()

        entries = (noop(1), batch(2, put(b"key")))
        append = AppendRequest(sender=2, receiver=1, term=1, prev_index=0, prev_term=0, commit_index=2, entries=entries)
        follower.receive(append)

        assert await read == b"v"


async def test_a_read_confirmation_of_an_earlier_run_is_ignored(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as follower:
        follower.receive(HeartbeatRequest(sender=2, receiver=1, term=1, commit_index=0))
        await run_pending_callbacks()
        read = reading(follower, b"key")
        await run_pending_callbacks()
        (asked,) = follower.network.sent_of(ReadIndexRequest)
        earlier = asked.context - ((asked.context >> CONTEXT_BITS) << CONTEXT_BITS)

        follower.receive(ReadIndexResponse(sender=2, receiver=1, term=1, context=earlier, index=0))
        await run_pending_callbacks()

        assert asked.context >> CONTEXT_BITS == INCARNATION
        assert not read.done()
        read.cancel()


async def test_a_local_read_needs_no_leader(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as alone:
        assert await alone.node.read_local(lambda machine: machine.revision, timeout_s=TIMEOUT_S) == 1


# The end


async def test_a_stop_reports_the_correct_outcome_to_every_caller(tmp_path: Path) -> None:
    complaints = AsyncioErrorReports()
    async with member(tmp_path) as only:
        await only.leads()
        only.log.is_held = True
        proposed, read = submitted(only, b"a"), reading(only, b"a")
        await run_pending_callbacks()
        waiting = submitted(only, b"b")
        await asyncio.sleep(0)
        only.node.stop("going down")

        assert await outcome_of(proposed) is Outcome.UNKNOWN
        assert await outcome_of(waiting) in (Outcome.UNKNOWN, Outcome.NOT_APPLIED)
        with pytest.raises(RequestError):
            await only.node.read(lambda machine: None, timeout_s=TIMEOUT_S)
        await asyncio.gather(read, return_exceptions=True)
        assert only.node.stopped.done()
    del only
    gc.collect()
    assert complaints.seen == []


async def test_a_stop_without_a_leader_fails_held_requests_as_not_applied(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as alone:
        write, read = submitted(alone, b"a"), reading(alone, b"a")
        waiter = asyncio.create_task(alone.node.wait_for_leader())
        await run_pending_callbacks()

        alone.node.stop("going down")

        assert await outcome_of(write) is Outcome.NOT_APPLIED
        assert await outcome_of(read) is Outcome.NOT_APPLIED
        assert await outcome_of(waiter) is Outcome.NOT_APPLIED


async def test_a_stop_fails_reads_at_once(tmp_path: Path) -> None:
    """A read may have gone to the state machine's thread already, whose answers nobody hands out any more."""
    async with member(tmp_path) as only:
        await only.leads()
        only.applier.is_held = True
        reads = [
            asyncio.create_task(only.node.read_local(lambda machine: None, timeout_s=TIMEOUT_S)),
            asyncio.create_task(only.node.read(lambda machine: None, timeout_s=TIMEOUT_S)),
        ]
        await run_pending_callbacks()
        assert not only.node.is_idle

        only.node.stop("going down")
        await run_pending_callbacks()

        assert all(read.done() for read in reads)
        for read in reads:
            assert await outcome_of(read) is Outcome.NOT_APPLIED
        only.applier.release()


async def test_a_stopped_node_refuses_requests_at_once(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        only.node.stop()

        for refused in (
            only.put(b"a"),
            only.read(b"a"),
            only.node.read_local(lambda machine: None, timeout_s=TIMEOUT_S),
        ):
            with pytest.raises(Unavailable) as raised:
                await refused
            assert raised.value.outcome is Outcome.NOT_APPLIED
        await hand_over(only.node, timeout_s=0.3)


async def test_waiting_for_a_leader_fails_when_the_node_stops(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as alone:
        alone.node.stop()

        with pytest.raises(Unavailable):
            await asyncio.wait_for(alone.node.wait_for_leader(), TIMEOUT_S)


async def test_an_unexpected_exception_stops_the_node_and_is_reported(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as alone:
        write = submitted(alone, b"a")
        alone.node.inbox.post(Received([HeartbeatRequest(sender=2, receiver=9, term=1, commit_index=0)]))

        assert await outcome_of(write) is Outcome.NOT_APPLIED
        with pytest.raises(AssertionError, match="at node 1"):
            await alone.node.stopped


async def test_a_cancelled_request_is_dropped(tmp_path: Path) -> None:
    async with member(tmp_path, voters=(1, 2, 3)) as alone:
        write, read = submitted(alone, b"a"), reading(alone, b"a")
        await run_pending_callbacks()
        for task in (write, read):
            task.cancel()
        await asyncio.gather(write, read, return_exceptions=True)

        alone.receive(HeartbeatRequest(sender=2, receiver=1, term=1, commit_index=0))
        await run_pending_callbacks()

        assert alone.node.is_idle
        assert alone.network.sent_of(ProposeRequest) == []


async def test_a_membership_change_is_recorded_without_another_event(tmp_path: Path) -> None:
    async with member(tmp_path) as this:
        await this.leads()
        await submitted(this, b"a")

        this.node.propose_membership(MembershipChange(voters=frozenset({1}), learners=frozenset({2})), b"")

        await eventually(lambda: "members" in [json.loads(line)["kind"] for line in this.node.flight.lines(1 << 20)[0]])


async def test_the_first_election_after_a_start_is_no_warning(tmp_path, caplog):
    caplog.set_level("INFO", logger="raftkv.node")

    async with member(tmp_path, voters=(1, 2, 3)) as this:
        this.campaign()
        await eventually(lambda: "no leader" in caplog.text)

    assert {one.levelname for one in caplog.records if "no leader" in one.getMessage()} == {"INFO"}
