"""Methods that combine several calls or abbreviate frequent ones, on etcd and on raftkv.

`store` is a `FakeStore`, a gRPC server in this process.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import uuid
from collections.abc import Iterator
from datetime import date

import pytest

import raftkv
import raftkv.aio
from raftkv.client import bulk
from raftkv.client.values import KeyValue
from raftkv.client.watches.following import FollowedState
from raftkv.client.watches.watch_cursor import WatchBatch, WatchEvent
from tests.client.fakes import FakeStore
from tests.client.test_failover import repeat_until_timeout_with
from tests.support import free_port

WAIT_S = 30.0


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


@pytest.mark.long
def test_put_many_stores_the_last_value_of_repeated_keys(kv: raftkv.Client, name: str) -> None:
    told: list[int] = []
    rows = [(f"{name}/{number % 900:04}", str(number)) for number in range(1000)]

    assert kv.put_many(rows, progress=told.append, timeout=WAIT_S) == 1000

    assert (kv.count(prefix=f"{name}/"), told[-1], told) == (900, 1000, sorted(told))
    found = kv.get_many([f"{name}/0005", f"{name}/0500", "nobody"])
    assert [item and item.text for item in found.values()] == ["905", "500", None]


@pytest.mark.long
def test_reading_many_keys_takes_a_string_for_one_key(kv: raftkv.Client, name: str) -> None:
    kv.put(name, 5)

    found = kv.get_many(name)

    assert {key: item and item.text for key, item in found.items()} == {name: "5"}
    assert kv.increment(name) == 6


@pytest.mark.parametrize("value", [b"blue", b"\xff", b""])
def test_a_value_that_is_not_json_is_named_by_its_key(value: bytes) -> None:
    with pytest.raises(ValueError) as error:  # noqa: PT011 - the text is checked below
        KeyValue(b"config/mode", value, 1, 1, 1).json()

    assert "b'config/mode'" in " ".join([str(error.value), *getattr(error.value, "__notes__", ())])


def test_json_takes_a_function_for_what_it_does_not_know() -> None:
    assert bytes(raftkv.Json({"at": date(2024, 2, 29)}, default=str)) == b'{"at":"2024-02-29"}'


@pytest.mark.long
async def test_the_async_client_supports_put_many_and_get_many(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        assert await kv.put_many({f"{name}/{number}": str(number) for number in range(300)}) == 300
        found = await kv.get_many([f"{name}/7", "nobody"])
        assert [item and item.text for item in found.values()] == ["7", None]


@pytest.mark.long
def test_get_many_begins_again_if_the_revision_that_it_has_chosen_is_compacted(kv, name, monkeypatch):
    old = kv.put(name, "old").revision
    get_at, pending = bulk._get_at, ["new"]

    def after_a_compaction(*arguments):
        if pending:
            kv.compact(kv.put(name, pending.pop()).revision)
        return get_at(*arguments)

    monkeypatch.setattr(bulk, "_get_at", after_a_compaction)

    assert kv.get_many([name])[name].text == "new"
    with pytest.raises(raftkv.Compacted):
        kv.get_many([name], revision=old)


@pytest.mark.long
def test_a_failed_put_many_reports_how_many_rows_were_stored(kv: raftkv.Client, name: str) -> None:
    rows = [(f"{name}/{number}", "v") for number in range(200)] + [("", "no key")]
    with pytest.raises(raftkv.InvalidArgument) as raised:
        kv.put_many(rows)

    assert raised.value.__notes__ == ["128 rows were stored"]


@pytest.mark.long
async def test_put_many_names_the_row_that_is_invalid(endpoint: str, name: str) -> None:
    rows = {f"{name}/{number}": "v" for number in range(9)} | {f"{name}/large": "v" * (9 << 20)}
    with raftkv.connect(endpoint) as threaded, pytest.raises(raftkv.RequestError) as raised:
        await asyncio.to_thread(threaded.put_many, rows)
    assert raised.value.__notes__ == [f"the failed row is {f'{name}/large'.encode()}", "9 rows were stored"]

    async with raftkv.aio.connect(endpoint) as kv:
        with pytest.raises(raftkv.RequestError) as raised:
            await kv.put_many(rows)
        assert raised.value.__notes__ == [f"the failed row is {f'{name}/large'.encode()}", "9 rows were stored"]
        with pytest.raises(TypeError) as wrong:
            await kv.put_many([("nothing", None)])  # type: ignore[list-item]
        assert wrong.value.__notes__ == ["the failed row is 'nothing'", "0 rows were stored"]


@pytest.mark.long
async def test_put_many_finishes_its_writes_when_the_iterator_raises(endpoint: str, name: str) -> None:
    def rows() -> Iterator[tuple[str, str]]:
        for number in range(300):
            yield f"{name}/{number}", "v"
        raise ZeroDivisionError

    async with raftkv.aio.connect(endpoint) as kv:
        with pytest.raises(ZeroDivisionError) as raised:
            await kv.put_many(rows())
        assert raised.value.__notes__ == ["256 rows were stored"]
        with raftkv.connect(endpoint) as threaded, pytest.raises(ZeroDivisionError) as raised:
            await asyncio.to_thread(threaded.put_many, rows())
        assert raised.value.__notes__ == ["256 rows were stored"]
        assert await kv.count(prefix=f"{name}/") == 256


@pytest.mark.long
def test_simultaneous_increments_of_threads_are_all_counted(kv: raftkv.Client, name: str) -> None:
    def count() -> None:
        for _ in range(100):
            kv.increment(name, timeout=WAIT_S)

    threads = [threading.Thread(target=count) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(WAIT_S)

    item = kv.get(name)
    assert item is not None
    assert item.text == "800"
    assert item.version < 800, "threads of one client share transactions"


@pytest.mark.long
async def test_simultaneous_increments_of_clients_are_all_counted(endpoint: str, name: str) -> None:
    async def count() -> None:
        async with raftkv.aio.connect(endpoint) as kv:
            for _ in range(10):
                await kv.increment(name, by=2, timeout=WAIT_S)

    await asyncio.gather(*(count() for _ in range(4)))

    async with raftkv.aio.connect(endpoint) as kv:
        assert await kv.increment(name, by=-80) == 0


@pytest.mark.long
def test_incrementing_a_value_that_is_no_number_is_refused(kv: raftkv.Client, name: str) -> None:
    kv.put(name, "many")
    with pytest.raises(raftkv.ConfigError, match="not a whole number: b'many'"):
        kv.increment(name)


@pytest.mark.long
def test_create_and_replace_check_the_existing_value(kv: raftkv.Client, name: str) -> None:
    assert name not in kv
    assert kv.replace(name, "0") is None
    assert kv.create(name, raftkv.Json({"size": [1, "ü"]})) is not None
    assert kv.create(name, "2") is None
    assert name in kv
    item = kv.get(name)
    assert item is not None
    assert item.json() == {"size": [1, "ü"]}

    assert kv.replace(name, "3", old=item) is not None
    assert kv.replace(name, "4", old=item) is None
    assert kv.replace(name, "4", old="3") is not None
    assert kv.get(f"{name}/none", default="default") == "default"
    assert kv.get(name, default=None).text == "4"  # type: ignore[union-attr]


@pytest.mark.long
def test_replace_fails_if_the_key_was_created_meanwhile(kv: raftkv.Client, name: str) -> None:
    read = kv.get(name)
    kv.put(name, "of somebody else")

    assert kv.replace(name, "mine", old=read) is None

    assert kv.get(name, default=None).text == "of somebody else"  # type: ignore[union-attr]


@pytest.mark.long
async def test_the_async_client_supports_create_replace_and_exists(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        assert await kv.create(name, "1")
        assert await kv.replace(name, "2", old="1")
        assert await kv.replace(name, "3", old=None) is None
        assert await kv.replace(name, "3")
        assert await kv.exists(name)
        assert await kv.get(f"{name}/none", default=0) == 0
        with pytest.raises(TypeError, match=r"await kv\.exists"):
            _ = name in kv


@pytest.mark.long
def test_follow_returns_the_current_keys_and_then_their_changes(kv: raftkv.Client, name: str) -> None:
    kv.put(f"{name}/a", "1")
    kv.put(f"{name}/b", "1")
    with kv.follow(prefix=f"{name}/") as changes:
        first = changes.next(timeout=WAIT_S)
        assert (first.is_snapshot, [event.text for event in first]) == (True, ["1", "1"])
        kv.delete(f"{name}/a")
        (gone,) = changes.next(timeout=WAIT_S)
        assert (gone.kind, gone.name, gone.json()) == ("delete", f"{name}/a", None)
        assert [item.name for item in changes.state.values()] == [f"{name}/b"]
        revision = changes.revision

    kv.put(f"{name}/c", "1")
    with kv.follow(prefix=f"{name}/", revision=revision) as changes:
        (event,) = changes.next(timeout=WAIT_S)
        assert (event.name, len(changes.state)) == (f"{name}/c", 2)


@pytest.mark.long
async def test_follow_continues_after_a_compaction(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:
        revision = (await kv.put(name, "1")).revision
        await kv.compact((await kv.put(name, "2")).revision)
        async with kv.follow(name, revision=revision) as changes:
            async for batch in changes:
                assert (batch.is_snapshot, [event.text for event in batch]) == (True, ["2"])
                break


def test_follow_returns_only_differences_after_it_had_to_read_again() -> None:
    def item(key: bytes, revision: int) -> KeyValue:
        return KeyValue(key, b"", revision, revision, 1)

    followed = FollowedState(0)
    followed.begin(5, [item(b"a", 1), item(b"b", 2), item(b"c", 3)])
    followed.take(WatchBatch(6, (WatchEvent("put", item(b"d", 6)),)))
    followed.is_lost = True

    batch = followed.begin(9, [item(b"b", 2), item(b"c", 8), item(b"d", 6)])

    assert batch is not None
    assert [(event.kind, event.key) for event in batch] == [("delete", b"a"), ("put", b"c")]


@pytest.mark.long
async def test_a_server_that_is_down_is_reported_with_the_reason() -> None:
    with raftkv.connect(f"127.0.0.1:{free_port()}", timeout=0.5) as kv:
        error = await repeat_until_timeout_with("connection refused", lambda: asyncio.to_thread(kv.get, "k"))

    for kind in (raftkv.Unavailable, raftkv.DeadlineExceeded, TimeoutError):
        assert isinstance(error, kind)


@pytest.mark.long
async def test_the_client_logs_connected_and_lost_endpoints(store: FakeStore, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "raftkv.client")
    async with raftkv.aio.connect(store.address) as kv:
        await kv.get("k")
        await store.stop()
        with pytest.raises(raftkv.DeadlineExceeded):
            await kv.get("k", timeout=0.3)

    messages = [record.getMessage() for record in caplog.records if record.name == "raftkv.client"]
    assert messages == [f"connected to {store.address}", f"lost {store.address}"]


def test_client_objects_have_a_readable_repr() -> None:
    with raftkv.connect("127.0.0.1:1") as kv, raftkv.connect("127.0.0.1:1") as other:
        lock, election = kv.lock("n"), kv.election("n")
        things = [
            lock,
            lock.lost,
            election,
            election.observe(),
            kv.watch("a", revision=1),
            kv.follow("a"),
        ]
        things += [kv.op, kv["a"].value]
        things += [kv["a"], kv["a"].exists, kv.txn(), kv.maintenance, other, raftkv.aio.connect("127.0.0.1:1")]
        texts = [repr(thing) for thing in things]

    assert all(text.startswith("<raftkv ") and " at 0x" not in text for text in texts), texts
