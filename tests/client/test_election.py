"""Elections of the client on etcd and on raftkv, together with etcdctl."""

from __future__ import annotations

import asyncio
import signal
import threading
import uuid

import pytest

import raftkv
from tests.client.test_lease import TTL_S, revoke, wait_for_count
from tests.client.test_lock import etcdctl, wait_until_timeout
from tests.needs import needs
from tests.support import wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]
WAIT_S = 30.0


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


def test_a_leader_proclaims_and_resigns(kv: raftkv.Client, name: str) -> None:
    with kv.election(name) as election:
        assert election.leader() is None
        election.campaign("one")
        assert election.is_leader
        leader = election.leader()
        assert leader is not None
        assert (leader.key, leader.value, leader.create_revision) == (election.key, b"one", election.fencing_token)

        election.proclaim("two")
        election.campaign("three")
        assert kv.election(name).leader() == kv.get(election.key)
        assert kv.txn().when(election.fence, kv[election.key].value == b"three").commit().succeeded
        election.resign()
        assert not election.is_leader
        assert election.leader() is None
        with pytest.raises(RuntimeError, match="campaign first"):
            election.proclaim("four")
    assert kv.count(prefix=f"{name}/") == 0


def test_the_next_candidate_wins_when_the_leader_resigns(kv: raftkv.Client, name: str) -> None:
    tokens: list[int] = []

    def stand() -> None:
        with kv.election(name) as second:
            second.campaign("second", timeout=WAIT_S)
            tokens.append(second.fencing_token)

    candidate = threading.Thread(target=stand)
    with kv.election(name) as first:
        first.campaign("first")
        candidate.start()
        wait_for(lambda: kv.count(prefix=f"{name}/") == 2, "it does not stand")
        assert tokens == []
        with pytest.raises(raftkv.DeadlineExceeded, match="not elected"):
            wait_until_timeout(lambda wait_s: kv.election(name).campaign("third", timeout=wait_s))
        assert kv.count(prefix=f"{name}/") == 2
    candidate.join(WAIT_S)

    assert tokens > [first.fencing_token]


def test_a_leader_is_notified_when_its_lease_is_lost(kv: raftkv.Client, endpoint: str, name: str) -> None:
    told: list[raftkv.Election] = []
    election = kv.election(name, ttl=TTL_S, on_lost=told.append)
    election.campaign("me")
    revoke(endpoint, int(election.key.rpartition(b"/")[2], 16))

    assert election.lost.wait(WAIT_S)
    wait_for(lambda: told == [election], "nobody was told")
    with pytest.raises(raftkv.LeaseLost):
        election.proclaim("still me")
    assert not kv.txn().when(election.fence).commit().succeeded
    election.campaign("me again")
    assert election.is_leader
    election.resign()


def test_observe_returns_every_leader_and_proclamation(kv: raftkv.Client, name: str) -> None:
    first, second = kv.election(name), kv.election(name)
    with kv.election(name).observe() as leaders:
        with pytest.raises(raftkv.DeadlineExceeded):
            leaders.next(timeout=0.1)
        first.campaign("one")
        heard = [next(leaders).text]
        first.proclaim("two")
        heard.append(next(leaders).text)
        first.resign()
        second.campaign("three")
        heard.append(leaders.next(timeout=WAIT_S).text)
        second.resign()
    assert heard == ["one", "two", "three"]
    assert list(leaders) == []


async def test_the_async_client_supports_elections(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv, kv.election(name) as election:
        await election.campaign("one")
        heard = []
        async with election.observe() as leaders, asyncio.timeout(WAIT_S):
            async for leader in leaders:
                heard.append(leader.text)
                if len(heard) == 2:
                    break
                await election.proclaim("two")
        assert heard == ["one", "two"]
        assert not election.lost.is_set()
        rival = asyncio.create_task(kv.election(name).campaign("rival"))
        await wait_for_count(kv, f"{name}/", 2)
        rival.cancel()
        await asyncio.gather(rival, return_exceptions=True)
        assert await kv.count(prefix=f"{name}/") == 1


@needs("etcdctl")
def test_elections_work_together_with_etcdctl(kv: raftkv.Client, endpoint: str, name: str) -> None:
    with etcdctl(endpoint, "elect", name, "theirs") as theirs:
        wait_for(lambda: kv.count(prefix=f"{name}/") == 1, "etcdctl does not lead")
        with kv.election(name) as ours:
            leader = ours.leader()
            assert leader is not None
            assert leader.text == "theirs"
            with pytest.raises(raftkv.DeadlineExceeded):
                wait_until_timeout(lambda wait_s: ours.campaign("ours", timeout=wait_s))
            theirs.send_signal(signal.SIGINT)
            ours.campaign("ours", timeout=WAIT_S)


@pytest.mark.parametrize("overlaps", [False, True], ids=["one after the other", "from the queue"])
def test_a_slow_observer_gets_the_leaders_that_have_resigned_meanwhile(kv, name, overlaps):
    first, second, third = (kv.election(name) for _ in range(3))
    first.campaign("one")
    with first.observe() as leaders:
        assert next(leaders).text == "one"
        waiting = threading.Thread(target=second.campaign, args=["two"])
        if not overlaps:
            first.resign()
        waiting.start()
        wait_for(lambda: kv.count(prefix=f"{name}/") == 1 + overlaps)
        first.resign()
        waiting.join()
        second.proclaim("two again")
        second.resign()
        third.campaign("three")
        third.resign()

        assert [leaders.next(timeout=WAIT_S).text for _ in range(3)] == ["two", "two again", "three"]


def test_an_observer_continues_with_the_current_leader_after_a_compaction(kv, name):
    election = kv.election(name)
    election.campaign("one")
    with election, election.observe() as leaders:
        assert next(leaders).text == "one"
        for value in "two", "three":
            election.resign()
            election.campaign(value)
        kv.compact(kv.put(f"{name}-other", "").revision)

        assert leaders.next(timeout=WAIT_S).text == "three"
