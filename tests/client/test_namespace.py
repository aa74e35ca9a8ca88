"""The keys that a client stores with a namespace, which is a prefix that it puts before all its keys.

`in_namespace.py` checks that a namespace changes nothing for the program. docs/glossary.md explains *mirror*. The
fixture `endpoint` runs a test on raftkv and on etcd.
"""

from __future__ import annotations

import pickle
import queue
import uuid
from dataclasses import replace

import pytest

import raftkv
import raftkv.aio
from raftkv.adapters.django.cache import RaftkvCache
from raftkv.adapters.rate_limits import RaftkvStorage
from raftkv.client.scheduling.periods import RunState
from raftkv.client.threads.direct_line import CALLS_BEFORE
from tests.docs.page import ROOT, Page
from tests.support import WAIT_S

pytestmark = pytest.mark.usefixtures("patient_leaving")


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.fixture
def shop(endpoint, name, kv):
    """A client in a namespace, whose neighbours on both sides must stay as they are."""
    neighbours = [name, f"{name}.", f"{name}/", f"{name}0", f"{name}ping/a"]
    kv.put_many(dict.fromkeys(neighbours, "outside"))
    before = kv.get_many(neighbours)
    with raftkv.connect(endpoint, namespace=f"{name}/", timeout=WAIT_S) as client:
        yield client
    assert kv.get_many(neighbours) == before


def names(items):
    return [item.name for item in items]


@pytest.mark.usefixtures("transport")
def test_ranges_without_bounds_end_at_the_namespace(shop, kv, name):
    keys = [b"\0", b"a", b"b", b"\xff\xff"]
    shop.put_many(dict.fromkeys(keys, "v"))

    assert kv.get(f"{name}/a").text == "v"
    assert [item.key for item in shop.range()] == [item.key for item in shop.range(prefix="")] == keys
    assert [item.key for item in shop.range(descending=True)] == keys[::-1]
    assert (shop.count("b"), shop.count(end="b"), shop.count(prefix=b"\xff")) == (2, 2, 1)
    assert [item.key for item in shop.delete(prefix="", previous=True).previous] == keys


def test_a_long_range_is_read_in_pages_up_to_the_end_of_the_namespace(shop):
    keys = [f"{number:04}" for number in range(700)]
    shop.put_many(dict.fromkeys(keys, "v"))

    assert names(shop.range()) == keys


def test_a_key_that_begins_like_the_namespace_keeps_its_name(shop, kv, name):
    for number in range(2 * CALLS_BEFORE):  # The later calls take the direct line.
        previous = shop.put(f"{name}/a", number, previous=True).previous

    assert previous.name == f"{name}/a"
    assert names(kv.range(prefix=f"{name}/{name}")) == [f"{name}/{name}/a"]
    assert kv.get(f"{name}/a") is None


def test_the_empty_key_is_refused_as_without_a_namespace(shop):
    for call in (lambda: shop.put("", "v"), lambda: shop.get(""), lambda: shop.delete("")):
        with pytest.raises(raftkv.InvalidArgument, match="key is not provided"):
            call()


def test_nested_transactions_and_fences_stay_inside(shop, kv, name):
    shop.put("a", "old")
    inner = shop.txn().when(shop["a"].missing).otherwise(shop.op.put("a", "new", previous=True), shop.op.get("a"))

    with shop.lock("deploy") as lock:
        done = shop.txn().when(lock.fence).then(shop.op.txn(inner)).commit()

    put, read = done.responses[0].responses
    assert (put.previous.name, read.first.name, kv.get(f"{name}/a").text) == ("a", "a", "new")


@pytest.mark.usefixtures("transport")
def test_a_watch_and_a_mirror_of_everything_see_only_the_namespace(shop, kv, name):
    first = kv.put(f"{name}/a", "1").revision
    with shop.watch(prefix="", revision=first + 1, previous=True) as watch, shop.mirror("") as mirror:
        kv.put(f"{name}-outside", "2")
        kv.put(f"{name}/a", "3")

        (event,) = watch.next(timeout=WAIT_S)

        assert (event.name, event.previous.name, list(mirror)) == ("a", "a", ["a"])


def test_a_lease_lists_only_its_keys_inside(shop, kv, name):
    with shop.lease(60) as lease:
        shop.put("a", "", lease=lease)
        kv.put(f"{name}-outside", "", lease=lease.id)

        assert lease.keys() == (b"a",)


def test_a_client_without_the_namespace_shares_its_locks_and_queues(shop, kv, name):
    kv.queue(f"{name}/mails").put("hello", id="first")

    with shop.lock("deploy"), pytest.raises(raftkv.DeadlineExceeded):
        kv.lock(f"{name}/deploy", timeout=0.2).acquire()
    with shop.queue("mails").get(timeout=WAIT_S) as job:
        assert (job.id, job.text) == ("first", "hello")
    assert shop.count() == 0


def test_pickled_and_asyncio_clients_have_the_namespace(shop, endpoint, name):
    shop.put("a", "1")

    with pickle.loads(pickle.dumps(shop)) as again:
        assert names(again.range()) == ["a"]
    unused = pickle.loads(pickle.dumps(raftkv.aio.connect(endpoint, namespace=f"{name}/")))
    assert repr(unused).endswith(f" in the namespace {name}/>")


def test_the_adapters_take_a_namespace(shop, endpoint, name, monkeypatch):
    clients = {}
    monkeypatch.setattr("raftkv.adapters.clients._clients", clients)
    options = {"endpoints": endpoint, "namespace": f"{name}/"}

    RaftkvCache("", {"OPTIONS": options}).set("a", 1)
    RaftkvStorage(**options).incr("b", 600)

    for client in clients.values():
        client.close()
    assert [item.name.partition("/")[0] for item in shop.range()] == ["django", "limits"]


def test_no_environment_variable_sets_a_namespace(kv, endpoint, name, monkeypatch):
    monkeypatch.setenv("RAFTKV_ENDPOINTS", endpoint)
    monkeypatch.setenv("RAFTKV_NAMESPACE", "production/")

    with raftkv.connect() as client:
        client.put(name, "1")

    assert name in kv


@pytest.mark.parametrize("create", [raftkv.connect, raftkv.aio.connect, raftkv.member])
def test_a_namespace_without_a_slash_is_refused_before_anything_starts(create, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    with pytest.raises(raftkv.ConfigError, match="use 'shop/'"):
        create("127.0.0.1:1", namespace="shop")

    assert not list(tmp_path.iterdir())


@pytest.mark.long
async def test_both_clients_of_a_member_have_the_namespace(tmp_path):
    options = {"linger": 0, "timeout": WAIT_S}
    with raftkv.member(tmp_path, namespace="shop/eu/", **options) as kv:
        kv.put("a", "1")

        async with raftkv.aio.member(tmp_path, namespace="shop/", **options) as outer:
            assert [item.name async for item in outer.range()] == ["eu/a"]


@pytest.fixture(params=[("a/", "b/"), ("a/", None), (None, "a/"), ("a/", "a/b/")], ids=str)
def namespaces(request, name):
    return [one and f"{name}/{one}" for one in request.param]


@pytest.fixture
def strangers(endpoint, namespaces):
    own, other = (raftkv.connect(endpoint, namespace=one, timeout=WAIT_S) for one in namespaces)
    with own, other:
        yield own, other


def operations_of(kv, key):
    op, jobs = kv.op, kv.queue(key)
    nested = op.txn(kv.txn().when(kv[key].exists))
    return [op.put(key, 1), op.get(key), op.range(prefix=key), op.delete(key), nested, jobs.adding("", id="a")]


def refused():
    return pytest.raises(raftkv.ConfigError, match="clients of one namespace")


def test_a_transaction_refuses_the_operations_of_another_namespace(strangers, name):
    own, other = strangers
    for operation in [*operations_of(other, name), own.op.txn(other.txn().then(other.op.delete(name)))]:
        for add in (own.txn().then, own.txn().otherwise):
            with refused():
                add(operation)
    with refused():
        own.txn().then(other.op.increment(name))


def test_a_transaction_refuses_the_conditions_and_fences_of_another_namespace(strangers, name):
    own, other = strangers
    other.queue(name).put("")
    with (
        other.lock(f"{name}-lock") as lock,
        other.semaphore(f"{name}-slots", 2) as slot,
        other.leading(f"{name}-leader") as term,
        other.queue(name).get(timeout=WAIT_S) as job,
    ):
        for condition in (other[name].missing, other[name].lease == 0, lock.fence, slot.fence, term.fence, job.fence):
            assert other.txn().when(condition).commit().succeeded
            with refused():
                own.txn().when(condition)


def test_a_job_is_not_finished_with_the_writes_of_another_namespace(strangers, name):
    own, other = strangers
    own.queue(name).put("")
    job = own.queue(name).get(timeout=WAIT_S)

    with refused():
        job.done(other.queue(name).adding(""))

    job.done()
    assert (own.queue(name).count(), other.queue(name).count()) == (0, 0)


async def test_asyncio_clients_refuse_the_parts_of_another_namespace(endpoint, namespaces, name):
    own, other = (raftkv.aio.connect(endpoint, namespace=one, timeout=WAIT_S) for one in namespaces)
    async with own, other, other.lock(f"{name}-lock") as lock:
        await own.queue(name).put("")
        job = await own.queue(name).get(timeout=WAIT_S)
        for operation in operations_of(other, name):
            with refused():
                await job.done(operation)
        for condition in (lock.fence, other[name].exists):
            with refused():
                own.txn().when(condition)
        await job.done(own.op.put(name, ""))


async def test_clients_of_one_namespace_share_operations_and_fences(shop, endpoint, name):
    async with raftkv.aio.connect(endpoint, namespace=f"{name}/".encode()) as other, other.lock("lock") as lock:
        for operation in [*operations_of(other, "a"), raftkv.Client.op.put("b", "")]:
            assert shop.txn().when(lock.fence, other["c"].missing).then(operation).commit().succeeded


def test_a_run_has_its_stored_name_as_id_and_refuses_another_namespace(strangers, namespaces, name):
    def bill(run):
        with refused():
            run.done(other.op.put(f"{name}-paid", ""))
        with refused():
            other.txn().when(run.fence)
        ids.put(run.id)

    own, other = strangers
    ids = queue.Queue()
    own.put(name, bytes(RunState(0, 1, True, 1)))

    with own.every("1d", bill, name=name):
        assert ids.get(timeout=WAIT_S).partition("@")[0] == (namespaces[0] or "") + name


def test_a_schedule_that_moves_as_in_the_manual_loses_no_period(shop, endpoint, name):
    def bill(run):
        runs.put(int(run.at.timestamp()))

    runs, day_s = queue.Queue(), 86_400
    (steps,) = (one.text for one in Page(ROOT / "docs/python-client.md").blocks if "schedules/bill" in one.text)
    shop.put("schedules/bill", bytes(RunState(0, 1, True, 1)))
    with shop.every("1d", bill):
        today = runs.get(timeout=WAIT_S)
    three_days_ago = replace(RunState.parse(shop.get("schedules/bill").value), at=today - 3 * day_s)
    shop.put("schedules/bill", bytes(three_days_ago))

    exec(steps, {"kv": shop})

    with raftkv.connect(endpoint, namespace=f"{name}/shop/") as moved, moved.every("1d", bill, missed="all"):
        assert [runs.get(timeout=WAIT_S) for _ in range(3)] == [today - 2 * day_s, today - day_s, today]
    assert shop.count() == shop.count(prefix="shop/")
