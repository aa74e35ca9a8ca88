"""Long responses in JSON, which are converted piece by piece."""

from __future__ import annotations

import asyncio
import json
import random
from collections.abc import AsyncIterator
from contextlib import closing
from http.client import HTTPConnection

import pytest

from raftkv.net.listeners.call import Call
from raftkv.net.listeners.listener import Listener
from raftkv.net.listeners.rpc import MethodCounts, Rpc
from raftkv.pb import paths, rpc_pb2
from raftkv.server.gateway import long_json
from raftkv.server.gateway.long_json import json_pieces
from raftkv.server.gateway.messages import to_json
from raftkv.server.gateway.routes import api_answer, routes
from raftkv.server.gateway.rpc import Rpcs
from tests.server.gateway.test_json import fill
from tests.support import free_port


@pytest.mark.parametrize("piece_bytes", [1, 40, 1 << 20])
def test_pieces_have_the_same_json_as_the_whole_response(piece_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_json, "PIECE_BYTES", piece_bytes)
    for kind in {method.response_type for method in routes().values()}:
        for chance in map(random.Random, range(4)):
            raw = fill(kind(), chance).SerializeToString() + kind(header={"revision": 7}).SerializeToString()
            cuts = sorted(chance.choices(range(len(raw) + 1), k=5))
            parts = [raw[start:end] for start, end in zip([0, *cuts], [*cuts, len(raw)], strict=True)]

            text = b"".join(json_pieces(kind.DESCRIPTOR, parts))

            assert json.loads(text) == json.loads(to_json(kind.FromString(raw))), kind


def test_a_range_within_a_txn_is_converted_in_small_pieces() -> None:
    kvs = [{"key": b"%d" % number, "value": bytes(10_000)} for number in range(100)]
    response = rpc_pb2.TxnResponse(responses=[{"response_range": {"kvs": kvs}}])

    pieces = list(json_pieces(response.DESCRIPTOR, [response.SerializeToString()]))

    assert max(map(len, pieces)) < 2 * long_json.PIECE_BYTES
    assert b"".join(pieces).decode() == to_json(response)


@pytest.mark.parametrize("value_bytes", [900_000, 1_100_000])
async def test_a_json_stream_that_times_out_within_a_message_is_broken_off(value_bytes: int) -> None:
    """An error within the unfinished chunk would be taken for a part of the message."""
    response = rpc_pb2.WatchResponse(events=[{"kv": {"value": bytes(value_bytes)}}]).SerializeToString()
    has_timed_out = asyncio.Event()

    async def flood(_requests: AsyncIterator[bytes], call: Call) -> None:
        await call.write(b"")
        try:
            while True:
                await call.write(response, stalled_s=1.0)
        finally:
            has_timed_out.set()

    rpcs = {paths.WATCH: Rpc(method=routes()["/v3/watch"], counts=MethodCounts(), streaming=flood)}
    address, answer = f"127.0.0.1:{free_port()}", api_answer(Rpcs(rpcs, request_bytes_max=1000), {})
    port = Listener([f"http://{address}"], flag="", rpcs=rpcs, answer=answer, message_bytes_max=1000)
    port.bind()
    await port.open()
    with closing(HTTPConnection(address, timeout=20.0)) as connection:
        connection.request("POST", "/v3/watch", "{}")
        await has_timed_out.wait()

        with pytest.raises(ConnectionResetError):
            await asyncio.to_thread(lambda: connection.getresponse().read())
    await port.close(0.0)
