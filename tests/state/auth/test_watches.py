"""Watches need read permission, and end when it is revoked.

A *side* is a server with the tokens of its users, and `by` names the user who makes a call.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.pb import rpc_pb2
from tests.server.grpc_api import Failed
from tests.server.watching import watching
from tests.state.auth.signing_in import READ, READ_WRITE, ServerWithUsers

pytestmark = pytest.mark.long

DENIED = "rpc error: code = PermissionDenied desc = etcdserver: permission denied"
EMPTY = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty"


def watch(key: bytes, range_end: bytes = b"") -> rpc_pb2.WatchRequest:
    return rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=key, range_end=range_end))


@pytest.fixture(scope="module")
def sides() -> Iterator[list[ServerWithUsers]]:
    """Three nodes. bob may read keys that begin with `a`, and read and write `b`."""
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        cluster.up()
        sides = [ServerWithUsers(endpoint) for endpoint in cluster.endpoints.values()]
        sides[0].add_role("a", (b"a", b"b", READ))
        sides[0].add_role("b", (b"b", b"", READ_WRITE))
        sides[0].add_user("bob", "a", "b")
        sides[0].enable_auth()
        assert not isinstance(sides[0].sign_in("bob"), Failed)
        for side in sides:
            side.tokens = sides[0].tokens
        yield sides
        for side in sides:
            side.close()


def test_a_watch_without_read_permission_is_refused_and_its_stream_stays_open(sides: list[ServerWithUsers]) -> None:
    """CVE-2026-73499, GHSA-xg4h-6gfc-h4m8: with permission to read one key, all keys after it could be watched."""
    side = sides[1]
    with watching(side.api, side.shown("bob")) as stream:
        for key, range_end, reason in (
            (b"a", b"\0", DENIED),
            (b"", b"\0", DENIED),
            (b"a", b"bb", DENIED),
            (b"c", b"", DENIED),
            (b"a", b"b\0", ""),
            (b"b", b"", ""),
        ):
            stream.send(watch(key, range_end))
            answer = stream.next()
            assert (answer.created, answer.canceled, answer.cancel_reason) == (True, bool(reason), reason), key
    with watching(side.api) as stream:
        stream.send(watch(b"a"))
        assert stream.next().cancel_reason == EMPTY


@pytest.mark.parametrize("number", range(3))
def test_a_revoked_permission_cancels_only_the_watches_that_need_it(sides: list[ServerWithUsers], number: int) -> None:
    root, side = sides[0], sides[number]
    side.api.get(b"b", metadata=side.shown("bob"))  # Wait until the node has applied the writes of earlier tests.
    with watching(side.api, side.shown("bob")) as stream:
        stream.send(watch(b"a", b"b"))
        stream.send(watch(b"b"))
        ids = [stream.next().watch_id for _ in range(2)]
        for key in (b"a1", b"b"):
            assert not isinstance(root.api.put(key, b"before", metadata=root.shown("root")), Failed)
            assert [event.kv.key for event in stream.next().events] == [key]

        root.auth("UserRevokeRole", "root", name="bob", role="a")
        for key in (b"a1", b"b"):
            assert not isinstance(root.api.put(key, b"after", metadata=root.shown("root")), Failed)

        ended, told = sorted((stream.next(), stream.next()), key=lambda response: not response.canceled)
        assert (ended.watch_id, ended.canceled, ended.cancel_reason) == (ids[0], True, DENIED)
        assert 0 < ended.compact_revision <= told.header.revision - 1, "a client that resumes there must miss nothing"
        assert [(event.kv.key, event.kv.value) for event in told.events] == [(b"b", b"after")]
    root.auth("UserGrantRole", "root", user="bob", role="a")


def test_watches_of_a_deleted_user_are_canceled(sides: list[ServerWithUsers]) -> None:
    root, side = sides[0], sides[2]
    root.add_user("eve", "a", by="root")
    assert not isinstance(side.sign_in("eve"), Failed)
    with watching(side.api, side.shown("eve")) as stream:
        stream.send(watch(b"a"))
        assert stream.next().created

        root.auth("UserDelete", "root", name="eve")

        assert "invalid auth token" in stream.next().cancel_reason
    assert side.api.get(b"a", metadata=side.shown("eve")).code == "UNAUTHENTICATED"
