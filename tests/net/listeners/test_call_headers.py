"""Headers that change from call to call on one connection."""

import random
from itertools import count

import hpack
import pytest
from hyperframe.frame import RstStreamFrame

from raftkv.net.grpc_messages import framed
from raftkv.net.http2 import fields as http2_fields
from raftkv.net.http2 import frames
from raftkv.net.listeners import call_headers
from tests.net.http2.raw_frames import frames_of
from tests.net.listeners.test_http2_protocol import GRPC, PUT, Wire, headers_in, port, run_pending_callbacks

START = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", PUT.path.encode()), (b":authority", b"a")]
VALUES = {
    b"content-type": [GRPC, GRPC + b"+proto", b"text/plain"],
    b"user-agent": [b"grpc-go/1.33", b"grpc-java"],
    b"te": [b"trailers", b"gzip"],
    b"content-length": [b"5", b"6", b"x"],
    b"grpc-timeout": [b"1H", b"120M", b"10800000m", b"123456789S", b"+1H", b"1_0H", b"H", b"1h", b"", b" 1H"],
    b"grpc-encoding": [b"identity", b"other"],
    b"expect": [b"nothing", b"100-continue"],
    b"token": [b"a", b"b c", b"", b"\xff", b" a", b"a\t", b"a\n", b"a\rb", b"\0"],
    b"trace-bin": [b"YQ", b"Yg==", b"YQ,Yg", b"!"],
}
MISPLACED = [(b"Token", b"a"), (b"connection", b"close"), (b":path", b"/"), (b"", b"")]


class Client:
    """Compresses headers with the dynamic table and the Huffman code, as gRPC for Go does."""

    def __init__(self):
        self.wire, self.encoder, self.numbers = Wire(), hpack.Encoder(), count(1, 2)
        self.protocol = port(self.wire, grouped=self.serve, unary=self.serve)

    def serve(self, _request, call):
        self.seen = call.deadline and round((call.deadline - self.protocol.loop.time()) / 3600), call.metadata
        call.answer(b"")
        return True

    async def call(self, fields, body=b""):
        """Return the hours and the metadata that the method has got, the response's headers, and its resets."""
        self.wire.said, self.seen, number = b"", None, next(self.numbers)
        head = frames.frame(frames.HEADERS, frames.END_HEADERS, number, self.encoder.encode(START + fields))
        self.protocol.data_received(head + frames.frame(frames.DATA, frames.END_STREAM, number, body or framed(b"")))
        await run_pending_callbacks()
        resets = [frame.error_code for frame in frames_of(self.wire.said) if isinstance(frame, RstStreamFrame)]
        blocks = [block | {"date": ""} for block in headers_in(self.wire.said)]
        return self.seen, blocks, resets


USUAL = [(name, values[0]) for name, values in VALUES.items()]
ANY = [(name, value) for name, values in VALUES.items() for value in values] + MISPLACED


@pytest.mark.parametrize("position", range(len(USUAL)), ids=[name.decode() for name in VALUES])
async def test_a_call_with_a_changed_header_is_served_as_on_a_new_connection(position):
    for field in ANY:
        fields = [*USUAL[:position], field, *USUAL[position + 1 :]]
        client = Client()
        usual = await client.call(USUAL)

        assert await client.call(fields) == await Client().call(fields), field
        assert await client.call(USUAL) == usual, field


async def test_calls_with_shuffled_and_repeated_headers_are_served_as_on_a_new_connection():
    draw, client, fields = random.Random(1), Client(), [*USUAL, (b"grpc-timeout", b"4H"), (b"token", b"z")]
    for _ in range(300):
        first, second, third = (draw.randrange(len(fields)) for _ in range(3))
        fields[first], fields[second] = fields[second], fields[first]
        name = fields[third][0]
        changed = [*fields[:third], (name, draw.choice(VALUES[name])), *fields[third + 1 :]]

        for one in (fields, changed):
            assert await client.call(one) == await Client().call(one), one


async def test_a_changed_encoding_applies_to_its_call():
    client = Client()
    await client.call([USUAL[0], (b"grpc-encoding", b"gzip")])

    _, (trailers,), _ = await client.call([USUAL[0], (b"grpc-encoding", b"other")], body=b"\1\0\0\0\0")

    assert "not installed for grpc-encoding 'other'" in trailers["grpc-message"]


async def test_new_deadlines_and_trace_ids_need_no_check_of_the_other_headers(monkeypatch):
    def fields(number):
        metadata = [(b"token", b"secret"), (b"traceparent", b"%d" % number)]
        return [USUAL[0], (b"grpc-timeout", b"%dH" % number), *metadata[:: (-1) ** number]]

    client = Client()
    await client.call(fields(1))
    monkeypatch.delattr(http2_fields, "request_head")
    monkeypatch.delattr(call_headers.CallHeaders, "parse")

    for number in range(2, 100):
        (hours, metadata), _, _ = await client.call(fields(number))
        assert (hours, dict(metadata)) == (number, {"token": "secret", "traceparent": str(number)})
