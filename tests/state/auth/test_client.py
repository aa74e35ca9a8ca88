"""`raftkv.connect(user=…, password=…)` signs in by itself, and again if its token becomes invalid.

`ours` is a raftkv node. A *side* is a server with the tokens of its users.
"""

from __future__ import annotations

import asyncio
import pickle
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import raftkv
import raftkv.aio
from raftkv.lab.cluster import LocalCluster
from raftkv.system.process import wait_until
from tests.needs import needs
from tests.server.grpc_api import Failed
from tests.state.auth.signing_in import PASSWORD, READ_WRITE, ServerWithUsers
from tests.support import WAIT_S

BOB = {"user": "bob", "password": PASSWORD.format(name="bob")}


def with_bob(side: ServerWithUsers) -> ServerWithUsers:
    side.add_role("bob", (b"bob/", b"bob0", READ_WRITE))
    side.add_user("bob", "bob")
    side.enable_auth()
    return side


@pytest.fixture(params=["ours", pytest.param("theirs", marks=needs("etcd"))])
def side(request: pytest.FixtureRequest) -> ServerWithUsers:
    return with_bob(request.getfixturevalue(request.param))


@pytest.mark.long
def test_a_client_has_the_permissions_of_its_user(side: ServerWithUsers) -> None:
    with raftkv.connect(side.api.endpoint, **BOB, timeout=WAIT_S) as kv:
        with kv.watch(prefix="bob/") as watch:
            kv.put("bob/1", "v")
            assert [event.item.text for event in watch.next(timeout=20)] == ["v"]
        with kv.lock("bob/lock", ttl=10):
            assert kv.get("bob/1") is not None
        with pytest.raises(raftkv.PermissionDenied):
            kv.put("eve/1", "v")
        with pytest.raises(raftkv.PermissionDenied), kv.watch(prefix="eve/") as watch:
            watch.next(timeout=20)


@pytest.mark.long
async def test_watches_and_get_many_work_with_limited_permissions(side: ServerWithUsers) -> None:
    def in_threads() -> None:
        with raftkv.connect(side.api.endpoint, **BOB, timeout=WAIT_S) as kv:
            watch = kv.watch("bob/1")
            kv.put("bob/1", "before it is entered")
            with watch:
                assert [event.text for event in watch.next(timeout=20)] == ["before it is entered"]
            assert list(kv.get_many(["bob/1", "bob/2"])) == ["bob/1", "bob/2"]

    await asyncio.to_thread(in_threads)
    async with raftkv.aio.connect(side.api.endpoint, **BOB, timeout=WAIT_S) as akv:
        events = akv.watch(prefix="bob/")
        await akv.put("bob/1", "before it is entered")
        async with events:
            assert [event.text for event in await events.next(timeout=20)] == ["before it is entered"]
        assert list(await akv.get_many(["bob/1", "bob/2"])) == ["bob/1", "bob/2"]


@pytest.mark.long
def test_a_client_signs_in_again_when_its_token_is_invalid(side: ServerWithUsers) -> None:
    with raftkv.connect(side.api.endpoint, **BOB, timeout=WAIT_S) as kv, kv.watch(prefix="bob/") as watch:
        kv.put("bob/1", "before")
        watch.next(timeout=20)
        side.auth("AuthDisable", "root")
        side.auth("AuthEnable")

        with ThreadPoolExecutor(8) as threads:
            list(threads.map(lambda number: kv.put(f"bob/{number}", "after"), range(50)))
            assert all(threads.map(lambda number: kv.exists(f"bob/{number}"), range(50)))

        seen = sum((watch.next(timeout=20).events for _ in range(50)), ())
        assert {event.item.text for event in seen} == {"after"}


@pytest.mark.long
def test_a_wrong_password_is_an_immediate_error(side: ServerWithUsers) -> None:
    with (
        raftkv.connect(side.api.endpoint, user="bob", password="wrong", timeout=60) as kv,
        pytest.raises(raftkv.RequestError, match="authentication failed") as refused,
    ):
        kv.put("bob/1", "v")
    assert refused.value.outcome is raftkv.Outcome.NOT_APPLIED


@pytest.mark.long
def test_a_login_is_read_from_the_environment_and_passed_to_child_processes(
    ours: ServerWithUsers, monkeypatch: pytest.MonkeyPatch
) -> None:
    with_bob(ours)
    monkeypatch.setenv("RAFTKV_ENDPOINTS", ours.api.endpoint)
    monkeypatch.setenv("RAFTKV_USER", "bob")
    monkeypatch.setenv("RAFTKV_PASSWORD", BOB["password"])
    with raftkv.connect() as kv, pickle.loads(pickle.dumps(kv)) as other:
        assert kv.put("bob/1", "v").revision < other.put("bob/1", "v").revision
    with pytest.raises(raftkv.ConfigError, match="together"):
        raftkv.connect(ours.api.endpoint, user="bob")


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        cluster.up()
        yield cluster


@pytest.mark.long
def test_clients_stay_signed_in_through_a_failover(cluster: LocalCluster) -> None:
    leader = cluster.wait_for_leader()
    others = [name for name in cluster.endpoints if name != leader]
    side = with_bob(ServerWithUsers(cluster.endpoints[others[0]]))
    endpoints = ",".join(cluster.endpoints[name] for name in (leader, *others))
    with raftkv.connect(endpoints, **BOB, timeout=WAIT_S) as kv:
        before = kv.put("bob/1", "v").revision
        cluster.kill(leader)

        assert [kv.put("bob/1", str(number), timeout=30).revision for number in range(20)] == [
            before + 1 + number for number in range(20)
        ]
    cluster.start([leader])
    assert wait_until(lambda: not isinstance(ServerWithUsers(cluster.endpoints[leader]).sign_in("bob"), Failed), 30)
    side.close()
