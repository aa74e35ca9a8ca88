"""The validation of commands before the log.

The *reserve* is the space that a full store keeps for locks and jobs. A *plain* put has no options.
"""

import ast
from pathlib import Path

import pytest

import raftkv
from raftkv.errors import KEY_NOT_PROVIDED, REQUEST_TOO_LARGE, InvalidArgument
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.txns import Txn
from raftkv.pb.varint import varint
from raftkv.server.calls import validation
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.state.auth import ANONYMOUS, THE_NODE
from raftkv.state.command_table import COMMANDS
from raftkv.state.machine.plain_puts import plain_puts
from raftkv.state.mvcc.validate import NESTED_TOO_DEEPLY, TXN_NESTING_MAX

PUT = store_pb2.Command(put=rpc_pb2.PutRequest(key=b"k", value=b"v"))
FOR_MEMBERS = [
    store_pb2.Command(raise_version=99),
    store_pb2.Command(sign_in=store_pb2.SignIn(user="root")),
    store_pb2.Command(sign_out=store_pb2.SignOut()),
    store_pb2.Command(tokens_used=store_pb2.TokensUsed()),
    store_pb2.Command(publish=rpc_pb2.Member(ID=1)),
    store_pb2.Command(clock_advance=store_pb2.ClockAdvance(now_ms=1)),
    store_pb2.Command(alarm=store_pb2.AlarmChange(by_itself=True)),
]


def field(number, content):
    return varint(number << 3 | 2) + varint(len(content)) + content


def batch(*commands):
    return b"".join(field(15, one if isinstance(one, bytes) else one.SerializeToString()) for one in commands)


def checked(data, limits=validation.NO_LIMITS):
    return validation.joined([validation.check_command(one, limits) for one in validation.parse(data).commands])


def checked_call(data, limits=validation.NO_LIMITS):
    """Like `checked`, as if the one command had arrived as the request of a call."""
    (command,) = validation.parse(data).commands
    kind = command.WhichOneof("operation")
    return validation.check(Txn(command.txn) if kind == "txn" else getattr(command, kind), limits)


both_routes = pytest.mark.parametrize("check", [checked, checked_call])


def nested_put(depth, unknown_levels):
    """A command whose innermost put has an unknown group."""
    txn = field(2, field(2, field(1, b"k") + b"\x7b" * unknown_levels + b"\x7c" * unknown_levels))
    for _ in range(depth):
        txn = field(2, field(4, txn))
    return field(3, txn)


@both_routes
def test_commands_enter_the_log_in_their_usual_encoding_without_other_fields(check):
    twice = field(1, field(1, b"other") + field(1, b"k")) + field(1, field(2, b"v")) + field(99, b"unknown")
    callers = store_pb2.CommandBatch(origin=1, callers=[{"is_node": True, "commands": 1}]).SerializeToString()

    assert check(callers + batch(twice))[:3] == (batch(PUT), 1, None)


@pytest.mark.parametrize("depth", [0, 30, 31, TXN_NESTING_MAX])
@both_routes
def test_unknown_fields_are_removed_at_every_depth(depth, check):
    assert check(batch(nested_put(depth, 20))).data == batch(nested_put(depth, 0))


@both_routes
@pytest.mark.parametrize("fields", [{"put": {}}, {"delete_range": {}}, {"txn": {"success": [{"request_put": {}}]}}])
def test_an_invalid_command_is_refused_before_its_size_counts(check, fields):
    with pytest.raises(InvalidArgument, match=KEY_NOT_PROVIDED):
        check(batch(store_pb2.Command(**fields)), WriteChecks(request_bytes_max=1, txn_ops_max=1))


@both_routes
def test_the_size_limit_counts_the_command_without_the_bytes_around_it(check):
    assert check(batch(PUT), WriteChecks(request_bytes_max=PUT.ByteSize(), txn_ops_max=1)).data == batch(PUT)
    with pytest.raises(InvalidArgument, match=REQUEST_TOO_LARGE):
        check(batch(PUT), WriteChecks(request_bytes_max=PUT.ByteSize() - 1, txn_ops_max=1))


@both_routes
@pytest.mark.parametrize("uses_reserve", [False, True])
def test_only_the_admission_learns_that_a_txn_uses_the_reserve(check, uses_reserve):
    success = [{"request_put": PUT.put}]

    write = check(batch(store_pb2.Command(txn={"success": success, "usesReserve": uses_reserve})))

    assert (write.uses_reserve, write.data) == (uses_reserve, batch(store_pb2.Command(txn={"success": success})))


def test_an_unparsed_put_passes_only_in_its_usual_encoding():
    usual = PUT.put.SerializeToString()
    changed = [usual[:at] + bytes([byte]) + usual[at + 1 :] for at in range(len(usual) + 1) for byte in range(256)]
    others = [field(1, b"k") + field(2, b""), field(1, b"") + field(2, b"v"), usual + field(1, b""), usual[:-1]]

    passed = {raw: put.data for raw in changed + others if (put := validation.check_if_plain_put(raw))}

    assert len(passed) == 511  # Any byte as the key, or as the value.
    assert passed == {
        raw: validation.check(rpc_pb2.PutRequest.FromString(raw), validation.NO_LIMITS).data for raw in passed
    }


def test_joined_commands_keep_the_positions_of_their_reaches():
    increment = store_pb2.Command(increment={"key": b"n"})
    parts = [batch(PUT, increment), batch(PUT), batch(increment)]

    assert validation.joined([checked(one) for one in parts])[:4] == (b"".join(parts), 4, {1: b"n", 3: b"n"}, 4)


def test_a_txn_is_refused_if_only_its_log_entry_would_be_too_deep():
    command = nested_put(31, 35)
    assert rpc_pb2.TxnRequest.FromString(command[3:]).success

    with pytest.raises(InvalidArgument, match=NESTED_TOO_DEEPLY):
        validation.parse(batch(command))


@pytest.mark.parametrize("others", [0, 20])
def test_a_batch_with_an_invalid_put_is_not_plain(others):
    invalid = store_pb2.Command(put=rpc_pb2.PutRequest(value=b"v"))

    assert validation.check_if_plain(validation.parse(batch(*[PUT] * others, invalid))) is None
    assert validation.check_if_plain(validation.parse(batch(*[PUT] * others, PUT))).command_count == others + 1


@pytest.mark.parametrize("kind", [None, *sorted(set(COMMANDS) - validation.WRITES)])
def test_a_command_that_begins_as_a_put_counts_as_the_kind_with_which_it_ends(kind):
    last = store_pb2.Command(**{kind: 99 if kind in ("raise_version", "compact_past") else {}} if kind else {})
    hidden = PUT.SerializeToString() + last.SerializeToString() if kind else b""
    parsed = validation.parse(batch(*[PUT] * 8, hidden))

    assert validation.check_if_plain(parsed) is None
    with pytest.raises(InvalidArgument, match=f"kind {kind}"):
        validation.check_command(parsed.commands[-1], validation.NO_LIMITS)


def test_a_batch_of_the_usual_size_is_not_taken_for_one_in_the_usual_encoding():
    """Each enum of -1 has five bytes instead of ten, which makes room for the put."""
    short = field(1, b"\x08\xff\xff\xff\xff\x0f\x10\xff\xff\xff\xff\x0f")
    data = batch(*[PUT] * 8, field(1, field(1, b"abc") + field(2, b"v")) + field(3, short))
    parsed = store_pb2.BatchRequest.FromString(data)
    assert parsed.ByteSize() == len(data)

    assert plain_puts(parsed, data) is None


@pytest.mark.parametrize("command", FOR_MEMBERS, ids=lambda one: one.WhichOneof("operation"))
def test_a_service_can_write_the_commands_of_members_only_in_the_name_of_its_member(command):
    assert validation.check_built(command, THE_NODE).data == batch(command)
    with pytest.raises(InvalidArgument, match="cannot write"):
        validation.check_built(command, ANONYMOUS)


def test_only_the_validation_module_submits_commands_of_clients():
    bypasses = []
    for path in (Path(raftkv.__file__).parent / "server").rglob("*.py"):
        calls = (one for one in ast.walk(ast.parse(path.read_text())) if isinstance(one, ast.Call))
        for text in map(ast.unparse, calls) if path.name != "validation.py" else ():
            callee = text.partition("(")[0]
            is_submission = callee.endswith(("node.submit", "node.submit_then")) and "caller=THE_NODE" not in text
            if is_submission or callee.endswith("ValidatedWrite"):
                bypasses.append((path.name, text))

    assert bypasses == []
