"""Long commands are applied in steps. Single keys can be read between two steps.

`wanted` names the proposer whose batches get responses. docs/glossary.md explains *session*. `batch` builds a log
entry from commands, and `apply` applies commands as the next one.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.errors import ANSWER_NOT_KEPT, Outcome, ResourceExhausted
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from raftkv.state.machine import Answer, StateMachine
from raftkv.state.mvcc import work_limit
from raftkv.state.mvcc.responses import LargeResponse
from raftkv.version import EQUAL_WORK
from tests.state.machine.support import OWN_PROPOSER, apply, batch, open_machine, put, txn

KEYS = 3_000
LARGE = [b"large/%d" % number for number in range(5)]
VALUE = b"x" * 1_400_000


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[StateMachine]:
    """3,000 small keys, and five with large values."""
    opened = open_machine(tmp_path, map_bytes=1 << 28)
    apply(opened, store_pb2.Command(raise_version=EQUAL_WORK))
    apply(opened, *(put(b"small/%04d" % number) for number in range(KEYS)))
    for key in LARGE:
        apply(opened, put(key, VALUE))
    yield opened
    opened.close()


def op(**request: object) -> rpc.RequestOp:
    return rpc.RequestOp(**request)


def get_op(key: bytes, **options: object) -> rpc.RequestOp:
    return op(request_range=rpc.RangeRequest(key=key, **options))


def delete_op(key: bytes, range_end: bytes, *, prev_kv: bool = False) -> rpc.RequestOp:
    return op(request_delete_range=rpc.DeleteRangeRequest(key=key, range_end=range_end, prev_kv=prev_kv))


CHANGE = op(request_put=rpc.PutRequest(key=LARGE[0], value=b"changed"))
COMPARE = rpc.Compare(key=b"small", range_end=b"t", target=rpc.Compare.VERSION, version=1)
COMPARE_VALUES = rpc.Compare(key=b"large", range_end=b"m", target=rpc.Compare.VALUE, value=VALUE)
COMMANDS = {
    "large values after a put": txn(CHANGE, *map(get_op, LARGE)),
    "many keys after a put": txn(CHANGE, get_op(b"small", range_end=b"t", count_only=True)),
    "large values in a nested txn": txn(
        CHANGE, op(request_txn=rpc.TxnRequest(success=[get_op(b"large", range_end=b"m")]))
    ),
    "large values that are deleted": store_pb2.Command(
        delete_range=rpc.DeleteRangeRequest(key=b"large", range_end=b"m", prev_kv=True)
    ),
    "large values that are deleted in a txn": txn(delete_op(b"large", b"m", prev_kv=True)),
    "deletions of many keys": txn(
        delete_op(LARGE[0], b"m"), *(delete_op(b"small/%d" % number, b"small/%d" % (number + 1)) for number in range(3))
    ),
    "large values that are kept": txn(
        *(op(request_put=rpc.PutRequest(key=key, ignore_value=True, lease=0)) for key in LARGE)
    ),
    "a comparison of many keys": store_pb2.Command(txn=rpc.TxnRequest(compare=[COMPARE], success=[CHANGE])),
    "a comparison of large values": store_pb2.Command(txn=rpc.TxnRequest(compare=[COMPARE_VALUES], success=[CHANGE])),
}


def in_steps(machine: StateMachine, command: store_pb2.Command) -> tuple[Answer, list[bytes]]:
    """Apply a command. Returns its response, and what a read of a changed key returned between two steps."""
    steps = machine.apply_in_steps([batch(machine.applied_index + 1, command)], wanted=OWN_PROPOSER)
    seen: list[bytes] = []
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value[0].answers[0], seen
        (answer,) = machine.gets([LARGE[0]])
        assert isinstance(answer, bytes)
        seen.append(answer)


@pytest.mark.long
@pytest.mark.parametrize("command", COMMANDS.values(), ids=list(COMMANDS))
def test_reads_between_the_steps_of_a_command_do_not_see_its_changes(
    machine: StateMachine, command: store_pb2.Command
) -> None:
    (before,) = machine.gets([LARGE[0]])

    _, seen = in_steps(machine, command)

    assert len(seen) >= 3
    assert set(seen) == {before}
    assert machine.gets([LARGE[0]]) != [before]


def test_a_write_returns_large_values_in_pieces(machine: StateMachine) -> None:
    answer, _ = in_steps(machine, COMMANDS["large values after a put"])

    assert isinstance(answer, LargeResponse)
    assert max(map(len, answer.parts)) < len(VALUE) + 1_000
    response = rpc.TxnResponse.FromString(b"".join(answer.parts))
    assert response.header.revision == machine.revision
    values = [one.response_range.kvs[0].value for one in response.responses[1:]]
    assert values == [b"changed", *[VALUE] * 4]


def test_a_repeated_write_with_a_large_response_is_not_applied_again(machine: StateMachine) -> None:
    (opened,) = apply(machine, store_pb2.Command(open_session=store_pb2.OpenSessionRequest()))
    write = store_pb2.Command(txn=COMMANDS["large values after a put"].txn, session=opened.session, sequence=1)
    first, _ = in_steps(machine, write)
    revision = machine.revision

    again, _ = in_steps(machine, write)

    assert isinstance(first, LargeResponse)
    assert isinstance(again, ResourceExhausted)
    assert (again.message, again.outcome, machine.revision) == (ANSWER_NOT_KEPT, Outcome.UNKNOWN, revision)


def test_a_large_response_does_not_cost_other_callers_theirs(
    machine: StateMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(work_limit, "BYTES_MAX", 1_000_000)
    lock = txn(op(request_put=rpc.PutRequest(key=b"lock")), get_op(b"lock"))

    too_large, taken = apply(machine, COMMANDS["large values that are deleted"], lock)

    assert isinstance(too_large, ResourceExhausted)
    assert isinstance(taken, rpc.TxnResponse)
    assert taken.responses[1].response_range.kvs[0].key == b"lock"


@pytest.mark.parametrize("end", [b"small/0005", b"t"])
def test_a_short_range_between_the_steps_of_a_command_does_not_see_its_changes(machine, end):
    listing = rpc.RangeRequest(key=b"small/", range_end=b"small/0010")
    before = machine.gets([listing])
    command = txn(op(request_put={"key": b"small/"}), delete_op(b"small/0002", end), *map(get_op, LARGE))

    steps = machine.apply_in_steps([batch(machine.applied_index + 1, command)], wanted=OWN_PROPOSER)
    seen = [machine.gets([listing]) for _ in steps]

    assert rpc.RangeResponse.FromString(before[0]).count == 10
    assert seen == [before] * max(3, len(seen))
    assert machine.gets([listing]) != before
