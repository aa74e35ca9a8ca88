"""The door to the log."""

import ast
from pathlib import Path

import pytest

import raftkv
from raftkv.command_table import COMMANDS
from raftkv.errors import KEY_NOT_PROVIDED, InvalidArgument
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.txns import Txn
from raftkv.pb.varint import varint
from raftkv.server.calls import door
from raftkv.state.machine.plain_puts import plain_puts
from raftkv.state.mvcc.validate import NESTED_TOO_DEEPLY, TXN_NESTING_MAX

PUT = store_pb2.Command(put=rpc_pb2.PutRequest(key=b"k", value=b"v"))
FOR_MEMBERS = [
    store_pb2.Command(raise_version=99),
    store_pb2.Command(sign_in=store_pb2.SignIn(user="root")),
    store_pb2.Command(tokens_used=store_pb2.TokensUsed()),
    store_pb2.Command(publish=rpc_pb2.Member(ID=1)),
    store_pb2.Command(clock_advance=store_pb2.ClockAdvance(now_ms=1)),
    store_pb2.Command(alarm=store_pb2.AlarmChange(by_itself=True)),
]


def field(number, content):
    return varint(number << 3 | 2) + varint(len(content)) + content


def batch(*commands):
    return b"".join(field(15, one if isinstance(one, bytes) else one.SerializeToString()) for one in commands)


def nested_put(depth, unknown_levels):
    """A command whose innermost put has an unknown group."""
    txn = field(2, field(2, field(1, b"k") + b"\x7b" * unknown_levels + b"\x7c" * unknown_levels))
    for _ in range(depth):
        txn = field(2, field(4, txn))
    return field(3, txn)


def test_commands_enter_the_log_in_their_usual_encoding_without_other_fields():
    twice = field(1, field(1, b"other") + field(1, b"k")) + field(1, field(2, b"v")) + field(99, b"unknown")
    callers = store_pb2.CommandBatch(origin=1, callers=[{"is_node": True, "commands": 1}]).SerializeToString()

    assert door.check(door.parse(callers + batch(twice))) == (batch(PUT), 1, {})


@pytest.mark.parametrize("depth", [0, 30, 31, TXN_NESTING_MAX])
def test_unknown_fields_are_removed_at_every_depth(depth):
    assert door.check(door.parse(batch(nested_put(depth, 20)))).data == batch(nested_put(depth, 0))


@pytest.mark.parametrize("depth", [0, 1, 31])
def test_the_txn_of_a_call_enters_the_log_like_one_in_a_batch(depth):
    request = store_pb2.Command.FromString(nested_put(depth, 20)).txn

    assert door.check_txn(Txn(request), 128).data == batch(nested_put(depth, 0))
    with pytest.raises(InvalidArgument, match=KEY_NOT_PROVIDED):
        door.check_txn(Txn(rpc_pb2.TxnRequest(success=[{"request_put": {}}])), 128)


def test_joined_commands_keep_the_positions_of_their_reaches():
    increment = store_pb2.Command(increment={"key": b"n"})
    parts = [batch(PUT, increment), batch(PUT), batch(increment)]

    assert door.joined([door.check(door.parse(one)) for one in parts]) == door.check(door.parse(b"".join(parts)))


def test_a_txn_is_refused_if_only_its_log_entry_would_be_too_deep():
    command = nested_put(31, 35)
    assert rpc_pb2.TxnRequest.FromString(command[3:]).success

    with pytest.raises(InvalidArgument, match=NESTED_TOO_DEEPLY):
        door.parse(batch(command))


@pytest.mark.parametrize("others", [0, 20])
def test_an_invalid_command_is_refused_although_no_service_has_noticed(others):
    with pytest.raises(InvalidArgument, match=KEY_NOT_PROVIDED):
        door.check(door.parse(batch(*[PUT] * others, store_pb2.Command(put=rpc_pb2.PutRequest(value=b"v")))))


@pytest.mark.parametrize("kind", [None, *sorted(set(COMMANDS) - door.WRITES)])
def test_a_command_that_begins_as_a_put_counts_as_the_kind_with_which_it_ends(kind):
    last = store_pb2.Command(**{kind: 99 if kind == "raise_version" else {}} if kind else {})
    hidden = PUT.SerializeToString() + last.SerializeToString() if kind else b""
    parsed = door.parse(batch(*[PUT] * 8, hidden))

    assert door.check_if_plain(parsed) is None
    with pytest.raises(InvalidArgument, match=f"kind {kind}"):
        door.check(parsed)


def test_a_batch_of_the_usual_size_is_not_taken_for_one_in_the_usual_encoding():
    """Each enum of -1 has five bytes instead of ten, which makes room for the put."""
    short = field(1, b"\x08\xff\xff\xff\xff\x0f\x10\xff\xff\xff\xff\x0f")
    data = batch(*[PUT] * 8, field(1, field(1, b"abc") + field(2, b"v")) + field(3, short))
    parsed = store_pb2.BatchRequest.FromString(data)
    assert parsed.ByteSize() == len(data)

    assert plain_puts(parsed, data) is None


@pytest.mark.parametrize("command", FOR_MEMBERS, ids=lambda one: one.WhichOneof("operation"))
def test_a_service_can_write_the_commands_of_members_only_in_the_name_of_its_member(command):
    assert door.check(door.parse(batch(command)), COMMANDS, is_node=True).data == batch(command)
    with pytest.raises(InvalidArgument, match="cannot write"):
        door.check(door.parse(batch(command)), COMMANDS)


def test_only_the_door_submits_commands_of_clients():
    bypasses = []
    for path in (Path(raftkv.__file__).parent / "server").rglob("*.py"):
        calls = (one for one in ast.walk(ast.parse(path.read_text())) if isinstance(one, ast.Call))
        for text in map(ast.unparse, calls) if path.name != "door.py" else ():
            callee = text.partition("(")[0]
            is_submission = callee.endswith(("node.submit", "node.submit_then")) and "caller=THE_NODE" not in text
            if is_submission or callee.endswith("Checked"):
                bypasses.append((path.name, text))

    assert bypasses == []
