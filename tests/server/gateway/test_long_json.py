"""Long responses in JSON, which are converted piece by piece."""

from __future__ import annotations

import json
import random

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.gateway import long_json
from raftkv.server.gateway.long_json import json_pieces
from raftkv.server.gateway.messages import to_json
from raftkv.server.gateway.routes import routes
from tests.server.gateway.test_json import fill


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
