"""Semaphores on etcd and on raftkv."""

from __future__ import annotations

import asyncio
import threading
import uuid

import pytest

import raftkv
import raftkv.aio
from tests.support import WAIT_S

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


async def test_a_semaphore_has_as_many_holders_as_slots(endpoint: str, name: str) -> None:
    holders, most = 0, 0

    async with raftkv.aio.connect(endpoint) as kv, raftkv.aio.connect(endpoint) as other:

        async def work(client: raftkv.AsyncClient) -> None:
            nonlocal holders, most
            async with client.semaphore(name, 3) as slot:
                holders += 1
                most = max(most, holders)
                slot.require()
                await asyncio.sleep(0.02)
                holders -= 1

        async with asyncio.timeout(WAIT_S):
            await asyncio.gather(*(work(client) for client in (kv, other) for _ in range(8)))

    assert most == 3


def test_a_shared_semaphore_gives_each_thread_a_slot(kv: raftkv.Client, name: str) -> None:
    together = threading.Barrier(2, timeout=WAIT_S)
    semaphore = kv.semaphore(name, 2, timeout=WAIT_S)

    def work() -> None:
        with semaphore:
            together.wait()

    threads = [threading.Thread(target=work) for _ in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert not together.broken
    assert kv.count(prefix=f"{name}/") == 0


def test_a_slot_is_free_when_its_key_is_deleted(kv: raftkv.Client, name: str) -> None:
    kv.put(f"{name}/data", "is no holder")

    def lose() -> None:
        with kv.semaphore(name, 1) as slot:
            kv.delete(slot.key)
            with kv.semaphore(name, 1, timeout=WAIT_S):
                pass

    with pytest.raises(raftkv.LeaseLost):
        lose()


def test_waiting_for_a_slot_has_a_time_limit(kv: raftkv.Client, name: str) -> None:
    with kv.semaphore(name, 1), pytest.raises(raftkv.DeadlineExceeded, match="free"):  # noqa: SIM117
        with kv.semaphore(name, 1, timeout=2):
            pass
    with kv.semaphore(name, 1, timeout=0):
        pass


def test_a_semaphore_needs_a_whole_number_of_slots(kv: raftkv.Client) -> None:
    with pytest.raises(raftkv.ConfigError, match="slots is 0; it must be a whole number greater than 0"):
        kv.semaphore("render", 0)


@pytest.mark.parametrize("own", ["0", "z", "0/{lease:x}"])
def test_data_below_a_semaphore_neither_fills_it_nor_hides_a_holder(kv: raftkv.Client, name: str, own: str) -> None:
    slots = kv.semaphore(name, 2, timeout=0)
    with kv.lease(60) as lease:
        kv.put(f"{name}/{own.format(lease=lease.id)}", "mine", lease=lease)
        with slots, slots, pytest.raises(raftkv.DeadlineExceeded), slots:
            pass
