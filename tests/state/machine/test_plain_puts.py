"""Which batches consist of plain puts. `test_short_ways` checks how they are applied.

A *plain* put has a key, a value and possibly a lease, but no options. docs/glossary.md explains *session*.
"""

from __future__ import annotations

import pytest

from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.pb.varint import varint
from raftkv.state.machine.plain_puts import MANY_COMMANDS, PutResponses, plain_puts
from raftkv.state.mvcc.schema import KEY_BYTES_MAX
from tests.state.machine.support import delete, put, txn

MANY = MANY_COMMANDS


def read(data):
    return plain_puts(store_pb2.BatchRequest.FromString(data), data)


def encoded(*commands):
    return store_pb2.BatchRequest(commands=commands).SerializeToString()


def with_session_number(command, session, sequence, settled_below=0):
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
        with_session_number(put(b"a"), 5, 1, settled_below=2),
    ],
)
def test_a_batch_with_another_command_has_no_plain_puts(command, others):
    assert read(encoded(*[put(b"k")] * others, command)) is None


def test_an_empty_batch_has_no_plain_puts():
    assert read(b"") is None


def test_fields_that_only_some_puts_have_stay_with_these_puts():
    puts = read(encoded(put(b"a", b""), with_session_number(put(b"b", b"2", lease=7), 5, 9), *[put(b"c", b"3")] * MANY))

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
