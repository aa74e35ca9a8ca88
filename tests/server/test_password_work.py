"""Equal password checks share a hash, and that makes guessing no faster."""

from __future__ import annotations

import asyncio
import threading

import pytest

from raftkv.errors import ResourceExhausted
from raftkv.server.auth import password_work
from raftkv.server.auth.password_work import WAITING_MAX, PasswordWork
from tests.node.support import run_pending_callbacks
from tests.support import PROGRAM_S


class Hashes:
    """Replaces the hash function: a password is right if it equals the stored hash."""

    def __init__(self):
        self.passwords = []
        self.may_end = threading.Event()
        self.may_end.set()
        self._loop = asyncio.get_running_loop()

    def __call__(self, password, kept):
        self.passwords.append(password)
        # Outlast the caller's turn, as a real hash does. Otherwise, Python 3.14 returns before the callbacks have run.
        next_turn = threading.Event()
        self._loop.call_soon_threadsafe(next_turn.set)
        assert next_turn.wait(PROGRAM_S)
        assert self.may_end.wait(PROGRAM_S)
        return password == kept


@pytest.fixture
async def hashes(monkeypatch):
    hashes = Hashes()
    monkeypatch.setattr(password_work.passwords, "is_right", hashes)
    yield hashes
    hashes.may_end.set()


@pytest.fixture
def work():
    work = PasswordWork()
    yield work
    work.close()


async def test_more_equal_logins_than_the_queue_holds_cost_one_hash(work, hashes):
    together = await asyncio.gather(*(work.is_right("bob", "pw", "pw") for _ in range(2 * WAITING_MAX)))

    assert all(together)
    assert await work.is_right("bob", "pw", "pw")
    assert hashes.passwords == ["pw"]


async def test_a_wrong_password_is_hashed_each_time_and_does_not_evict_the_right_one(work, hashes):
    results = [await work.is_right("bob", password, "pw") for password in ("pw", "no", "no", "pw")]

    assert results == [True, False, False, True]
    assert hashes.passwords == ["pw", "no", "no"]


async def test_a_remembered_password_does_not_match_another_stored_hash(work, hashes):
    assert await work.is_right("bob", "old", "old")

    assert not await work.is_right("bob", "old", "new")
    assert await work.is_right("bob", "new", "new")


async def test_unknown_users_share_no_hash_that_would_reveal_them(work, hashes):
    await asyncio.gather(*(work.is_right(user, "guess", "nobody's") for user in ("ann", "bob")))

    assert hashes.passwords == ["guess", "guess"]


async def test_a_remembered_password_waits_for_an_abandoned_guess_of_its_user_only(work, hashes):
    for user in ("ann", "bob"):
        await work.is_right(user, "pw", "pw")
    hashes.may_end.clear()
    guess = asyncio.create_task(work.is_right("bob", "no", "pw"))
    await run_pending_callbacks()
    guess.cancel()

    ann, bob = (asyncio.create_task(work.is_right(user, "pw", "pw")) for user in ("ann", "bob"))
    await run_pending_callbacks()

    assert (ann.done(), bob.done()) == (True, False)
    hashes.may_end.set()
    assert await bob


async def test_a_full_queue_refuses_right_and_wrong_passwords_alike(work, hashes):
    await work.is_right("bob", "pw", "pw")
    hashes.may_end.clear()
    waiting = asyncio.gather(*(work.is_right("ann", str(number), "pw") for number in range(WAITING_MAX)))
    await run_pending_callbacks()

    for password in ("pw", "no"):
        with pytest.raises(ResourceExhausted):
            await work.is_right("bob", password, "pw")

    hashes.may_end.set()
    assert not any(await waiting)
    assert await work.is_right("bob", "pw", "pw")


async def test_a_login_that_gives_up_does_not_end_the_check_that_others_share(work, hashes):
    hashes.may_end.clear()
    first, second = (asyncio.create_task(work.is_right("bob", "pw", "pw")) for _ in range(2))
    await run_pending_callbacks()

    first.cancel()
    await run_pending_callbacks()
    hashes.may_end.set()

    assert await second


async def test_the_user_with_the_oldest_login_is_evicted_first(work, hashes, monkeypatch):
    monkeypatch.setattr(password_work, "REMEMBERED_MAX", 2)

    for user in "abacab":
        await work.is_right(user, user, user)

    assert hashes.passwords == list("abcb")
