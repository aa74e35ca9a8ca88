"""Increments, and txns that grant or revoke a lease."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from raftkv.errors import InvalidArgument, NotFound
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import rpc_pb2
from raftkv.pb.store_pb2 import Command, IncrementRequest, IncrementResponse, LeaseTxnRequest
from raftkv.state.machine import StateMachine
from raftkv.state.machine.replay import replay_entries
from tests.state.machine.support import apply, batch, open_machine, put
from tests.state.machine.test_sessions import numbered, opened

FRAMED = {"head_min": b"3 ", "head_max": b"7 ", "tail": b"."}


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[StateMachine]:
    with closing(open_machine(tmp_path)) as machine:
        yield machine


def increment(**fields: Any) -> Command:
    return Command(increment=IncrementRequest(**{"key": b"n", "by": 1, **fields}))


def stored(machine: StateMachine) -> list[bytes]:
    (found,) = apply(machine, Command(range=rpc_pb2.RangeRequest(key=b"n")))
    return [item.value for item in found.kvs]


@pytest.mark.parametrize(
    ("before", "fields", "result", "after"),
    [
        (b"-1", {}, "ADDED", b"0"),
        (b"%d" % (2**63 - 1), {}, "ADDED", b"%d" % 2**63),
        (b"1", {"by": -1, "least": 0, "most": 0}, "ADDED", b"0"),
        (b"5 9.", FRAMED, "ADDED", b"5 10."),
        (b"0", {"by": -1, "least": 0}, "OUT_OF_BOUNDS", None),
        (b"0", {"most": 0}, "OUT_OF_BOUNDS", None),
        (b"0", {"key": b"other"}, "MISSING", None),
        *((value, FRAMED, "OTHER_VALUE", None) for value in (b"2 9.", b"8 9.", b"5 99", b"5 .", b"5")),
        *((value, {}, "OTHER_VALUE", None) for value in (b"", b"1\n", b"1.0", b"9" * 21, b"9" * 500)),
    ],
)
def test_an_increment_changes_only_a_number_of_the_requested_form(
    machine: StateMachine, before: bytes, fields: dict[str, Any], result: str, after: bytes | None
) -> None:
    written, answer = apply(machine, put(b"n", before), increment(**fields))

    assert (IncrementResponse.Result.Name(answer.result), stored(machine)) == (result, [after or before])
    assert machine.revision == written.header.revision + (after is not None)


def test_a_repeated_increment_gets_its_first_response(machine: StateMachine) -> None:
    command = numbered(increment(creates=True), opened(machine), 1)

    first, _, again = apply(machine, command, increment(), command)

    assert (first.value, again, stored(machine)) == (b"1", first, [b"2"])


def test_a_replay_can_end_between_two_increments_of_an_entry(machine: StateMachine) -> None:
    entry = batch(machine.applied_index + 1, *[increment(creates=True)] * 5, origin=0)

    replay_entries(machine, [entry], last_revision=machine.revision + 3)

    machine.stop_at(0)
    assert stored(machine) == [b"3"]


def test_a_repeated_lease_txn_is_recognized_at_a_member_with_another_minimum_ttl(machine: StateMachine) -> None:
    session, enter = opened(machine), requests.enter(b"lock/", 7, b"")
    copies = [
        numbered(Command(lease_txn=LeaseTxnRequest(txn=enter, lease=7, grant_ttl=ttl)), session, 1) for ttl in (2, 5)
    ]

    first, again = apply(machine, *copies)

    assert (first.txn.succeeded, first.ttl, again) == (True, 2, first)


def test_a_refused_txn_leaves_no_new_lease(machine: StateMachine) -> None:
    txn = rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"missing", "ignore_value": True}}])

    answers = apply(
        machine, Command(lease_txn=LeaseTxnRequest(txn=txn, lease=7, grant_ttl=5)), increment(creates=True, lease=7)
    )

    assert [type(answer) for answer in answers] == [InvalidArgument, NotFound]
