"""Transactions that read first, counters with a floor, and counters within transactions, on etcd and on raftkv."""

from __future__ import annotations

import asyncio
import itertools
import threading
import uuid
from collections import Counter

import pytest

import raftkv
import raftkv.aio

pytestmark = pytest.mark.long

WAIT_S = 30.0


@pytest.fixture
def name():
    return uuid.uuid4().hex


class SoldOutError(Exception):
    """The stock is too small."""


def test_transact_repeats_the_function_after_a_conflict(kv, name):
    kv.put(name, 1)
    attempts = []

    def double(attempt):
        found = int(attempt.require(name).text)
        if not attempts:
            kv.put(name, 10)
        attempts.append(found)
        attempt.put(name, 2 * found)
        return found

    assert kv.transact(double) == 10
    assert (attempts, kv.require(name).text) == ([1, 10], "20")


def test_transact_reads_all_keys_at_one_revision(kv, name):
    kv.put_many({f"{name}/a": 1, f"{name}/b": 1})

    def read(attempt):
        first = attempt.require(f"{name}/a").text
        kv.put_many({f"{name}/a": 2, f"{name}/b": 2})
        return first, attempt.require(f"{name}/b").text

    assert kv.transact(read) == ("1", "1")


def test_transact_writes_nothing_if_the_function_raises(kv, name):
    def fail(attempt):
        attempt.put(name, "x")
        raise SoldOutError

    with pytest.raises(SoldOutError):
        kv.transact(fail)

    assert kv.get(name) is None


def test_an_attempt_reads_its_own_writes_and_keeps_the_last_one(kv, name):
    kv.put(f"{name}/old", "x")

    def write(attempt):
        attempt.put(name, "1")
        attempt.put(name, "2")
        attempt.delete(f"{name}/old")
        return attempt.require(name).text, attempt.get(f"{name}/old")

    assert kv.transact(write) == ("2", None)
    assert (kv.require(name).text, kv.get(f"{name}/old")) == ("2", None)


def test_a_missing_key_that_was_read_may_not_appear_meanwhile(kv, name):
    attempts = []

    def create(attempt):
        found = attempt.get(name)
        if not attempts:
            kv.put(name, "first")
        attempts.append(found)
        if found is None:
            attempt.put(name, "second")

    kv.transact(create)

    assert (len(attempts), kv.require(name).text) == (2, "first")


async def order_from_two_goods(endpoint, name, tasks, orders):
    """Returns the number of attempts, and the remaining stock."""
    attempts = 0

    async def order(attempt):
        nonlocal attempts
        attempts += 1
        left = [int((await attempt.require(f"{name}/{good}")).text) for good in ("nuts", "bolts")]
        if min(left) < 1:
            raise SoldOutError
        attempt.put(f"{name}/nuts", left[0] - 1)
        attempt.put(f"{name}/bolts", left[1] - 1)

    async with raftkv.aio.connect(endpoint) as kv:
        await kv.put_many({f"{name}/nuts": tasks * orders, f"{name}/bolts": tasks * orders})

        async def buyer():
            for _ in range(orders):
                await kv.transact(order, timeout=WAIT_S)

        await asyncio.gather(*(buyer() for _ in range(tasks)))
        return attempts, (await kv.require(f"{name}/nuts")).text


def test_tasks_that_take_stock_of_the_same_goods_need_less_than_two_attempts_per_order(endpoint, name):
    attempts, left = asyncio.run(order_from_two_goods(endpoint, name, tasks=50, orders=10))

    assert (left, attempts < 2 * 500) == ("0", True), f"{attempts} attempts for 500 orders"


def test_threads_take_turns_on_keys_with_conflicts(kv, name):
    kv.put(name, 0)
    attempts = Counter()

    def add(attempt):
        attempts["all"] += 1
        attempt.put(name, int(attempt.require(name).text) + 1)

    def work():
        for _ in range(10):
            kv.transact(add, timeout=WAIT_S)

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert kv.require(name).text == "80"
    assert attempts["all"] < 160


def test_increment_stops_at_the_least_value(kv, name):
    kv.put(name, 5)

    assert [kv.increment(name, -2, least=0) for _ in range(3)] == [3, 1, None]
    assert kv.require(name).text == "1"


def test_concurrent_increments_never_pass_the_least_value(endpoint, name):
    async def take_all():
        async with raftkv.aio.connect(endpoint) as kv, raftkv.aio.connect(endpoint) as other:
            await kv.put(name, 30)
            calls = [client.increment(name, -1, least=0, timeout=WAIT_S) for client in (kv, other) for _ in range(25)]
            return await asyncio.gather(*calls)

    results = asyncio.run(take_all())

    assert sorted(one for one in results if one is not None) == list(range(30))


def test_a_transaction_can_contain_increments(kv, name):
    kv.put(f"{name}/stock", 3)

    done = kv.txn().then(kv.op.put(name, "order"), kv.op.increment(f"{name}/stock", -2, least=0)).commit()
    refused = (
        kv.txn()
        .then(kv.op.put(name, "late"), kv.op.increment(f"{name}/stock", -2, least=0))
        .otherwise(kv.op.get(name))
        .commit()
    )

    assert (done.succeeded, done.responses[1]) == (True, raftkv.IncrementResult(done.revision, 1))
    assert (refused.succeeded, refused.responses[0].first.text) == (False, "order")


def test_a_transaction_with_an_increment_fails_if_its_own_condition_does_not_hold(kv, name):
    done = kv.txn().when(kv[name].exists).then(kv.op.increment(f"{name}/n")).otherwise(kv.op.get(name)).commit()

    assert (done.succeeded, done.responses[0].first, kv.get(f"{name}/n")) == (False, None, None)


def test_concurrent_transactions_lose_no_increment(endpoint, name):
    async def count():
        async with raftkv.aio.connect(endpoint) as kv:
            await asyncio.gather(*(kv.txn().then(kv.op.increment(name)).commit(timeout=WAIT_S) for _ in range(40)))
            return (await kv.require(name)).text

    assert asyncio.run(count()) == "40"


def test_requiring_a_missing_key_raises_key_error(kv, name):
    with pytest.raises(KeyError, match=name):
        kv.require(name)


def test_a_first_increment_in_a_transaction_is_no_conflict(kv, name):
    kv.txn().then(kv.op.increment(name)).commit()

    assert not kv._sender.contention.is_expected(name.encode())


def test_simultaneous_reads_of_an_attempt_see_one_revision(endpoint, name, monkeypatch):
    """Both are first reads, so neither gets a revision from the other one."""
    keys = (f"{name}/a", f"{name}/b")

    async def read_both():
        async with raftkv.aio.connect(endpoint) as kv:
            await kv.put_many(dict.fromkeys(keys, 1))
            send, numbers, was_read = kv._sender.send, itertools.count(1), asyncio.Event()

            async def change_between_the_first_two(operation, timeout):
                if next(numbers) == 2:
                    await was_read.wait()
                    await kv.put_many(dict.fromkeys(keys, 2))
                found = await send(operation, timeout)
                was_read.set()
                return found

            async def read(attempt):
                return [item.text for item in await asyncio.gather(*map(attempt.get, keys))]

            monkeypatch.setattr(kv._sender, "send", change_between_the_first_two)
            return await kv.transact(read)

    assert asyncio.run(read_both()) == ["1", "1"]


def test_transact_adds_a_job_once_although_its_function_is_repeated(kv, name):
    queue, calls = kv.queue(f"{name}-jobs"), itertools.count()

    def order(attempt):
        attempt.get(name)
        if (call := next(calls)) == 0:
            kv.put(name, "conflict")
        attempt.add_job(queue, call)
        attempt.add_job(queue, "first", id="mail")
        attempt.add_job(queue, "second", id="mail")

    kv.transact(order)

    assert sorted(job.value for job in queue.jobs()) == [b"1", b"first"]


async def test_transact_adds_no_job_if_its_function_raises(endpoint, name):
    def sold_out(attempt):
        attempt.add_job(queue, "never")
        raise SoldOutError

    async with raftkv.aio.connect(endpoint) as kv:
        queue = kv.queue(name)

        with pytest.raises(SoldOutError):
            await kv.transact(sold_out)
        await kv.transact(lambda attempt: attempt.add_job(queue, "later", delay="1h"))

        assert {state: count for state, count in (await queue.counts()).items() if count} == {"delayed": 1}


def test_transact_refuses_the_queue_of_another_namespace(open_node):
    with (
        raftkv.connect(open_node) as kv,
        raftkv.connect(open_node, namespace="other/") as other,
        pytest.raises(raftkv.ConfigError, match="namespace"),
    ):
        kv.transact(lambda attempt: attempt.add_job(other.queue("jobs"), "lost"))
