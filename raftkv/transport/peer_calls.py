"""Single requests between members, each on a connection of its own instead of their long-lived stream.

The peer port also serves some methods of the client API, so members need no access to each other's client ports.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Literal

from google.protobuf.message import DecodeError, Message

from raftkv.errors import Code, Outcome, PeerError, RequestError, Unavailable, request_error
from raftkv.net.hindrance import FailureKind
from raftkv.net.listeners.call import Call, Response
from raftkv.net.listeners.rpc import MethodCounts, Rpc, parsed
from raftkv.pb import rpc_pb2
from raftkv.pb.services import Method, method_at
from raftkv.transport.dialing import DIAL_WAIT_S, PEER, ClientContext, dial
from raftkv.transport.peer_stream import NotConnected

SHARED_CALL_S: Final = 5.0
"""Timeout for a client API method that another member calls, if that member has set no deadline."""
HASH_S: Final = 60.0
"""Timeout for HashKV if the caller sent no deadline."""

LocalMethod = Callable[[str, Message, float], Awaitable[Any]]
"""Calls a client API method on this node, given its path, the request, and a timeout in seconds."""
HashMethod = Literal["CheckData", "HashKV"]
HashKV = Callable[[rpc_pb2.HashKVRequest, float], Awaitable[rpc_pb2.HashKVResponse]]


# Client ---------------------------------------------------------------------------------------------------------------


async def call_peer(
    address: str, name: str, request: Message, *, timeout_s: float, tls: ClientContext | None = None
) -> Any:
    """Call a method of the peer service at `host:port`.

    Raises:
        NotConnected: no response arrived. The message has the reason, and `because` adds its kind.
        RequestError: the peer refused, or its response is malformed.
    """
    return await call_method(address, PEER[name], request, timeout_s=timeout_s, tls=tls)


async def call_method(
    address: str, method: Method, request: Message, *, timeout_s: float, tls: ClientContext | None = None
) -> Any:
    """Call any method that the member serves on its peer port. See `call_peer`."""
    stream = await dial(address, method.path, timeout_s=timeout_s, tls=tls, wait_s=min(timeout_s, DIAL_WAIT_S))
    try:
        stream.send(request.SerializeToString())
        stream.finish()
        async with asyncio.timeout(stream.extended(timeout_s)):
            response = await stream.receive()
        return method.response_type.FromString(response)
    except TimeoutError:
        raise NotConnected(f"no response within {timeout_s:g} s").because(FailureKind.SILENCE) from None
    except DecodeError:
        raise RequestError("malformed response", code=Code.INTERNAL) from None
    except PeerError:
        if stream.status is None or not stream.status[0]:
            raise
        raise request_error(*stream.status) from None
    finally:
        stream.close()


async def ask_for_hash(
    address: str, revision: int, *, timeout_s: float, tls: ClientContext | None = None, method: HashMethod = "HashKV"
) -> rpc_pb2.HashKVResponse:
    """Return the hash of a member's data, to compare it with the hashes of other members.

    Raises:
        RequestError: the member refused, or did not respond.
    """
    request = rpc_pb2.HashKVRequest(revision=revision)
    try:
        response: rpc_pb2.HashKVResponse = await call_peer(address, method, request, timeout_s=timeout_s, tls=tls)
    except PeerError as error:
        raise Unavailable(f"{address}: {error}", outcome=Outcome.NOT_APPLIED) from None
    return response


# Server ---------------------------------------------------------------------------------------------------------------


def peer_rpc(name: str, serve: Callable[[Any, Call], Awaitable[Message]]) -> Rpc:
    """Return the `Rpc` that serves a method of the peer service."""
    return _rpc(PEER[name], serve)


def hash_rpc(method: HashMethod, hash_kv: HashKV) -> Rpc:
    """Return the `Rpc` for a method that the leader calls to compare the data of the members."""

    async def serve(request: rpc_pb2.HashKVRequest, call: Call) -> rpc_pb2.HashKVResponse:
        return await hash_kv(request, remaining_s(call, HASH_S))

    return peer_rpc(method, serve)


def shared_rpc(path: str, local: LocalMethod) -> Rpc:
    """Return an `Rpc` with which other members call a method of this node's client API, for example for `raftkv
    doctor`.
    """

    async def serve(request: Message, call: Call) -> Any:
        return await local(path, request, remaining_s(call, SHARED_CALL_S))

    return _rpc(method_at(path), serve)


def client_rpc(path: str, rpcs: Callable[[], Mapping[str, Rpc]]) -> Rpc:
    """Like `shared_rpc`, but the caller is authorized as a client. `rpcs` returns the methods of the client port."""

    async def unary(request: bytes, call: Call) -> Response:
        serve = rpcs()[path].unary
        assert serve is not None, f"{path} is a stream"
        return await serve(request, call)

    return Rpc(method=method_at(path), counts=MethodCounts(), unary=unary)


def _rpc(method: Method, serve: Callable[[Any, Call], Awaitable[Message]]) -> Rpc:
    async def unary(request: bytes, call: Call) -> bytes:
        response = await serve(parsed(method.request_type.FromString, request), call)
        return response.SerializeToString()

    return Rpc(method=method, counts=MethodCounts(), unary=unary)


def remaining_s(call: Call, default_s: float) -> float:
    """Return the time until the caller's deadline, or `default_s` if the caller sent no deadline."""
    return default_s if call.deadline is None else call.deadline - asyncio.get_running_loop().time()
