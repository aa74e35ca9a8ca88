"""The same log gives the same responses and the same state with all fast paths ("short ways"), and with none.

`wanted` names the proposer whose batches get responses. `raftkv.state.machine.plain_puts` defines *plain put*.
docs/glossary.md explains *session*. `batch` builds a log entry from commands, and `apply` applies commands as the next
one.
"""

from __future__ import annotations

import random
from contextlib import closing

import pytest

from raftkv.errors import RequestError
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.pb.txns import Txn
from raftkv.state.machine import application
from raftkv.state.machine.plain_puts import MANY_COMMANDS as MANY
from raftkv.state.machine.plain_puts import PutResponses
from raftkv.state.mvcc import commands as mvcc_commands
from raftkv.state.mvcc import reading
from raftkv.state.mvcc.work_limit import WorkLimit
from tests.state.machine.support import OWN_PROPOSER, apply, batch, delete, open_machine, put
from tests.state.machine.test_plain_puts import with_session_number


def without_short_ways(patch):
    patch.setattr(application, "plain_puts", lambda *_: None)
    patch.setattr(application, "is_plain", lambda _: False)
    patch.setattr(WorkLimit, "is_near_limit", lambda _: True)
    patch.setattr(mvcc_commands, "reads_previous", lambda _: True)
    patch.setattr(reading, "_is_plain_get", lambda _: False)


def random_batch(rng, sessions, sequences):
    """Return puts that are alike, as a client sends them, with a few exceptions."""
    session, lease, odd = rng.choice([0, *sessions]), rng.choice([0, 0, 1]), rng.choice([0, 0, 0.1])
    commands = []
    for _ in range(rng.choice([1, MANY, 2 * MANY, 5 * MANY])):
        value = b"" if rng.random() < odd else rng.randbytes(rng.choice([1, 200]))
        command = put(b"%d" % rng.randrange(20), value, lease=rng.choice([0, 1, 2]) if rng.random() < odd else lease)
        if owner := rng.choice([0, 99, *sessions]) if rng.random() < odd else session:
            sequence = max(0, next(sequences) - (rng.randrange(30) if rng.random() < odd else 0))
            with_session_number(
                command, owner, sequence, max(0, sequence - rng.randrange(-1, 60)) if rng.random() < 0.2 else 0
            )
        commands.append(command)
    return commands


def comparable(answers):
    return [repr(answer) if isinstance(answer, RequestError) else answer for answer in answers]


def random_key(rng):
    return b"%d" % rng.randrange(25)


def random_txn(rng, success):
    target, field = rng.choice(
        [("VERSION", "version"), ("CREATE", "create_revision"), ("MOD", "mod_revision"), ("LEASE", "lease")]
    )
    compare = {"key": random_key(rng), "target": target, "result": rng.randrange(4), field: rng.choice([0, 1, 5, 200])}
    return rpc.TxnRequest(compare=[compare], success=success, failure=[{"request_range": {"key": random_key(rng)}}])


def other_commands(rng):
    puts = [
        {"request_put": {"key": b"%d" % key, "lease": rng.choice([0, 0, 1, 2])}} for key in rng.sample(range(25), 3)
    ]
    return [delete(random_key(rng)), *(store_pb2.Command(txn=random_txn(rng, some)) for some in (puts[:1], puts))]


@pytest.mark.rotated
@pytest.mark.parametrize("seed", range(20))
def test_short_ways_change_no_response_and_no_hash(tmp_path, monkeypatch, seed):
    rng, sequences, applied_together = random.Random(seed), iter(range(1, 10_000)), 0
    setup = [store_pb2.Command(open_session={})] * 2 + [store_pb2.Command(lease_grant={"ID": 1, "TTL": 60})]
    with closing(open_machine(tmp_path / "a")) as short, closing(open_machine(tmp_path / "b")) as general:
        sessions = [answer.session for answer in apply(short, *setup)[:2]]
        apply(general, *setup)

        for index in range(2, 82):
            entry = batch(index, *random_batch(rng, sessions, sequences), *(() if index % 4 else other_commands(rng)))
            key = random_key(rng)
            read = random_txn(rng, [{"request_range": {"key": key, "revision": rng.choice([0, short.revision])}}])
            (applied,) = short.apply([entry], wanted=OWN_PROPOSER)
            with monkeypatch.context() as patch:
                without_short_ways(patch)
                (expected,) = general.apply([entry], wanted=OWN_PROPOSER)
                found = [general.range_bytes(rpc.RangeRequest(key=key)), b"".join(general.txn_slices(Txn(read)))]

            assert comparable(applied.answers) == comparable(expected.answers)
            assert rpc.RangeResponse.FromString(short.gets([key])[0]) == rpc.RangeResponse.FromString(found[0])
            assert rpc.TxnResponse.FromString(short.read_txn(Txn(read))) == rpc.TxnResponse.FromString(found[1])
            assert all(short.records.sessions.find(one) == general.records.sessions.find(one) for one in sessions)
            applied_together += isinstance(applied.answers, PutResponses)

        assert short.hash_kv() == general.hash_kv()
    assert 10 < applied_together < 60


def test_a_lone_compare_and_put_has_the_effect_of_a_planned_txn(tmp_path, monkeypatch):
    rng, succeeded = random.Random(0), 0
    setup = [store_pb2.Command(open_session={}), store_pb2.Command(lease_grant={"ID": 1, "TTL": 60})]
    with closing(open_machine(tmp_path / "a")) as short, closing(open_machine(tmp_path / "b")) as general:
        session = apply(short, *setup)[0].session
        apply(general, *setup)

        for _ in range(300):
            command = other_commands(rng)[1]
            if rng.random() < 0.2:
                with_session_number(command, session, rng.randrange(1, 30), 0)
            answers = apply(short, command)
            with monkeypatch.context() as patch:
                without_short_ways(patch)
                assert comparable(answers) == comparable(apply(general, command))
            succeeded += getattr(answers[0], "succeeded", False)

        assert short.hash_kv() == general.hash_kv()
    assert 50 < succeeded < 250
