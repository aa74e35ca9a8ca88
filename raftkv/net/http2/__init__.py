"""HTTP/2 without sockets, for gRPC and for plain HTTP.

    `connection.py`   processes the frames of a connection, with its streams, flow control and limits.
    `stream.py`       defines a stream, which carries one request and its response.
    `fields.py`       checks header fields.
    `frames.py`       encodes frames, and defines the limits that each side sets for the other side.
    `hpack.py`        compresses and decompresses headers, with the Huffman code in `huffman.py`.

The frames of a unary call take about 10 µs of CPU time, and existing libraries need several times as much
(`python -m benchmarks.http2`). `tests/net/http2/test_rules.py` has a case for each rule of RFC 9113 that a peer can
violate.

This package must not import sockets, asyncio or any other part of raftkv.
"""

from __future__ import annotations

from raftkv.net.http2.connection import Connection
from raftkv.net.http2.errors import ErrorCode, Http2Error, NotHttp2, StreamError
from raftkv.net.http2.frames import Limits
from raftkv.net.http2.stream import Stream

__all__ = ["Connection", "ErrorCode", "Http2Error", "Limits", "NotHttp2", "Stream", "StreamError"]
