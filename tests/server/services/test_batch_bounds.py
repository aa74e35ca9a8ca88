"""Limits for one Batch call, so that a cheap request cannot block other clients.

`upkeep` does the state machine's deferred work, such as compaction. The members run in this process. While `is_held`
is set, a member's log or applier (its state machine) is paused.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.client import limits as of_clients
from raftkv.errors import BATCH_ANSWERS_TOO_LARGE, Code, ConfigError, InvalidArgument, Outcome
from raftkv.node.requests.proposals import PROPOSAL_COMMANDS_MAX
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.server.calls.long_reads import LongReadLimit
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.server.services import batches as of_batches
from raftkv.server.services.batches import StoreService
from raftkv.state.auth import ANONYMOUS
from tests.node.support import TIMEOUT_S, Member, commands, member
from tests.server.gates import anonymous_context
from tests.state.machine.support import compact, put

LIMITS = WriteChecks(request_bytes_max=1 << 21, txn_ops_max=128)


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Member]:
    """A cluster of one node."""
    async with member(tmp_path) as this:
        this.campaign()
        yield await this.leads()


@pytest.fixture
def store(leader: Member) -> StoreService:
    return StoreService(leader.node, LIMITS, LongReadLimit())


async def ask(store: StoreService, *commands: store_pb2.Command) -> list[store_pb2.Answer]:
    pieces = await store.batch(
        store_pb2.BatchRequest(commands=commands).SerializeToString(), anonymous_context(TIMEOUT_S)
    )
    return list(store_pb2.BatchResponse.FromString(b"".join(pieces)).answers)


# Commands


async def test_large_responses_are_complete(leader: Member, store: StoreService) -> None:
    """They are serialized in pieces."""
    values = {b"large": b"x" * 1_200_000, b"small": b"s"}
    for key, value in values.items():
        await leader.put(key, value)
    reads = [rpc.RequestOp(request_range=rpc.RangeRequest(key=key)) for key in values]
    write = rpc.RequestOp(request_put=rpc.PutRequest(key=b"written"))
    deletion = rpc.DeleteRangeRequest(key=b"a", range_end=b"t", prev_kv=True)

    (read,) = await ask(store, store_pb2.Command(range=rpc.RangeRequest(key=b"a", range_end=b"t")))
    small, txn = await ask(store, put(b"other"), store_pb2.Command(txn=rpc.TxnRequest(success=[*reads, write])))
    (deleted,) = await ask(store, store_pb2.Command(delete_range=deletion))

    assert {kv.key: kv.value for kv in read.range.kvs} == values
    assert small.put.header.revision == 4
    assert txn.txn.succeeded
    assert txn.txn.header.revision == txn.txn.responses[2].response_put.header.revision == 5
    assert [one.response_range.kvs[0].value for one in txn.txn.responses[:2]] == list(values.values())
    assert (deleted.delete_range.deleted, deleted.delete_range.header.revision) == (3, 6)
    assert {kv.key: kv.value for kv in deleted.delete_range.prev_kvs} == values | {b"other": b"v"}


async def test_txns_with_many_operations_are_not_one_log_entry(leader: Member, store: StoreService) -> None:
    """Applying one entry with thousands of operations would hold up every node."""
    deletion = rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=b"k"))
    nested = rpc.RequestOp(request_txn=rpc.TxnRequest(success=[deletion] * 127))
    last_index = leader.raft.last_index

    answers = await ask(store, *[store_pb2.Command(txn=rpc.TxnRequest(success=[nested]))] * 60)

    assert [len(one.txn.responses[0].response_txn.responses) for one in answers] == [127] * 60
    assert leader.raft.last_index >= last_index + 3


@pytest.mark.parametrize("command", [put(b"k"), store_pb2.Command()], ids=["puts", "nothing at all"])
async def test_a_batch_of_too_many_commands_is_refused_as_a_whole(
    leader: Member, store: StoreService, command: store_pb2.Command
) -> None:
    """One megabyte holds enough empty commands to block the event loop for 10 seconds and cost the leader its
    leadership.
    """
    last_index, revision = leader.raft.last_index, leader.machine.revision

    with pytest.raises(InvalidArgument, match="too many commands in one batch: more than 4096") as refused:
        await ask(store, *[command] * (PROPOSAL_COMMANDS_MAX + 1))

    assert refused.value.outcome is Outcome.NOT_APPLIED
    assert (leader.raft.last_index, leader.machine.revision) == (last_index, revision)


async def test_a_batch_with_the_maximum_number_of_commands_is_executed(leader: Member, store: StoreService) -> None:
    revision = leader.machine.revision

    answers = await ask(store, *[put(b"k")] * PROPOSAL_COMMANDS_MAX)

    assert [answer.put.header.revision for answer in answers] == list(
        range(revision + 1, revision + 1 + PROPOSAL_COMMANDS_MAX)
    )


def test_client_limits_cannot_exceed_those_of_the_server() -> None:
    assert of_clients.OPERATIONS_MAX == PROPOSAL_COMMANDS_MAX
    of_clients.Limits(operations_max=PROPOSAL_COMMANDS_MAX)

    with pytest.raises(ConfigError, match=r"operations_max is 4097; a server takes 4096 at most"):
        of_clients.Limits(operations_max=PROPOSAL_COMMANDS_MAX + 1)


# Answers


def get(key: bytes, range_end: bytes = b"", **options: Any) -> store_pb2.Command:
    return store_pb2.Command(range=rpc.RangeRequest(key=key, range_end=range_end, **options))


@pytest.mark.parametrize("is_local", [False, True], ids=["linearizable", "serializable"])
async def test_the_responses_to_a_batch_are_limited_in_size(
    leader: Member, store: StoreService, monkeypatch: pytest.MonkeyPatch, *, is_local: bool
) -> None:
    """A batch of 7 kB could otherwise ask for 3 GB of responses. Reads beyond the limit are refused and not carried
    out.
    """
    monkeypatch.setattr(of_batches, "ANSWERS_BYTES_MAX", 10_000)
    await leader.put(b"k", b"v" * 1000)

    answers = await ask(store, *[get(b"k", serializable=is_local)] * 1000, put(b"other"))

    assert [len(answer.range.kvs[0].value) for answer in answers[:9]] == [1000] * 9
    assert {(one.failure.code, one.failure.message, one.failure.outcome) for one in answers[9:-1]} == {
        (Code.RESOURCE_EXHAUSTED, BATCH_ANSWERS_TOO_LARGE, store_pb2.Failure.NOT_APPLIED)
    }
    assert answers[-1].WhichOneof("result") == "put"


@pytest.mark.parametrize("mebibytes", [2, 6], ids=["where it begins", "on the way"])
async def test_a_long_range_that_does_not_fit_releases_its_revision(
    leader: Member, store: StoreService, monkeypatch: pytest.MonkeyPatch, mebibytes: int
) -> None:
    monkeypatch.setattr(of_batches, "ANSWERS_BYTES_MAX", mebibytes << 20)
    for number in range(12):
        await leader.put(b"k%02d" % number, b"v" * (1 << 20))

    first, long, last = await ask(store, get(b"k00"), get(b"k", b"l"), get(b"k00"))

    assert first.range.count == 1
    assert long.failure.message == last.failure.message == BATCH_ANSWERS_TOO_LARGE
    await leader.put(b"k00")
    revision = leader.machine.revision
    await leader.node.submit(commands(compact(revision)), 1, caller=ANONYMOUS, timeout_s=TIMEOUT_S)
    while leader.machine.upkeep.do_some():
        pass
    assert leader.machine.swept_revision == revision


async def test_long_batches_of_reads_do_not_block_other_requests(
    leader: Member, store: StoreService, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A batch of ranges that takes long is read in slices, and other commands are applied in between."""
    monkeypatch.setattr("raftkv.server.calls.ranges.STEP_S", math.inf)  # A pause of the process would add a job.
    await leader.put(b"k", b"v")
    await ask(store, *[store_pb2.Command(put={"key": b"m%d" % number}) for number in range(200)])
    jobs = 0
    call = leader.applier.call

    def counted(job: Any, done: Any, **options: Any) -> None:
        nonlocal jobs
        jobs += 1
        call(job, done, **options)

    leader.applier.call = counted

    gets = await ask(store, *[get(b"k")] * 1024)
    of_gets, jobs = jobs, 0
    ranges = await ask(store, *[get(b"k", b"l", count_only=True)] * 64)
    of_short_ranges, jobs = jobs, 0
    ranges += await ask(store, *[get(b"m", b"n", min_mod_revision=1000)] * 64)

    assert [answer.range.count for answer in gets + ranges] == [1] * (1024 + 64) + [200] * 64
    assert (of_gets, of_short_ranges, jobs) == (4, 2, 16)


@pytest.mark.long
async def test_the_ranges_of_a_batch_share_one_deadline(leader: Member, store: StoreService) -> None:
    await leader.put(b"k", b"v")
    raw = store_pb2.BatchRequest(commands=[get(b"k")] * 1000).SerializeToString()
    leader.applier.is_held = True

    response = store_pb2.BatchResponse.FromString(b"".join(await store.batch(raw, anonymous_context(0.05))))

    leader.applier.release()
    assert {answer.failure.code for answer in response.answers} == {Code.DEADLINE_EXCEEDED}
