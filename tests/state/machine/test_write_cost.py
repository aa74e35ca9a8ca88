"""Which writes are known to be cheap."""

import math
from contextlib import closing

import pytest

from raftkv.pb import rpc_pb2
from raftkv.pb.store_pb2 import Command
from raftkv.pb.txns import Txn
from raftkv.state.machine.write_cost import Estimator, reach_of
from tests.state.lease.support import grant, revoke
from tests.state.machine.support import apply, delete, open_machine, put

LIMIT = 300
MANY, FEW = {"key": b"many/", "range_end": b"many0"}, {"key": b"many/000", "range_end": b"many/005"}
LARGE, AROUND_LARGE = {"key": b"large"}, {"key": b"l", "range_end": b"m"}


@pytest.fixture
def machine(tmp_path):
    with closing(open_machine(tmp_path)) as machine:
        apply(machine, put(b"shrunk", bytes(200_000)), put(b"shrunk"), put(b"large", bytes(200_000)))
        apply(machine, grant(7), grant(8), *(put(b"many/%03d" % one, lease=7) for one in range(400)))
        yield machine


def cost(machine, command):
    kind = command.WhichOneof("operation")
    reach = reach_of(command, kind, Txn(command.txn) if kind == "txn" else None)
    return 0 if reach is None else machine.inspect(lambda store: Estimator().cost(store, reach, LIMIT))


def comparing(keys, target="MOD", times=1):
    return Command(txn={"compare": [{**keys, "target": target}] * times})


def reading(keys, **options):
    return Command(txn={"failure": [{"request_txn": {"success": [{"request_range": {**keys, **options}}]}}]})


CHEAP = {
    "put": put(b"large"),
    "short comparison": comparing(FEW, "VALUE"),
    "revision of a large value": comparing(LARGE, times=128),
    "keys around a large value": reading(AROUND_LARGE, keys_only=True),
    "short deletion": Command(delete_range=FEW),
    "small value": reading({"key": b"shrunk"}),
    "empty lease": revoke(8),
}
COSTLY = {
    "long comparison": comparing(MANY),
    "many short comparisons": comparing(FEW, times=128),
    "large value": comparing(LARGE, "VALUE"),
    "range with a large value": reading(AROUND_LARGE),
    "sorted by value": reading(AROUND_LARGE, keys_only=True, sort_target="VALUE"),
    "old large value": reading({"key": b"shrunk"}, revision=2),
    "first count": reading(MANY, count_only=True),
    "long deletion": Command(delete_range=MANY),
    "previous value": Command(delete_range={**LARGE, "prev_kv": True}),
    "kept value": Command(put={**LARGE, "ignore_value": True}),
    "increment": Command(increment=LARGE),
    "revocation": revoke(7),
    "release": Command(lock={"prefix": b"lock/", "lease": 7, "leaves": True}),
}


@pytest.mark.parametrize("case", [*CHEAP, *COSTLY])
def test_a_write_is_costly_if_it_reads_many_keys_or_bytes(machine, case):
    assert (cost(machine, (CHEAP | COSTLY)[case]) == math.inf) == (case in COSTLY)


@pytest.mark.parametrize(
    "options", [{"count_only": True}, {"limit": 1}, {"limit": 1, "sort_target": "CREATE", "sort_order": "ASCEND"}]
)
def test_a_long_range_with_a_short_response_is_cheap_once_it_is_cached(machine, options):
    apply(machine, Command(txn={"success": [{"request_range": {**MANY, **options}}]}))

    assert cost(machine, reading(MANY, **options)) < 20
    assert cost(machine, reading(MANY, limit=1, sort_target="MOD", sort_order="ASCEND")) == math.inf


def test_deleted_keys_are_costly_until_a_scan_has_found_them(machine):
    for number in range(400):
        apply(machine, delete(b"many/%03d" % number))
    assert cost(machine, comparing(MANY)) == math.inf

    machine.range(rpc_pb2.RangeRequest(**MANY))

    assert cost(machine, comparing(MANY)) < 20
