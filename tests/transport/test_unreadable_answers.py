"""A malformed response from a peer's address counts as a failure of that peer alone.

A roster is the member table that one node sends to another.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import grpc
import pytest

from raftkv.errors import Outcome, PeerError, RequestError, Unavailable
from raftkv.pb import peer_pb2, store_pb2
from raftkv.raft.messages import InstallSnapshot
from raftkv.raft.types import Membership, SnapshotMeta
from raftkv.transport.discovery import ask_for_roster, forward_change
from raftkv.transport.peer_calls import ask_for_hash
from raftkv.transport.snapshot_stream import send_snapshot
from tests.support import free_port

UNREADABLE = b"\xff\xff\xff"


class _AnswersAll(grpc.GenericRpcHandler):
    def __init__(self, answer: bytes) -> None:
        self._answer = answer

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any]:
        async def answer_all(requests: AsyncIterator[bytes], _context: Any) -> bytes:
            async for _ in requests:
                pass
            return self._answer

        return grpc.stream_unary_rpc_method_handler(answer_all)


@pytest.fixture
async def answering(request: pytest.FixtureRequest) -> AsyncIterator[str]:
    """The address of something that answers every call with the same bytes."""
    port = free_port()
    server = grpc.aio.server()
    server.add_generic_rpc_handlers((_AnswersAll(request.param),))
    server.add_insecure_port(f"127.0.0.1:{port}")
    await server.start()
    yield f"127.0.0.1:{port}"
    await server.stop(None)


@pytest.mark.parametrize("answering", [UNREADABLE], indirect=True)
async def test_a_malformed_member_table_is_an_error(answering: str) -> None:
    """gRPC returns None for a response that it cannot parse. Using it would stop the node that asked."""
    with pytest.raises(PeerError, match="malformed response"):
        await ask_for_roster(answering, peer_pb2.Roster())


@pytest.mark.parametrize("answering", [UNREADABLE, b""], indirect=True, ids=["unreadable", "empty"])
async def test_a_change_with_an_empty_response_has_an_unknown_outcome(answering: str) -> None:
    with pytest.raises(Unavailable) as caught:
        await forward_change(answering, 7, store_pb2.MemberChange(remove=5), timeout_s=5)
    assert caught.value.outcome is Outcome.UNKNOWN


@pytest.mark.parametrize("answering", [UNREADABLE], indirect=True)
async def test_a_malformed_hash_response_is_an_error(answering: str) -> None:
    with pytest.raises(RequestError, match="malformed response"):
        await ask_for_hash(answering, 0, timeout_s=5)


@pytest.mark.parametrize("answering", [UNREADABLE], indirect=True)
async def test_a_malformed_snapshot_result_is_an_error(answering: str, tmp_path: Path) -> None:
    path = tmp_path / "snapshot"
    path.write_bytes(b"state")
    meta = SnapshotMeta(index=1, term=1, membership=Membership(voters=frozenset({1, 2})))
    message = InstallSnapshot(sender=1, receiver=2, term=1, snapshot=meta)

    with pytest.raises(PeerError, match="malformed response"):
        await send_snapshot(answering, peer_pb2.Hello(), message, path)
