"""Calls that arrive while authentication is being enabled: nobody with a valid login is refused.

A *side* is a server with the tokens of its users.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.errors import NO_LEADER, Unavailable
from raftkv.net.listeners.exchange import Identity
from raftkv.pb import auth_pb2
from raftkv.server.auth.access import Access
from raftkv.server.auth.authentication import Authenticator
from raftkv.state.auth import ANONYMOUS, Caller, UserTable
from raftkv.state.auth.caller import INVALID_TOKEN_CALLER
from raftkv.state.auth.tokens import Tokens
from tests.certificate_files import Authority
from tests.server.grpc_api import Failed
from tests.server.process import Servers
from tests.server.watching import watching
from tests.state.auth.signing_in import READ_WRITE, ServerWithUsers
from tests.state.auth.support import change, changes_enabling_auth, user_table_after
from tests.state.auth.test_certificates import with_certificate


class Lagging:
    """A fake node that applies its missing log entries when a quorum is asked."""

    def __init__(self, missing: UserTable) -> None:
        self.users = UserTable()
        self.missing = missing
        self.reads = 0

    async def read(self, _job: object, *, timeout_s: float) -> None:
        assert timeout_s > 0
        self.reads += 1
        self.users = self.missing


def call_with(token: str) -> Any:
    return SimpleNamespace(metadata=(("token", token),), identity=None)


def call_by(name: str) -> Any:
    return SimpleNamespace(metadata=(), identity=Identity(common_name=name))


async def test_a_node_that_lags_behind_knows_a_new_login_after_asking_a_quorum() -> None:
    node = Lagging(user_table_after(changes_enabling_auth()))
    authenticator = Authenticator(node, users=lambda: node.users, tokens=Tokens)  # type: ignore[arg-type]
    root = Caller("root", node.missing.revision)
    call = call_with(authenticator.issue_local_token(root))

    assert authenticator.find(call, Access.BY_KEYS) is None
    assert await authenticator.authenticate(call, Access.BY_KEYS, timeout_s=1.0) == root


@pytest.mark.parametrize("applied", [[], changes_enabling_auth()], ids=["authentication is off", "an earlier login"])
def test_a_certificate_is_a_login_at_a_node_that_lags_behind(applied: list[Any]) -> None:
    """Nothing in the call tells the node that it lags behind, so the node does not ask a quorum."""
    missing = user_table_after([*changes_enabling_auth(), change("disable"), change("enable")])
    authenticator = Authenticator(
        Lagging(missing), users=lambda: user_table_after(applied), tokens=Tokens, takes_certificates=True
    )  # type: ignore[arg-type]

    caller = authenticator.find(call_by("root"), Access.BY_KEYS)

    assert caller is not None
    assert missing.rights_of(caller).is_root


async def test_a_token_costs_one_confirmation_while_authentication_is_off() -> None:
    node = Lagging(UserTable())
    authenticator = Authenticator(node, users=lambda: node.users, tokens=Tokens)  # type: ignore[arg-type]

    callers = [await authenticator.authenticate(call_with("old"), Access.BY_KEYS, timeout_s=1.0) for _ in range(3)]

    assert (callers, node.reads) == ([ANONYMOUS] * 3, 1)


async def test_without_a_quorum_a_new_token_is_not_taken_for_no_login_while_authentication_is_off() -> None:
    """A watch stream looks up an unknown token again, but never a caller without a login."""

    class CutOff:
        async def read(self, _job: object, *, timeout_s: float) -> None:
            raise Unavailable(NO_LEADER)

    authenticator = Authenticator(CutOff(), users=UserTable, tokens=Tokens)  # type: ignore[arg-type]

    assert await authenticator.authenticate(call_with("new"), Access.BY_WATCH, timeout_s=0.1) == INVALID_TOKEN_CALLER


@pytest.fixture
def certified(servers: Servers, tmp_path: Path) -> Iterator[Callable[[str], ServerWithUsers]]:
    """A node without authentication, and a function that connects a user with a certificate."""
    ca = Authority(tmp_path / "ca")
    pair = ca.issue("node", hosts=["127.0.0.1"])
    port = servers.ports(1)[0]
    files = ("--cert-file", str(pair[0]), "--key-file", str(pair[1]), "--trusted-ca-file", str(ca.file))
    servers.start("--listen-client-urls", f"https://127.0.0.1:{port}", *files, "--client-cert-auth").ready()
    with ExitStack() as stack:

        def connect(name: str) -> ServerWithUsers:
            side = with_certificate(ca, f"127.0.0.1:{port}", name)
            stack.callback(side.close)
            return side

        yield connect


def add_user(root: ServerWithUsers, name: str) -> None:
    """Add a user with a role of the same name."""
    assert not isinstance(root.auth("UserAdd", name=name, options=auth_pb2.UserAddOptions(no_password=True)), Failed)
    assert not isinstance(root.auth("UserGrantRole", user=name, role=name), Failed)


@pytest.mark.long
def test_a_watch_with_a_certificate_continues_when_authentication_is_enabled(
    certified: Callable[[str], ServerWithUsers],
) -> None:
    root, bob = certified("root"), certified("bob")
    root.add_role("bob", (b"bob/", b"bob0", READ_WRITE))
    add_user(root, "root")
    add_user(root, "bob")

    with watching(bob.api) as stream:
        assert stream.created(b"bob/1").created
        assert not isinstance(root.auth("AuthEnable"), Failed)
        assert not isinstance(root.api.put(b"bob/1", b"v"), Failed)

        assert [event.kv.key for event in stream.next().events] == [b"bob/1"]
        assert stream.created(b"bob/2").cancel_reason == ""
        assert "permission denied" in stream.created(b"eve").cancel_reason


@pytest.mark.long
def test_a_watch_stream_from_before_its_user_was_added_accepts_watches(
    certified: Callable[[str], ServerWithUsers],
) -> None:
    root, bob = certified("root"), certified("bob")
    root.add_role("bob", (b"bob/", b"bob0", READ_WRITE))
    add_user(root, "root")
    assert not isinstance(root.auth("AuthEnable"), Failed)

    with watching(bob.api) as stream:
        assert "invalid auth token" in stream.created(b"bob/1").cancel_reason
        add_user(root, "bob")

        assert stream.created(b"bob/1").cancel_reason == ""
