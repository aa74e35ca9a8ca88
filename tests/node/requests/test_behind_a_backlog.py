"""The proposals and lease renewals of a node whose state machine has a backlog of committed entries to apply.

The members run in this process. While `is_held` is set, a member's log or applier (its state machine) is paused.
"""

import asyncio

import pytest

from raftkv.node.requests import early_renewals
from raftkv.node.requests.write_queue import Renewal
from raftkv.pb.store_pb2 import Command
from raftkv.raft.messages import ProposeRequest
from raftkv.state.auth import ANONYMOUS, THE_NODE, Caller
from raftkv.state.auth.caller import ALWAYS_VALID
from tests.node.support import (
    FAST_TICKS_CONFIG,
    NO_TICKS_CONFIG,
    TIMEOUT_S,
    cluster,
    commands,
    member,
    run_pending_callbacks,
    submitted,
)
from tests.state.auth.support import user_changes
from tests.state.lease.support import grant, renew
from tests.state.machine.support import put
from tests.support import eventually

LEASE = 7


def sequences(this):
    return [batch.sequence for batch in this.batches() if batch.origin == 2]


async def apply(this, *several):
    await this.node.submit(commands(*several), len(several), caller=THE_NODE, timeout_s=TIMEOUT_S)


def renewing(this, caller=ANONYMOUS):
    """Submit a renewal, and return the dict that gets its early response."""
    early = {}
    renewal = Renewal([LEASE], early.update)
    this.node.submit_then(
        commands(renew(LEASE)), 1, lambda _: None, caller=caller, timeout_s=TIMEOUT_S, renewal=renewal
    )
    return early


def tick(this, ticks=1):
    this.node._requests.tick(ticks)
    this.node.inbox.wake()


@pytest.fixture(autouse=True)
def no_patience(monkeypatch):
    monkeypatch.setattr(early_renewals, "FIRST_CHECK_S", 0.0)


async def test_a_committed_batch_is_not_proposed_again_but_a_lost_one_is(tmp_path):
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        follower = members[2]
        follower.applier.is_held = True
        committed = submitted(follower, b"a")
        await run_pending_callbacks()
        follower.network.lost = lambda message: isinstance(message, ProposeRequest)
        lost = submitted(follower, b"b")
        await run_pending_callbacks()
        follower.network.heal()

        for _ in range(3):
            tick(follower, 10 * NO_TICKS_CONFIG.repropose_ticks)
            await run_pending_callbacks()
        follower.applier.release()

        await asyncio.gather(committed, lost)
        assert sequences(members[1]) == [1, 2]


@pytest.mark.parametrize("successor", [2, 3])
async def test_a_committed_batch_is_not_proposed_to_the_next_leader(tmp_path, successor):
    async with cluster(tmp_path, config=FAST_TICKS_CONFIG) as members:
        members[2].applier.is_held = True
        committed = submitted(members[2], b"a")
        await eventually(lambda: sequences(members[2]) and members[2].raft.commit_index == members[2].raft.last_index)

        members[1].node.transfer_leadership(successor)
        await eventually(lambda: members[2].raft.leader == successor)
        members[2].applier.release()

        await asyncio.gather(committed, members[2].put(b"b"))
        assert sequences(members[2]) == [1, 2]


@pytest.mark.parametrize("is_cut_off", [False, True])
async def test_a_leader_confirms_a_renewal_only_when_it_is_committed(tmp_path, is_cut_off):
    async with cluster(tmp_path, config=NO_TICKS_CONFIG) as members:
        leader = members[1]
        await apply(leader, grant(LEASE, 5))
        leader.applier.is_held = True
        waiting = submitted(leader, b"a")
        await run_pending_callbacks()
        if is_cut_off:
            leader.network.isolate(1)

        early = renewing(leader)
        await run_pending_callbacks()
        tick(leader)
        await run_pending_callbacks()

        assert list(early) == ([] if is_cut_off else [LEASE])
        waiting.cancel()


@pytest.mark.parametrize("users", [("app", "other"), ("other", "app")])
async def test_each_renewal_of_a_batch_is_judged_by_its_own_caller(tmp_path, users):
    changes = [change for name in ("root", "app", "other") for change in user_changes(name)]
    changes += [{"user_grant_role": {"user": "root", "role": "root"}}, {"enable": {}}]
    async with member(tmp_path) as only:
        await only.leads()
        await apply(only, *(Command(auth=one) for one in changes), grant(LEASE, 5), put(b"app/lock", lease=LEASE))
        only.applier.is_held = True
        waiting = submitted(only, b"a")
        await run_pending_callbacks()

        early = {user: renewing(only, Caller(user, ALWAYS_VALID)) for user in users}
        await run_pending_callbacks()
        tick(only)
        await run_pending_callbacks()

        assert [one.user for one in only.batches()[-1].callers] == list(users)
        assert {user: list(found) for user, found in early.items()} == {"app": [LEASE], "other": []}
        waiting.cancel()
