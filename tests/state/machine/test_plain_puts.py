"""Plain puts that are applied together have the same results as puts that are applied one by one."""

from __future__ import annotations

import random
from contextlib import closing

import pytest

from raftkv.errors import RequestError
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.pb.varint import varint
from raftkv.state.machine.plain_puts import MANY_COMMANDS, PutResponses, plain_puts
from raftkv.state.mvcc.schema import KEY_BYTES_MAX
from tests.state.machine.support import apply, delete, open_machine, put, txn

MANY = MANY_COMMANDS


def read(data):
    return plain_puts(store_pb2.BatchRequest.FromString(data), data)


def encoded(*commands):
    return store_pb2.BatchRequest(commands=commands).SerializeToString()


def numbered(command, session, sequence, settled_below=0):
    command.session, command.sequence, command.settled_below = session, sequence, settled_below
    return command


@pytest.mark.parametrize("others", [0, MANY])
@pytest.mark.parametrize(
    "command",
    [
        delete(b"a"),
        txn(),
        store_pb2.Command(),
        put(b""),
        put(b"k" * (KEY_BYTES_MAX + 1)),
        put(b"a", prev_kv=True),
        put(b"a", ignore_value=True),
        put(b"a", ignore_lease=True),
        numbered(put(b"a"), 5, 1, settled_below=2),
    ],
)
def test_a_batch_with_another_command_has_no_plain_puts(command, others):
    assert read(encoded(*[put(b"k")] * others, command)) is None


def test_an_empty_batch_has_no_plain_puts():
    assert read(b"") is None


def test_fields_that_only_some_puts_have_stay_with_these_puts():
    puts = read(encoded(put(b"a", b""), numbered(put(b"b", b"2", lease=7), 5, 9), *[put(b"c", b"3")] * MANY))

    assert (puts.keys[:3], puts.values[:3], puts.leases[:3]) == ([b"a", b"b", b"c"], [b"", b"2", b"3"], [0, 7, 0])
    assert (puts.sessions[5].positions, puts.sessions[5].sequences) == ([1], [9])


def test_a_put_with_repeated_fields_does_not_hide_another_command():
    twice = put(b"a").SerializeToString() + put(b"b").SerializeToString()

    assert read(b"\x7a" + varint(len(twice)) + twice + encoded(delete(b"c"), *[put(b"k")] * MANY)) is None


def test_put_responses_behave_like_a_list_of_responses():
    responses = PutResponses(range(7, 10))
    expected = [rpc.PutResponse(header=rpc.ResponseHeader(revision=revision)) for revision in (7, 8, 9)]

    assert (responses, responses[1:], responses[-1]) == (expected, expected[1:], expected[-1])
    assert responses != expected[:2]
    assert responses != PutResponses(range(8, 11))


def random_batch(rng, sessions, sequences):
    """Return puts that are alike, as a client sends them, with a few exceptions."""
    session, lease, odd = rng.choice([0, *sessions]), rng.choice([0, 0, 1]), rng.choice([0, 0, 0.1])
    commands = []
    for _ in range(rng.choice([1, MANY, 2 * MANY, 5 * MANY])):
        value = b"" if rng.random() < odd else rng.randbytes(rng.choice([1, 200]))
        command = put(b"%d" % rng.randrange(20), value, lease=rng.choice([0, 1, 2]) if rng.random() < odd else lease)
        if owner := rng.choice([0, 99, *sessions]) if rng.random() < odd else session:
            sequence = max(0, next(sequences) - (rng.randrange(30) if rng.random() < odd else 0))
            numbered(command, owner, sequence, max(0, sequence - rng.randrange(-1, 60)) if rng.random() < 0.2 else 0)
        commands.append(command)
    return commands


def comparable(answers):
    return [repr(answer) if isinstance(answer, RequestError) else answer for answer in answers]


@pytest.mark.parametrize("seed", range(20))
def test_plain_puts_have_the_same_results_and_state_as_in_a_batch_with_other_commands(tmp_path, seed):
    rng, sequences, applied_together = random.Random(seed), iter(range(1, 10_000)), 0
    setup = [store_pb2.Command(open_session={})] * 2 + [store_pb2.Command(lease_grant={"ID": 1, "TTL": 60})]
    with closing(open_machine(tmp_path / "a")) as together, closing(open_machine(tmp_path / "b")) as singly:
        sessions = [answer.session for answer in apply(together, *setup)[:2]]
        apply(singly, *setup)

        for _ in range(60):
            commands = random_batch(rng, sessions, sequences)
            answers = apply(together, *commands)
            applied_together += isinstance(answers, PutResponses)

            assert comparable(answers) == comparable(apply(singly, *commands, delete(b"missing"))[:-1])
            assert all(together.records.sessions.find(one) == singly.records.sessions.find(one) for one in sessions)

        assert together.hash_kv() == singly.hash_kv()
    assert 10 < applied_together < 60
