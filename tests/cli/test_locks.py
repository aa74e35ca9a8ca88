"""`raftkv locks` lists the holders and waiters of locks, and releases a lock by force."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

import pytest

from raftkv import Client, LeaseLost, connect
from raftkv.client.coordination.key_queue import LONG_WAIT_S
from raftkv.client.coordination.lock_listing import find_locks, read_lock, release
from raftkv.client.coordination.signatures import sign
from raftkv.client.threads.forwarding import finished
from tests.cli.conftest import Command, Outcome
from tests.needs import needs
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long
PROCESS = f"{socket.gethostname()}:{os.getpid()}"


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    with (
        servers_in(tmp_path_factory.mktemp("node")) as servers,
        connect(servers.start().ready().endpoint, timeout=WAIT_S) as client,
    ):
        yield client


@pytest.fixture
def call(raftkv: Command, kv: Client) -> Command:
    def call(*arguments: str) -> Outcome:
        return raftkv("--endpoints", kv.endpoints[0], "locks", *arguments)

    return call


@pytest.fixture
def name() -> str:
    return f"locks/{uuid.uuid4().hex}"


def listed(call: Command, name: str) -> Any:
    (line,) = call("list", name, "-w", "json").out.splitlines()
    return json.loads(line)


def enter_unsigned(kv: Client, name: str, lease: int, value: bytes = b"") -> None:
    """Enter the queue as etcd's Go client does."""
    kv.put(f"{name}/{lease:x}", value, lease=lease)


def test_locks_lists_the_holder_and_the_waiters_in_order(call: Command, kv: Client, name: str) -> None:
    with kv.lock(name) as held, kv.lease(600) as one, kv.lease(600) as other:
        waiting = sorted((one.id, other.id), reverse=True)
        for lease in waiting:
            enter_unsigned(kv, name, lease)
        kv.put(f"{name}/abc", "data with a TTL", ttl=600)

        rows = [line.split() for line in call().out.decode().splitlines() if line.startswith(name)]

        assert [row[1:4] + row[5:6] for row in rows] == [
            ["lock", "holds", PROCESS, held.key.decode().rpartition("/")[2]],
            ["lock", "waits(1)", "-", f"{waiting[0]:x}"],
            ["lock", "waits(2)", "-", f"{waiting[1]:x}"],
        ]
        assert name in [json.loads(line)["name"] for line in call("-w", "json").out.splitlines()]
    assert call("list", name) == Outcome(0, b"", b"no lock is held\n")


def test_locks_tells_the_writer_of_a_shared_lock_from_its_readers(call: Command, kv: Client, name: str) -> None:
    with kv.lease(600) as reader, kv.lease(600) as writer, kv.lease(600) as later:
        for lease in (reader, writer, later):
            kv.put(f"{name}/{lease.id:x}", sign(0, is_shared=lease is not writer), lease=lease)

        rows = call("list", name).out.decode().splitlines()[1:]

        assert [row.split()[-1] for row in rows] == ["shared", "exclusive", "shared"]


def test_the_time_of_a_holder_does_not_include_its_wait(call: Command, kv: Client, name: str) -> None:
    first, second = kv.lock(name), kv.lock(name)
    first.acquire()
    with ThreadPoolExecutor(1) as thread:
        acquired = thread.submit(second.acquire)
        wait_for(lambda: any(one["duration_s"] > 1.5 * LONG_WAIT_S for one in listed(call, name)["waiters"]))
        released_at = time.time()

        first.release()

        acquired.result(WAIT_S)
        wait_for(lambda: listed(call, name)["holders"][0]["duration_s"] < time.time() - released_at)
        assert kv.txn().when(second.fence).commit().succeeded
        second.release()


def test_the_leader_of_an_election_keeps_its_value_and_shows_its_process(call: Command, kv: Client, name: str) -> None:
    with kv.leading(name, value="10.0.0.7:80\x1b[2J"):
        wait_for(lambda: listed(call, name)["holders"][0]["process"])

        row = call("list", name).out.decode().splitlines()[1].split()

    assert row[1:4] + row[6:] == ["election", "leads", PROCESS, r"10.0.0.7:80\x1b[2J"]
    wait_for(lambda: kv.count(prefix="raftkv-leaders/") == 0)


def test_release_passes_the_lock_on_and_keeps_the_holders_other_keys(call: Command, kv: Client, name: str) -> None:
    with kv.lease(600) as lease, kv.lease(600) as waiter:
        kv.put(f"{name}.data", "kept", lease=lease)
        held = kv.lock(name, lease=lease)
        held.acquire()
        enter_unsigned(kv, name, waiter.id)

        done = call("release", name)

        assert done == Outcome(0, f'released "{name}" from {PROCESS} (lease {lease.id:x})\n'.encode(), b"")
        assert held.lost.wait(WAIT_S)
        with pytest.raises(LeaseLost):
            held.require()
        assert listed(call, name)["holders"][0]["lease"] == f"{waiter.id:x}"
        assert kv.get(f"{name}.data") is not None


def test_release_keeps_the_lease_of_an_unsigned_holder_with_other_keys(call: Command, kv: Client, name: str) -> None:
    with kv.lease(600) as lease:
        enter_unsigned(kv, name, lease.id)
        kv.put(f"{name}.data", "kept", lease=lease)

        assert call("release", name).code == 0

        assert [item.name for item in kv.range(prefix=name)] == [f"{name}.data"]


def test_release_needs_the_lease_of_one_of_several_holders(call: Command, kv: Client, name: str) -> None:
    first, second = (kv.semaphore(name, 3).__enter__() for _ in range(2))
    found = listed(call, name)
    leases = [one["lease"] for one in found["holders"]]

    refusals = call("release", name), call("release", name, "abc"), call("release", "free")
    done = call("release", name, leases[1], "-w", "json")

    assert (found["kind"], found["slots"], found["waiting"]) == ("semaphore", 3, 0)
    assert [one.code for one in refusals] == [1, 1, 1]
    assert refusals[0].err.decode().endswith(f"has several holders; allowed leases: {', '.join(leases)}\n")
    assert json.loads(done.out)["released"]["fencing_token"] == second.fencing_token
    assert second.lost.wait(WAIT_S)
    assert first.is_held
    first.release()


@pytest.mark.parametrize(
    ("slots", "held"), [((2, 2, 4, 4, 4), [0, 1, 2, 3]), ((2, 2, 2, 4, 2), [0, 1, 3]), ((4, 4, 2, 2, 2), [0, 1])]
)
def test_each_member_of_a_semaphore_holds_or_waits_by_its_own_slots(
    call: Command, kv: Client, name: str, slots: tuple[int, ...], held: list[int]
) -> None:
    with ExitStack() as stack:
        leases = [stack.enter_context(kv.lease(600)) for _ in slots]
        for lease, own in zip(leases, slots, strict=True):
            kv.put(f"{name}/{lease.id:x}", sign(0, own), lease=lease)

        found = listed(call, name)
        cut = finished(read_lock(kv._sender, name.encode(), members_max=1))

    assert [one["lease"] for one in found["holders"]] == [f"{leases[place].id:x}" for place in held]
    assert cut is not None
    assert (len(cut.holders), cut.holding, len(cut.waiters), cut.waiting) == (1, len(held), 1, 5 - len(held))


def test_a_late_release_does_not_take_the_lock_from_a_later_holder(kv: Client, name: str) -> None:
    with kv.lease(600) as lease:
        with kv.lock(name, lease=lease):
            seen = finished(read_lock(kv._sender, name.encode()))
        with kv.lock(name, lease=lease):
            assert seen is not None
            assert not finished(release(kv._sender, name.encode(), seen.holders[0]))


@pytest.mark.parametrize("value", [b'{"process":"a"}', b'{"process":"a","since":1e99}', b'{"process":"\xff'])
def test_a_value_that_resembles_a_signature_is_a_candidates_value(
    call: Command, kv: Client, name: str, value: bytes
) -> None:
    with kv.lease(600) as lease:
        enter_unsigned(kv, name, lease.id, value)

        assert listed(call, name)["holders"][0]["value"] == value.decode(errors="backslashreplace")


@needs("etcdctl")
def test_release_ends_the_session_of_a_go_program(call: Command, kv: Client, name: str) -> None:
    command = ["etcdctl", "--endpoints", kv.endpoints[0], "lock", "--ttl=3", name]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as holder:
        try:
            wait_for(lambda: kv.count(prefix=name))
            assert listed(call, name)["holders"][0]["process"] is None

            assert call("release", name).code == 0

            assert b"session expired" in holder.communicate(timeout=WAIT_S)[1]
        finally:
            holder.kill()


def test_a_lock_is_read_again_only_at_the_border_of_a_page_or_with_a_large_value(
    call: Command, kv: Client, name: str
) -> None:
    values = {"a": b"", "b": b"", "b/inner": b"", "large": bytes(2000), "z": b""}
    with kv.lease(600) as one, kv.lease(600) as other:
        for lease in sorted((one.id, other.id), reverse=True):
            for part, value in values.items():
                enter_unsigned(kv, f"{name}/{part}", lease, value)
        kv.put(f"{name}/b/abc", "data")

        found = finished(find_locks(kv._sender, name.encode()))
        together = [json.loads(line) for line in call("list", name, "-w", "json").out.splitlines()]

        assert [items is not None for items in found.values()] == [False, True, True, False, False]
        assert together[1] == json.loads(call("list", f"{name}/b/{max(one.id, other.id):x}", "-w", "json").out)
        assert [(len(lock["holders"]), lock["waiting"]) for lock in together] == [(1, 1)] * len(values)
