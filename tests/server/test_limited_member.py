"""A member whose clients ask for more than its memory limit.

The *budget* is the part of that limit which requests may use. The doctor is the health check `raftkv doctor`.
docs/glossary.md explains *mirror*. A `Target` is the member under test, with the token for its calls.
"""

from __future__ import annotations

import asyncio
import json
import random
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import grpc
import pytest

import raftkv
import raftkv.aio
from raftkv.errors import TOO_MANY_OPERATIONS, TOO_MANY_REQUESTS, Outcome, ResourceExhausted
from raftkv.lab.cluster import LocalCluster
from raftkv.net.grpc_messages import framed, prefix
from raftkv.pb import lock_pb2, paths, rpc_pb2, store_pb2
from tests.rigs.memory_loads import WAIT_S, Target, as_json, enable_users, serve_with_limit, under
from tests.support import eventually, wait_for

pytestmark = [pytest.mark.long, pytest.mark.each_python]

LIMIT_MIB = 120
"""It leaves the smallest budget, 16 MiB, however much the member needs for itself."""
VALUE = bytes(250_000)
COUNT = 100
SOME = {"key": b"big/", "range_end": b"big/040"}
"""These fit."""


@pytest.fixture(scope="module")
def target(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    yield from limited_member(tmp_path_factory.mktemp("limited"), COUNT)


@pytest.fixture(scope="module")
def empty(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Target]:
    """A member that no large read has brought close to its limit."""
    yield from limited_member(tmp_path_factory.mktemp("empty"), 0)


def limited_member(parent: Path, values_count: int) -> Iterator[Target]:
    command = serve_with_limit(LIMIT_MIB << 20)
    with LocalCluster.temporary(nodes=1, proxy=False, command=command, parent=parent) as cluster:
        cluster.up()
        with Target(cluster.endpoint("n1")).caller() as caller:
            for number in range(values_count):
                caller.call(paths.PUT, key=b"big/%03d" % number, value=VALUE)
        yield enable_users(Target(cluster.endpoint("n1")))
        assert "Traceback" not in cluster.log_path("n1").read_text()


def client_of(target: Target) -> raftkv.Client:
    return raftkv.connect(target.endpoint, user="root", password="secret", timeout=WAIT_S)


def command(target: Target, *words: str) -> bytes:
    flags = [f"--endpoints={target.endpoint}", "--user=root:secret", f"--command-timeout={WAIT_S:g}s"]
    return subprocess.run([sys.executable, "-m", "raftkv", *flags, *words], capture_output=True, check=False).stdout


def metric(target: Target, name: str) -> float:
    return target.metric(f"raftkv_client_memory_{name}")


@pytest.mark.parametrize("options", [{}, {"sort_target": "VALUE", "keys_only": True}], ids=["plain", "sorted"])
def test_a_range_is_refused_only_if_it_cannot_fit(target: Target, options: dict[str, object]) -> None:
    refusals = metric(target, "refusals_total")
    with target.caller() as caller:
        with pytest.raises(ResourceExhausted, match=f"too large: .* limit of {LIMIT_MIB} MiB .* read in pages"):
            caller.call(paths.RANGE, **under(b"big/"), **options)

        assert len(caller.call(paths.RANGE, **SOME, **options).kvs) == 40
        assert len(caller.call(paths.RANGE, **under(b"big/"), **options, limit=3, sort_order="DESCEND").kvs) == 3
    assert metric(target, "refusals_total") == refusals + 1


def test_reads_that_do_not_fit_together_wait_for_each_other(target: Target) -> None:
    requests = [rpc_pb2.RangeRequest(**SOME), *[rpc_pb2.RangeRequest(key=b"big/000")] * 49]

    assert target.at_once(paths.RANGE, requests, calls=200) == {"OK": 200}


def test_a_json_range_needs_little_more_memory_than_its_data(target: Target) -> None:
    status, body = target.post("/v3/kv/range", as_json(**SOME))

    found = json.loads(body)
    assert (status, found["count"], len(found["kvs"])) == (200, "40", 40)
    assert found["header"]["member_id"]
    assert target.post("/v3/kv/range", as_json(**under(b"big/")))[0] == 429


def test_long_json_without_a_login_is_refused_before_it_is_parsed(target: Target) -> None:
    malformed = b"[" + b"{}," * 1000 + b"x"

    assert b"user name is empty" in Target(target.endpoint).post("/v3/kv/txn", malformed)[1]
    assert b"invalid JSON" in target.post("/v3/kv/txn", malformed)[1]


def test_a_watch_whose_revision_cannot_fit_ends_with_the_reason(target: Target) -> None:
    with client_of(target) as kv:
        for number in range(COUNT):
            kv.put(f"old/{number}", VALUE)
        with kv.watch(prefix="old/", previous=True) as large, kv.watch(prefix="old/") as small:
            kv.delete(prefix="old/")

            with pytest.raises(ResourceExhausted, match=f"limit of {LIMIT_MIB} MiB .* without previous values"):
                large.next(timeout=WAIT_S)
            assert len(small.next(timeout=WAIT_S)) == COUNT


def test_the_client_reads_more_than_the_budget(target: Target) -> None:
    with client_of(target) as kv:
        assert sum(len(item.value) for item in kv.range(prefix="big/")) == COUNT * len(VALUE)
        with kv.mirror("big/") as mirror:
            assert len(mirror) == COUNT


def test_commands_read_more_than_the_budget(target: Target) -> None:
    assert command(target, "get", "big/", "--prefix", "--raw") == VALUE * COUNT
    assert len(command(target, "ls", "big/").splitlines()) == COUNT
    assert command(target, "export", "big/").count(b'"big/') == COUNT


def test_the_doctor_names_the_user_who_was_refused(target: Target) -> None:
    target.at_once(paths.RANGE, [rpc_pb2.RangeRequest(**under(b"big/"))], calls=1)

    findings = json.loads(command(target, "doctor", "--json"))["findings"]

    assert ["user 'root'" in one["why"] for one in findings if one["check"] == "client memory"] == [True]


def fill_with_uploads(target: Target, stack: ExitStack) -> None:
    """Announce large puts until a further one finds no room. Those that have found room stay for some seconds."""
    refusals = metric(target, "refusals_total")
    for size, calls in ((1_400_000, 10), (100_000, 20), (33_000, 5)):
        target.call_without_reading(stack, paths.PUT, prefix.pack(0, size) + bytes(20_000), calls=calls, is_whole=False)
    wait_for(lambda: metric(target, "refusals_total") > refusals, "a refusal")


async def test_small_calls_of_a_client_pass_while_its_large_one_is_refused(target: Target) -> None:
    async with raftkv.aio.connect(target.endpoint, user="root", password="secret", timeout=WAIT_S) as kv:
        await kv.put("small", "passes")
        large = None
        while not isinstance(large, ResourceExhausted):  # On a slow host, the uploads can end too early.
            with ExitStack() as stack:
                fill_with_uploads(target, stack)
                puts = [kv.put(f"small/{number}", bytes(100)) for number in range(400)]
                calls = kv.get("small"), kv.put("large", VALUE), *puts
                first, large, *others = await asyncio.gather(*calls, return_exceptions=True)

            assert [one for one in (first, *others) if isinstance(one, Exception)] == []

    assert (large.message, large.outcome) == (TOO_MANY_REQUESTS, Outcome.NOT_APPLIED)
    assert f"limit of {LIMIT_MIB} MiB" in str(large)
    wait_for(lambda: metric(target, "bytes") == 0, "the release of all shares")


def _numbered(*commands: store_pb2.Command, number: int = 1) -> store_pb2.NumberedRequest:
    batch = store_pb2.BatchRequest(commands=commands).SerializeToString()
    return store_pb2.NumberedRequest(number=number, batch=batch)


def test_a_batch_without_room_is_refused_alone_and_its_stream_goes_on(target: Target) -> None:
    puts = {300: store_pb2.Command(put={"key": b"large", "value": VALUE}), 301: store_pb2.Command(put={"key": b"put"})}
    requests = [_numbered(put, number=number).SerializeToString() for number, put in puts.items()]
    failures = {}
    while not failures.get(300):  # On a slow host, the uploads can end too early.
        with ExitStack() as stack, grpc.insecure_channel(target.endpoint) as channel:
            fill_with_uploads(target, stack)
            call = channel.stream_stream(paths.BATCHES, response_deserializer=store_pb2.NumberedResponse.FromString)
            responses = call(iter(requests), metadata=target.metadata, timeout=WAIT_S)
            failures = {one.number: one.failure.message for one in responses if one.number}

    assert failures == {300: TOO_MANY_REQUESTS, 301: ""}


PUT = rpc_pb2.PutRequest(key=b"put", value=bytes(60_000), prev_kv=True)
RANGES = [
    rpc_pb2.RangeRequest(key=b"big/000"),
    rpc_pb2.RangeRequest(key=b"big/", range_end=b"big/010"),
    rpc_pb2.RangeRequest(**under(b"big/")),
    rpc_pb2.RangeRequest(**SOME, sort_target="VALUE"),
    rpc_pb2.RangeRequest(**SOME, revision=10**9),
]
WATCH = rpc_pb2.WatchCreateRequest(**under(b"big/"), start_revision=1)
CALLS = [
    *((path, one) for path in (paths.RANGE, paths.RANGE_STREAM) for one in RANGES),
    *((paths.BATCHES, _numbered(store_pb2.Command(range=one))) for one in RANGES),
    (paths.PUT, PUT),
    (paths.PUT, rpc_pb2.PutRequest(value=PUT.value)),
    (paths.TXN, rpc_pb2.TxnRequest(success=[{"request_put": PUT}, {"request_range": RANGES[1]}])),
    (paths.BATCHES, _numbered(store_pb2.Command(put=PUT), store_pb2.Command(range=RANGES[0]))),
    (paths.BATCHES, _numbered(*[store_pb2.Command(put=PUT)] * 15)),
    (paths.WATCH, rpc_pb2.WatchRequest(create_request=WATCH)),
]
POSTS = [
    ("/v3/kv/range", as_json(key=b"big/000")),
    ("/v3/kv/range", as_json(**SOME)),
    ("/v3/kv/put", as_json(key=b"put", value=PUT.value)),
    ("/v3/watch", b'{"create_request": {"key": "AA==", "range_end": "AA==", "start_revision": 1}}'),
]


@pytest.mark.parametrize("seed", range(3))
def test_the_budget_returns_to_zero_after_cancelled_failed_and_abandoned_calls(target: Target, seed: int) -> None:
    chance, work = random.Random(seed), (CALLS + POSTS) * 3
    chance.shuffle(work)
    with ExitStack() as stack, client_of(target) as kv:
        if seed % 2:
            fill_with_uploads(target, stack)
        connections = []
        for path, request in work:
            who = target if chance.random() < 0.9 else Target(target.endpoint)
            missing_bytes = chance.choice([0, 0, 0, 5])
            if isinstance(request, bytes):
                connections.append(who.post_without_reading(stack, path, request, missing_bytes=missing_bytes))
            else:
                body = framed(request.SerializeToString())[: -missing_bytes or None]
                connections.append(who.call_without_reading(stack, path, body, is_whole=chance.random() < 0.8))
            if chance.random() < 0.4:
                connections.pop(chance.randrange(len(connections))).close()
            if chance.random() < 0.3:
                kv.put("small", "passes")

        def is_in_use() -> bool:
            """On a slow host, the member might have ended all earlier calls."""
            target.call_without_reading(stack, paths.RANGE, framed(RANGES[0].SerializeToString()))
            return metric(target, "bytes") > 0

        wait_for(is_in_use, "the use of the budget")
        with kv.lock("lock", timeout=WAIT_S):
            assert kv.get("small").text == "passes"

    wait_for(lambda: metric(target, "bytes") == 0, "the release of all shares")


@pytest.mark.parametrize(
    ("path", "is_signed_in"),
    [(paths.WATCH, False), ("/grpc.health.v1.Health/Watch", False), (paths.WATCH, True), (paths.LOCK, True)],
)
def test_the_open_calls_of_one_caller_leave_room_for_a_watch(empty: Target, path: str, is_signed_in: bool) -> None:
    started = empty.metric("grpc_server_started_total")
    with client_of(empty) as kv, kv.lock("taken"), kv.lease(60) as lease, ExitStack() as stack:
        request = lock_pb2.LockRequest(name=b"taken", lease=lease.id) if path == paths.LOCK else None
        body = framed(request.SerializeToString() if request else b"")
        greedy = empty if is_signed_in else Target(empty.endpoint)

        greedy.call_without_reading(stack, path, body, calls=1200)

        wait_for(lambda: empty.metric("grpc_server_started_total") >= started + 600, "the calls")
        with kv.watch("lasting", revision=kv.put("lasting", path).revision) as watch:
            assert [event.value for event in next(iter(watch)).events] == [path.encode()]


async def test_the_lock_waiters_of_a_connection_leave_room_for_its_renewals(empty: Target) -> None:
    started = empty.metric("grpc_server_started_total")
    with client_of(empty) as kv, kv.lock("taken"), kv.lease(60) as lease:
        request = lock_pb2.LockRequest(name=b"taken", lease=lease.id).SerializeToString()
        async with grpc.aio.insecure_channel(empty.endpoint) as channel:
            waiters = [channel.unary_unary(paths.LOCK)(request, metadata=empty.metadata) for _ in range(600)]
            await eventually(lambda: empty.metric("grpc_server_started_total") >= started + 600)
            renewal = rpc_pb2.LeaseKeepAliveRequest(ID=lease.id).SerializeToString()

            renewals = channel.stream_stream(paths.LEASE_KEEP_ALIVE)([renewal], metadata=empty.metadata)

            assert rpc_pb2.LeaseKeepAliveResponse.FromString(await renewals.read()).TTL == 60
            assert not any(waiter.done() for waiter in waiters)


async def test_many_lock_calls_with_an_expired_token_are_all_told_so(empty: Target) -> None:
    request = lock_pb2.LockRequest(name=b"any", lease=1).SerializeToString()
    async with grpc.aio.insecure_channel(empty.endpoint) as channel:
        calls = [channel.unary_unary(paths.LOCK)(request, metadata=[("token", "expired")]) for _ in range(200)]

        assert {await call.code() for call in calls} == {grpc.StatusCode.UNAUTHENTICATED}


@pytest.mark.parametrize("token", ["", "expired"])
def test_large_requests_without_a_valid_login_all_get_the_error_of_the_gate(empty: Target, token: str) -> None:
    stranger, code = Target(empty.endpoint, token), "UNAUTHENTICATED" if token else "INVALID_ARGUMENT"

    assert stranger.at_once(paths.PUT, [rpc_pb2.PutRequest(key=b"k", value=VALUE)], calls=16) == {code: 16}
    assert stranger.post("/v3/kv/put", as_json(key=b"k", value=bytes(5000)))[0] == (401 if token else 400)


@pytest.mark.parametrize("path", [paths.PUT, paths.WATCH])
@pytest.mark.parametrize("is_signed_in", [False, True])
def test_a_request_is_decompressed_only_after_a_login(empty: Target, path: str, is_signed_in: bool) -> None:
    """It exceeds the size limit, which only its decompression can show."""
    with grpc.insecure_channel(empty.endpoint, compression=grpc.Compression.Gzip) as channel:
        metadata = empty.metadata if is_signed_in else ()

        with pytest.raises(grpc.RpcError, match="larger than max" if is_signed_in else "user name is empty"):
            next(channel.stream_stream(path)(iter([bytes(2_200_000)]), metadata=metadata, timeout=WAIT_S))


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_txn_is_counted_before_it_is_parsed(empty: Target, is_nested: bool) -> None:
    """Its end is malformed, which only the parser can find."""
    txn = rpc_pb2.TxnRequest.FromString(b"\x0a\x00" * 100_000)
    txn = rpc_pb2.TxnRequest(failure=[{"request_txn": txn}]) if is_nested else txn
    with grpc.insecure_channel(empty.endpoint) as channel, pytest.raises(grpc.RpcError, match="too many operations"):
        channel.unary_unary(paths.TXN)(txn.SerializeToString() + b"\x0a\x01\xff", metadata=empty.metadata)


def test_a_large_batch_is_counted_before_it_is_parsed(empty: Target) -> None:
    command = store_pb2.Command(txn=rpc_pb2.TxnRequest.FromString(b"\x0a\x00" * 700_000))
    malformed = _numbered(command)
    malformed.batch += b"\x7a\x01\xff"
    valid = _numbered(*[store_pb2.Command(put={"key": b"counted", "value": bytes(320)})] * 4096, number=2)
    with grpc.insecure_channel(empty.endpoint) as channel:
        call = channel.stream_stream(paths.BATCHES, response_deserializer=store_pb2.NumberedResponse.FromString)
        responses = call((one.SerializeToString() for one in (malformed, valid)), metadata=empty.metadata)

        assert {one.number: one.failure.message for one in responses if one.number} == {1: TOO_MANY_OPERATIONS, 2: ""}


def test_the_count_of_a_batch_allows_for_a_raised_limit_of_operations(tmp_path: Path) -> None:
    flags = ["--max-txn-ops=40000", "--max-request-bytes=4000000"]
    with LocalCluster.temporary(nodes=1, proxy=False, flags=flags, parent=tmp_path) as cluster:
        cluster.up()
        with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as kv:
            puts = [kv.op.put(f"{number:08}", bytes(30)) for number in range(40_000)]

            assert kv.txn().then(*puts).commit().succeeded


def test_the_longest_valid_txn_passes_that_count(empty: Target) -> None:
    puts = [{"request_put": {"key": b"long/%d" % number, "value": bytes(1200)}} for number in range(128)]
    with empty.caller() as caller:
        assert caller.call(paths.TXN, compare=[{"key": b"none"}] * 128, success=puts, failure=puts).succeeded
