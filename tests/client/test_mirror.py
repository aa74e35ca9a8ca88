"""`kv.mirror`: dictionaries of the keys with a prefix, which a watch keeps current, on etcd and on raftkv.

`node` is the address of a one-node cluster.
"""

from __future__ import annotations

import asyncio
import gc
import json
import os
import threading
import time
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

import raftkv
import raftkv.aio
from raftkv.client.threads import loop_calls
from tests.support import wait_for

pytestmark = pytest.mark.long

WAIT_S = 30.0


@pytest.fixture
def prefix():
    return f"{uuid.uuid4().hex}/"


def test_a_mirror_has_existing_keys_and_later_changes(kv, prefix):
    kv.put(f"{prefix}mode", "blue")

    with kv.mirror(prefix) as config:
        before = dict(config)
        done = kv.txn().then(kv.op.put(f"{prefix}size", "3"), kv.op.delete(f"{prefix}mode")).commit()
        config.wait(revision=done.revision, timeout=WAIT_S)

        assert (before, dict(config), config["size"]) == ({"mode": "blue"}, {"size": "3"}, "3")


def test_waiting_for_a_change_ends_at_the_time_limit(kv, prefix):
    with kv.mirror(prefix) as config, pytest.raises(raftkv.DeadlineExceeded):
        config.wait(timeout=0.05)


def test_a_mirror_reaches_a_revision_that_changed_only_other_keys_but_reports_no_change(node, prefix, monkeypatch):
    monkeypatch.setattr("raftkv.client.watches.freshness.CHECK_S", 0.05)
    with raftkv.connect(node) as kv, kv.mirror(prefix) as config, ThreadPoolExecutor() as pool:
        change = pool.submit(config.wait, timeout=WAIT_S)
        for _ in range(2):
            elsewhere = kv.put(f"elsewhere/{prefix}", 1).revision
            assert config.wait(revision=elsewhere, timeout=WAIT_S) >= elsewhere

        with pytest.raises(raftkv.DeadlineExceeded, match="was not reached"):
            config.wait(revision=elsewhere + 10**6, timeout=0.1)
        assert kv.put(f"{prefix}mode", "blue").revision == change.result()


def test_a_mirror_takes_no_revision_from_a_server_that_reports_progress_early(kv, prefix, monkeypatch):
    async def is_early(*_):
        return True

    monkeypatch.setattr("raftkv.client.watches.freshness.CHECK_S", 0.05)
    monkeypatch.setattr("raftkv.client.watches.freshness.reports_progress_early", is_early)
    with kv.mirror(prefix) as config:
        elsewhere = kv.put(f"elsewhere/{prefix}", 1).revision
        written_at = time.monotonic()

        wait_for(lambda: config.age < time.monotonic() - written_at - 0.05)

        assert config.revision < elsewhere


def test_a_bad_value_is_reported_and_the_last_good_one_stays(kv, prefix):
    kv.put(f"{prefix}size", raftkv.Json({"width": 3}))
    told = []
    with kv.mirror(prefix, codec="json", on_error=lambda name, error: told.append((name, type(error)))) as config:
        bad = kv.put(f"{prefix}size", "{")
        config.wait(revision=bad.revision, timeout=WAIT_S)
        wait_for(lambda: told, "the report", timeout_s=WAIT_S)

        assert (config["size"], list(config.errors), told) == ({"width": 3}, ["size"], [("size", json.JSONDecodeError)])


def test_callbacks_get_the_changed_names_in_order_and_may_use_the_client(kv, prefix):
    seen = []
    with kv.mirror(prefix, on_change=lambda names: seen.append((names, kv.count(prefix=prefix) > 0))):
        for name in ("a", "b", "c"):
            kv.put(prefix + name, "1")
        wait_for(lambda: len(seen) == 3, "three calls", timeout_s=WAIT_S)

    assert seen == [(frozenset(name), True) for name in "abc"]


def test_a_mirror_that_nothing_refers_to_ends(kv, prefix):
    converted = []
    with kv.mirror(prefix) as other:
        kv.mirror(prefix, codec=converted.append)
        gc.collect()
        done = kv.put(f"{prefix}a", "1")
        other.wait(revision=done.revision, timeout=WAIT_S)

    assert converted == []


def test_an_asynchronous_mirror_stays_current(endpoint, prefix):
    async def changes():
        async with raftkv.aio.connect(endpoint) as kv, await kv.mirror(prefix, codec=int) as numbers:
            waiting = asyncio.create_task(numbers.wait(timeout=WAIT_S))
            await kv.put(f"{prefix}n", 5)
            await waiting
            return dict(numbers)

    assert asyncio.run(changes()) == {"n": 5}


def test_a_mirror_stays_current_in_both_processes_after_a_fork(node, prefix):
    with raftkv.connect(node) as client, client.mirror(prefix) as config:
        read, write = os.pipe()
        child = os.fork()
        if not child:
            config.wait(timeout=WAIT_S)
            os.write(write, config["mode"].encode())
            os._exit(0)
        client.put(f"{prefix}mode", "green")
        config.wait(revision=client.require(f"{prefix}mode").mod_revision, timeout=WAIT_S)

        assert (config["mode"], os.read(read, 100), os.waitpid(child, 0)[1]) == ("green", b"green", 0)


def test_an_unknown_codec_is_refused_with_the_allowed_ones(kv, prefix):
    with pytest.raises(raftkv.ConfigError, match="allowed: text, json, bytes, or a function"):
        kv.mirror(prefix, codec="yaml")


def test_other_threads_never_see_a_part_of_a_transaction(kv, prefix):
    kv.put_many({f"{prefix}a": 0, f"{prefix}b": 0})
    torn, is_over = [], threading.Event()
    with kv.mirror(prefix) as pair:

        def look():
            while not is_over.is_set():
                found = pair.copy()
                if found.get("a") != found.get("b"):
                    torn.append(found)

        thread = threading.Thread(target=look)
        thread.start()
        for number in range(300):
            last = kv.put_many({f"{prefix}a": number, f"{prefix}b": number})
        is_over.set()
        thread.join()

    assert (torn, last) == ([], 2)


def test_a_callback_that_raises_does_not_stop_an_asynchronous_mirror(endpoint, prefix):
    reported = []

    async def changes():
        asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context["exception"]))
        async with raftkv.aio.connect(endpoint) as kv:
            await kv.put(f"{prefix}n", 1)
            async with await kv.mirror(prefix, codec=int, on_change=lambda names: 1 / 0) as numbers:
                for number in (2, 3):
                    done = await kv.put(f"{prefix}n", number)
                    await numbers.wait(revision=done.revision, timeout=WAIT_S)
                return dict(numbers)

    assert asyncio.run(changes()) == {"n": 3}
    assert [type(error) for error in reported] == [ZeroDivisionError] * 2


def test_the_first_values_of_a_mirror_are_no_change(kv, prefix):
    kv.put(f"{prefix}a", "1")
    seen = []
    with kv.mirror(prefix, on_change=seen.append):
        kv.put(f"{prefix}b", "1")
        wait_for(lambda: seen, "the call", timeout_s=WAIT_S)

    assert seen == [frozenset("b")]


@pytest.mark.long
def test_a_mirror_starts_although_its_codec_takes_longer_than_the_timeout(node, prefix, monkeypatch):
    monkeypatch.setattr(loop_calls, "SIGNAL_CHECK_INTERVAL_S", 0.05)
    with raftkv.connect(node) as kv:
        kv.put(prefix + "rule", "x")

        assert len(kv.mirror(prefix, codec=lambda _: time.sleep(2.5), timeout=2)) == 1
