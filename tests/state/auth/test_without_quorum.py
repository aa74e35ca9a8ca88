"""Logins without a quorum: the last member checks them itself for a limited time.

The doctor is the health check `raftkv doctor`. A *side* is a server with the tokens of its users.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import raftkv
from raftkv.cli.main import run
from raftkv.errors import NO_LEADER, UNKNOWN_LOGIN, USER_NOT_FOUND, Unavailable
from raftkv.lab.cluster import LocalCluster
from raftkv.server.auth import logins_without_quorum
from raftkv.server.auth.access import Access
from raftkv.server.auth.authentication import Authenticator
from raftkv.server.auth.logins_without_quorum import UNCONFIRMED_S_MAX, LocalTokens
from raftkv.state.auth import Caller
from raftkv.state.auth.tokens import Tokens, digest_of
from tests.server.gateway.http import Http
from tests.server.grpc_api import Failed
from tests.server.watching import watching
from tests.state.auth.signing_in import PASSWORD, READ_WRITE, ServerWithUsers
from tests.state.auth.support import changes_enabling_auth, user_table_after
from tests.support import wait_for

ROOT = {"user": "root", "password": PASSWORD.format(name="root")}


def read(side: ServerWithUsers, by: str, key: bytes, *, serializable: bool = True) -> Any:
    return side.call("etcdserverpb.KV", "Range", by, key=key, serializable=serializable)


@pytest.fixture(scope="module")
def survivor() -> Iterator[ServerWithUsers]:
    """The last running member of two. Root signed in before the other one was killed."""
    with LocalCluster.temporary(nodes=2, proxy=False) as cluster:
        cluster.up()
        side = ServerWithUsers(cluster.endpoint("n1"))
        side.add_role("bob", (b"bob/", b"bob0", READ_WRITE))
        side.add_user("bob", "bob")
        side.enable_auth()
        assert not isinstance(side.api.put(b"soup", b"hot", metadata=side.shown("root")), Failed)
        cluster.kill("n2")
        wait_for(lambda: side.api.put(b"soup", b"cold", metadata=side.shown("root")).text == NO_LEADER)
        yield side
        side.close()


@pytest.mark.rotated
@pytest.mark.parametrize(
    ("command", "exit_code", "text"),
    [
        ("doctor", 2, "there is no quorum"),
        ("why", 0, "records of n1"),
        ("endpoint status", 0, "no leader"),
        ("endpoint hashkv", 0, ""),
        ("member list", 0, "n2"),
        ("get soup --consistency=s", 0, "hot"),
        ("snapshot save --allow-stale {directory}/soup.db", 0, "Snapshot saved"),
        ("top --once", 0, "no quorum"),
        ("defrag", 0, "Finished"),
    ],
)
def test_a_command_with_a_login_works_without_a_quorum(
    survivor: ServerWithUsers,
    command: str,
    exit_code: int,
    text: str,
    tmp_path: Path,
    capfd: pytest.CaptureFixture[str],
) -> None:
    login = ["--endpoints", survivor.api.endpoint, "--user", f"{ROOT['user']}:{ROOT['password']}"]

    code = run([*login, *command.format(directory=tmp_path).split()])

    shown = capfd.readouterr()
    assert (code, text in shown.out) == (exit_code, True), shown


@pytest.mark.long
def test_a_python_client_with_a_login_reads_without_a_quorum(survivor: ServerWithUsers, tmp_path: Path) -> None:
    with raftkv.connect(survivor.api.endpoint, **ROOT, timeout=10) as kv:
        assert kv.get("soup", serializable=True).text == "hot"
        assert kv.status()
        assert kv.snapshot(tmp_path / "soup.db", allow_stale=True)


@pytest.mark.long
def test_the_page_accepts_a_login_without_a_quorum(survivor: ServerWithUsers) -> None:
    http = Http(f"http://{survivor.api.endpoint}")
    assert http.get("/page/live").status == 401

    token = http.post("/v3/auth/authenticate", {"name": "root", "password": ROOT["password"]}).json["token"]

    with http.open("GET", "/page/live", headers={"Authorization": token}) as page:
        assert page.status == 200
        assert b"event: cluster\n" in (page.readline() for _ in range(12))


@pytest.mark.long
def test_without_a_quorum_every_user_keeps_the_same_rights(survivor: ServerWithUsers) -> None:
    assert survivor.sign_in("bob", "wrong").code == "INVALID_ARGUMENT"
    assert survivor.sign_in("eve").code == "INVALID_ARGUMENT"
    assert not isinstance(survivor.sign_in("bob"), Failed)

    survivor.tokens["unknown"] = "x"
    assert not isinstance(read(survivor, "bob", b"bob/1"), Failed)
    assert read(survivor, "bob", b"soup").code == "PERMISSION_DENIED"
    assert survivor.call("raftkv.report.Report", "Node", "bob").code == "PERMISSION_DENIED"
    assert read(survivor, "unknown", b"soup").text == UNKNOWN_LOGIN


@pytest.mark.long
def test_a_refused_watch_does_not_end_the_other_watches_without_a_quorum(survivor: ServerWithUsers) -> None:
    assert not isinstance(survivor.sign_in("bob"), Failed)

    with watching(survivor.api, survivor.shown("bob")) as stream:
        assert stream.created(b"bob/1").cancel_reason == ""
        assert "permission denied" in stream.created(b"soup").cancel_reason
        assert stream.created(b"bob/2").cancel_reason == ""


@pytest.mark.long
def test_a_removed_user_reads_old_data_at_a_cut_off_member_and_nothing_once_it_is_back() -> None:
    with LocalCluster.temporary(nodes=3) as cluster:
        cluster.up()
        here, there = (ServerWithUsers(cluster.endpoint(name)) for name in ("n1", "n3"))
        here.add_user("bob", "root")
        here.enable_auth()
        here.api.put(b"soup", b"hot", metadata=here.shown("root"))
        there.tokens = dict(here.tokens)
        wait_for(lambda: not isinstance(read(there, "root", b"soup", serializable=False), Failed))
        cluster.partition("n1,n2|n3")
        wait_for(lambda: here.auth("UserDelete", "root", name="bob") == Failed("FAILED_PRECONDITION", USER_NOT_FOUND))
        assert not isinstance(here.api.put(b"soup", b"secret", metadata=here.shown("root")), Failed)

        assert not isinstance(there.sign_in("bob"), Failed)
        assert read(there, "bob", b"soup").kvs[0].value == b"hot"
        cluster.heal()

        wait_for(lambda: read(there, "bob", b"soup") == Failed("UNAUTHENTICATED", UNKNOWN_LOGIN))
        assert there.sign_in("bob").code == "INVALID_ARGUMENT"
        here.close()
        there.close()


@pytest.mark.long
def test_a_member_that_was_cut_off_for_a_moment_accepts_a_new_token() -> None:
    with LocalCluster.temporary(nodes=3) as cluster:
        cluster.up()
        here, there = (ServerWithUsers(cluster.endpoint(name)) for name in ("n1", "n3"))
        here.enable_auth()
        wait_for(lambda: not isinstance(there.sign_in("root"), Failed))
        cluster.partition("n1,n2|n3")
        wait_for(lambda: read(there, "root", b"soup", serializable=False) == Failed("UNAVAILABLE", NO_LEADER))
        wait_for(lambda: not isinstance(here.sign_in("root"), Failed))
        there.tokens = dict(here.tokens)

        heal = threading.Timer(0.3, cluster.heal)
        heal.start()
        answer = read(there, "root", b"soup")
        heal.join()

        assert not isinstance(answer, Failed), answer
        here.close()
        there.close()


@pytest.mark.long
def test_a_cut_off_member_sends_a_new_password_to_the_others():
    with LocalCluster.temporary(nodes=3) as cluster:
        cluster.up()
        here, there = (ServerWithUsers(cluster.endpoint(name)) for name in ("n1", "n3"))
        here.enable_auth()
        wait_for(lambda: not isinstance(there.sign_in("root"), Failed))
        cluster.partition("n1,n2|n3")
        wait_for(lambda: read(there, "root", b"soup", serializable=False) == Failed("UNAVAILABLE", NO_LEADER))
        assert not isinstance(here.auth("UserChangePassword", "root", name="root", password="new"), Failed)
        endpoints = [cluster.endpoint(name) for name in ("n3", "n1")]

        assert there.sign_in("root", "new").code == "UNAVAILABLE"
        with raftkv.connect(endpoints, user="root", password="new") as kv:
            assert kv.get("soup") is None
        with pytest.raises(raftkv.InvalidArgument), raftkv.connect(endpoints, user="root", password="wrong") as kv:
            kv.get("soup")
        here.close()
        there.close()


class Quorum:
    """A fake that confirms reads or not."""

    answers = True

    async def read(self, _job: object, *, timeout_s: float) -> None:
        assert timeout_s > 0
        if not self.answers:
            raise Unavailable(NO_LEADER)


@pytest.mark.long
async def test_a_member_that_is_without_a_quorum_for_too_long_refuses_every_login() -> None:
    quorum, now = Quorum(), [0.0]
    users = user_table_after(changes_enabling_auth())
    authenticator = Authenticator(quorum, users=lambda: users, tokens=Tokens, token_ttl_s=2e5, clock=lambda: now[0])  # type: ignore[arg-type]
    token = authenticator.issue_local_token(Caller("root", users.revision))
    call: Any = SimpleNamespace(metadata=(("token", token),), identity=None)

    quorum.answers = False
    now[0] = UNCONFIRMED_S_MAX
    assert (await authenticator.newest_users(timeout_s=1.0)) == (users, False)
    assert authenticator.find(call, Access.ROOT)
    now[0] += 1
    with pytest.raises(Unavailable, match="24 hours"):
        await authenticator.newest_users(timeout_s=1.0)
    with pytest.raises(Unavailable, match="24 hours"):
        await authenticator.authenticate(call, Access.ROOT, timeout_s=1.0)

    quorum.answers = True
    assert (await authenticator.newest_users(timeout_s=1.0)) == (users, True)
    assert authenticator.find(call, Access.ROOT)


def test_a_local_token_is_valid_for_its_ttl_after_the_last_use() -> None:
    now = [0.0]
    tokens = LocalTokens(10.0, clock=lambda: now[0])
    used, unused = (digest_of(tokens.issue(Caller(name, 1))) for name in ("bob", "eve"))

    now[0] = 9.0
    assert tokens.find(used) == Caller("bob", 1)
    now[0] = 18.0

    assert (tokens.find(used), tokens.find(unused)) == (Caller("bob", 1), None)
    now[0] = 28.0
    assert tokens.find(used) is None


def test_the_longest_unused_local_token_gives_way_to_a_new_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logins_without_quorum, "LOCAL_TOKENS_MAX", 2)
    tokens = LocalTokens(10.0, clock=lambda: 0.0)
    first, second = (digest_of(tokens.issue(Caller("bob", 1))) for _ in range(2))
    assert tokens.find(first)

    third = digest_of(tokens.issue(Caller("bob", 1)))

    assert [tokens.find(one) is not None for one in (first, second, third)] == [True, False, True]
