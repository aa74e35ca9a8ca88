"""Which writes are known to be cheap."""

import math
import random
from contextlib import closing, suppress

import pytest

from raftkv.errors import RequestError
from raftkv.pb import rpc_pb2
from raftkv.pb.store_pb2 import Command
from raftkv.pb.txns import Deletion, Txn
from raftkv.state.auth.caller import ALWAYS_VALID, Caller
from raftkv.state.machine.write_cost import Estimator, is_permitted, read_set_of
from raftkv.state.mvcc.validate import check_command
from raftkv.version import LONG_KEYS
from tests.small_limits import SIZES, small_limits
from tests.state.auth.support import BOTH, READ, WRITE, switching_on, table_of, user_with
from tests.state.lease.support import grant, revoke
from tests.state.machine.support import US, apply, batch, delete, open_machine, put
from tests.state.machine.test_small_work import raise_version
from tests.versions.programs.random_log import Requests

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
    machine.inspect(lambda store: Estimator().predict(store, read_set, LIMIT))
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


@pytest.mark.parametrize(
    ("compare", "succeeds"),
    [
        ({"key": b"missing", "target": "VERSION"}, True),
        ({"key": b"shrunk", "target": "VALUE", "result": "NOT_EQUAL", "value": b"other"}, True),
        ({"key": b"shrunk", "target": "VERSION"}, None),
        ({**LARGE, "target": "VALUE", "result": "NOT_EQUAL"}, None),
        ({**FEW, "target": "MOD", "result": "GREATER"}, True),
        ({"key": b"none/", "range_end": b"none0", "target": "VERSION"}, True),
        ({**FEW, "target": "VERSION"}, None),
        ({"key": b"many/000", "range_end": b"many/200", "target": "MOD", "result": "GREATER"}, None),
        ({"key": b"k" * 600, "target": "VERSION"}, None),
    ],
)
def test_a_branch_is_predicted_if_that_is_quick_and_avoids_the_cost(machine, compare, succeeds):
    txn = Txn(rpc_pb2.TxnRequest(compare=[compare], failure=[{"request_delete_range": MANY}]))

    prediction = machine.inspect(lambda store: Estimator().predict(store, txn, LIMIT))

    assert (prediction and prediction.succeeds) == succeeds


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
            costs.update(cost(looking, command) for command in draw_commands(requests, 2))

        for number in range(80):
            entry = batch(plain.applied_index + 1, *draw_commands(requests, 4))
            for _ in looking.apply_in_steps([entry], wanted=US):
                look()
            plain.apply([entry], wanted=US)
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


def txn_of(**fields):
    return Txn(rpc_pb2.TxnRequest(**fields))


@pytest.mark.parametrize(
    ("read_set", "expected"),
    [
        (b"write/1", True),
        (b"read/1", False),
        (Deletion(b"write/", b"write0", False), True),
        (Deletion(b"write/", b"write0", True), False),
        (Deletion(b"both/", b"both0", True), True),
        (Deletion(b"read/", b"read0", False), False),
        (txn_of(compare=[{"key": b"read/1"}], success=[{"request_put": {"key": b"write/1", "lease": 7}}]), True),
        (txn_of(compare=[{"key": b"write/1"}]), False),
        (txn_of(failure=[{"request_txn": {"success": [{"request_range": {"key": b"secret"}}]}}]), False),
    ],
)
def test_a_look_needs_the_permissions_for_the_keys_of_its_write(read_set, expected):
    grants = [(b"read/", b"read0", READ), (b"write/", b"write0", WRITE), (b"both/", b"both0", BOTH)]
    users = table_of([*user_with("bob", *grants), *switching_on()])

    assert is_permitted(users, Caller("bob", ALWAYS_VALID), read_set) == expected
