"""Which writes are known to be cheap.

The cost is estimated from what a write might read. The *shape* of a txn is where it would end now; see
`raftkv.node.requests.measured_costs`. `wanted` names the proposer whose batches get responses.
`raftkv.state.machine.write_cost` defines *read set*. `batch` builds a log entry from commands, and `apply` applies
commands as the next one.
"""

import math
import random
from contextlib import closing, suppress
from functools import partial

import pytest

from raftkv.errors import RequestError
from raftkv.pb import rpc_pb2
from raftkv.pb.store_pb2 import Command
from raftkv.pb.txns import Txn
from raftkv.state.machine.write_cost import Estimator, read_set_of
from raftkv.state.mvcc.validate import check_command
from raftkv.version import LONG_KEYS
from tests.small_limits import SIZES, small_limits
from tests.state.lease.support import grant, revoke
from tests.state.machine.support import OWN_PROPOSER, apply, batch, delete, open_machine, put
from tests.state.machine.test_small_work import raise_version
from tests.versions.programs.random_log import Requests

pytestmark = [pytest.mark.long, pytest.mark.each_python]

LIMIT = 300
MANY, FEW = {"key": b"many/", "range_end": b"many0"}, {"key": b"many/000", "range_end": b"many/005"}
LARGE, AROUND_LARGE = {"key": b"large"}, {"key": b"l", "range_end": b"m"}


@pytest.fixture
def machine(tmp_path):
    with closing(open_machine(tmp_path)) as machine:
        apply(machine, put(b"shrunk", bytes(200_000)), put(b"shrunk"), put(b"large", bytes(200_000)), put(b"k"))
        apply(machine, grant(7), grant(8), *(put(b"many/%03d" % one, lease=7) for one in range(400)))
        yield machine


def cost(machine, command):
    kind = command.WhichOneof("operation")
    read_set = read_set_of(kind, Txn(command.txn) if kind == "txn" else getattr(command, kind))
    if read_set is None:
        return 0
    return machine.inspect(lambda store: Estimator().cost(store, read_set, LIMIT))


def comparing(keys, target="MOD", times=1):
    return Command(txn={"compare": [{**keys, "target": target}] * times})


def reading(keys, **options):
    return Command(txn={"failure": [{"request_txn": {"success": [{"request_range": {**keys, **options}}]}}]})


CHEAP = {
    "put": put(b"large"),
    "short comparison": comparing(FEW, "VALUE"),
    "revision of a large value": comparing(LARGE, times=128),
    "keys around a large value": reading(AROUND_LARGE, keys_only=True),
    "a large value after the limit": reading({"key": b"k", "range_end": b"m"}, limit=1),
    "short deletion": Command(delete_range=FEW),
    "small value": reading({"key": b"shrunk"}),
    "empty lease": revoke(8),
}
COSTLY = {
    "long comparison": comparing(MANY),
    "many short comparisons": comparing(FEW, times=128),
    "large value": comparing(LARGE, "VALUE"),
    "range with a large value": reading(AROUND_LARGE),
    "a large value within the limit": reading({"key": b"k", "range_end": b"m"}, limit=2),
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


def shape(machine, **txn):
    return machine.inspect(lambda store: Estimator().shape(store, Txn(rpc_pb2.TxnRequest(**txn)), LIMIT))


DELETION = [{"request_delete_range": MANY}]
HOLDS, FAILS = {"key": b"missing", "target": "VERSION"}, {"key": b"k", "target": "VERSION"}
ALL_HOLD = {**MANY, "target": "MOD", "result": "GREATER"}


@pytest.mark.parametrize(
    ("compares", "succeeds"),
    [
        ([HOLDS], True),
        ([FAILS], False),
        ([{"key": b"shrunk", "target": "VALUE", "result": "NOT_EQUAL", "value": b"other"}], True),
        ([{**LARGE, "target": "VALUE", "result": "NOT_EQUAL"}], None),
        ([{**FEW, "target": "MOD", "result": "GREATER"}], True),
        ([{"key": b"none/", "range_end": b"none0", "target": "VERSION"}], True),
        ([{"key": b"none/", "range_end": b"none0", "target": "VALUE"}], False),
        ([{**MANY, "target": "VERSION"}], False),
        ([{**MANY, "target": "MOD", "result": "LESS", "mod_revision": 50}], False),
        ([{**MANY, "target": "MOD", "result": "LESS", "mod_revision": 390}], None),
        ([FAILS, ALL_HOLD], False),
        ([ALL_HOLD, FAILS], None),
        ([HOLDS, ALL_HOLD], None),
        ([{"key": b"k" * 600, "target": "VERSION"}], None),
    ],
)
@pytest.mark.parametrize("is_nested", [False, True])
def test_a_txn_has_a_shape_if_it_would_soon_end_without_its_costly_branch(machine, compares, succeeds, is_nested):
    for costly_branch, is_avoided in (("failure", succeeds is True), ("success", succeeds is False)):
        txn = {"compare": compares, costly_branch: DELETION}

        found = shape(machine, success=[{"request_txn": txn}]) if is_nested else shape(machine, **txn)

        assert (found is not None) == is_avoided


def test_the_name_of_a_shape_depends_on_its_branches_but_not_on_its_keys(machine):
    def name(guard):
        return shape(machine, success=[{"request_txn": {"compare": [guard], "failure": [{"request_range": FEW}]}}]).name

    assert name(HOLDS) == name({**HOLDS, "key": b"other"}) != name(FAILS)


@pytest.mark.parametrize(
    ("change", "has_shape"),
    [
        ({}, True),
        ({"limit": 200}, False),
        ({"limit": 0}, False),
        ({"key": b"a"}, False),
        ({"range_end": b"z"}, False),
        ({"revision": 400}, False),
        ({"revision": 10_000}, False),
        ({"min_mod_revision": 1}, False),
        ({"sort_order": "DESCEND"}, False),
    ],
)
def test_a_page_has_a_shape_only_if_it_is_short_and_its_range_was_counted(machine, change, has_shape):
    page = {**MANY, "key": b"many/017", "limit": 20}
    assert shape(machine, success=[{"request_range": page}]) is None
    apply(machine, Command(txn={"success": [{"request_range": {**MANY, "limit": 20}}]}))

    assert (shape(machine, success=[{"request_range": page | change}]) is not None) == has_shape


def draw_commands(requests, count):
    kinds = ["put", "put", "txn", "txn", "txn", "delete_range", "increment", "lease_revoke", "lease_grant"]
    valid = []
    while len(valid) < count:
        kind = requests.rng.choice([*kinds * 5, "compaction"])
        command = Command(**{kind: getattr(requests, kind)()})
        with suppress(RequestError):
            if kind not in ("lease_revoke", "lease_grant", "compaction"):
                check_command(command, 128)
            valid.append(command)
    return valid


@pytest.mark.parametrize("seed", range(4))
def test_estimates_between_steps_and_during_commits_change_no_result(tmp_path, seed):
    with (
        small_limits(SIZES),
        closing(open_machine(tmp_path / "looks")) as looking,
        closing(open_machine(tmp_path / "plain")) as plain,
    ):
        requests, costs, commits_count = Requests(plain, random.Random(seed)), set(), 0
        for one in (looking, plain):
            raise_version(one)
            apply(one, grant(1), grant(2))

        def look():
            for command in draw_commands(requests, 2):
                costs.add(cost(looking, command))
                looking.inspect(partial(Estimator().shape, read_set=Txn(command.txn), limit=LIMIT))

        for number in range(80):
            entry = batch(plain.applied_index + 1, *draw_commands(requests, 4))
            for _ in looking.apply_in_steps([entry], wanted=OWN_PROPOSER):
                look()
            plain.apply([entry], wanted=OWN_PROPOSER)
            if number % 2 == 0:
                looking.begin_commit()
            if looking.committing_index is not None:
                commits_count += 1
                looking.lend()
                look()
                looking.write_commit()
                look()
                looking.take_back()
                looking.end_commit()

        assert looking.hash_kv() == plain.hash_kv()
        assert len(costs) > 10
        assert commits_count > 10


@pytest.mark.parametrize(("key_bytes", "is_cheap"), [(600, True), (100_000, False)])
def test_a_long_look_counts_long_keys_by_their_size(machine, key_bytes, is_cheap):
    apply(machine, Command(raise_version=LONG_KEYS))
    apply(machine, put(b"many/001" + b"k" * key_bytes))
    estimator, read_set = Estimator(), Txn(comparing(FEW).txn)
    assert cost(machine, comparing(FEW)) == math.inf

    estimator.begin(is_short=False)

    assert (machine.inspect(lambda store: estimator.cost(store, read_set, LIMIT)) < LIMIT) == is_cheap
