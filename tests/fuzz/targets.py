"""The targets, with valid inputs to begin from. The first two bytes of an input choose a parser and an argument."""

import asyncio
import gzip
import json
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

import hpack
from google.protobuf.message import DecodeError

from raftkv import wire
from raftkv.config import ServerConfig
from raftkv.diagnosis.drill_result import parse_result
from raftkv.errors import PeerError, RequestError
from raftkv.net import grpc_messages, namespace
from raftkv.net.grpc_messages import HEADERS, Messages, framed
from raftkv.net.grpc_status import end_by_reset, end_in_headers, request_headers, timeout_header
from raftkv.net.http2 import Connection, Http2Error, Limits, Stream, StreamError, frames
from raftkv.net.http2.fields import RequestHeads, check_trailers, request_head, response_head
from raftkv.net.http2.hpack import Decoder, encode
from raftkv.net.listeners.call_headers import CallHeaders
from raftkv.net.listeners.flow import Flow
from raftkv.net.listeners.http1 import Http1Protocol
from raftkv.net.listeners.http1_exchange import BadRequest, Http1Exchange, next_head
from raftkv.net.listeners.http1_short import short_exchange
from raftkv.net.listeners.http2_protocol import Http2Protocol
from raftkv.net.listeners.uploads import ClientMemory
from raftkv.pb import paths, peer_pb2, rpc_pb2, store_pb2
from raftkv.pb.fast_parse import LocalKey, has_only_key_and_value, plain_key
from raftkv.pb.txns import Txn
from raftkv.raft import messages as raft
from raftkv.raft.types import Entry, EntryKind, Membership, Proposal, SnapshotMeta
from raftkv.server.auth.jwt import JsonWebTokens
from raftkv.server.gateway.body import Body
from raftkv.server.gateway.json_values import Malformed, next_value
from raftkv.server.gateway.messages import read_message, to_json
from raftkv.server.gateway.routes import routes
from raftkv.server.page.application import Question
from raftkv.server.site_guard import SiteGuard
from raftkv.state.machine.plain_puts import is_plain, plain_puts
from raftkv.transport.packed import frame_around, pack, packed_in, unpack
from raftkv.transport.peer_stream import PeerStream
from tests.fuzz.serving import GATEWAY, MESSAGE_BYTES_MAX, RPCS, Transport, run, serve

PIECES_MAX = 40


@dataclass
class Target:
    parsers: dict[Callable[[bytes, int], None], list[bytes | tuple[int, bytes]]]
    """Each function with its examples. An example can name its argument, which is otherwise 0."""

    def run(self, data):
        if len(data) >= 2:
            list(self.parsers)[data[0] % len(self.parsers)](data[2:], data[1])

    @property
    def examples(self):
        return [
            bytes([number, example[0]]) + example[1] if isinstance(example, tuple) else bytes([number, 0]) + example
            for number, examples in enumerate(self.parsers.values())
            for example in examples
        ]


def pieces_of(data, size):
    """Split the data as a network might. A size of 0 leaves it whole."""
    size = max(size, len(data) // PIECES_MAX) if size else len(data) + 1
    return [data[at : at + size] for at in range(0, len(data), size)]


def outcome(function, *errors):
    """Return the result of a function, or None if it raises one of the errors."""
    with suppress(*errors):
        return function()
    return None


# HTTP/2 ---------------------------------------------------------------------------------------------------------------

PUT = rpc_pb2.PutRequest(key=b"a", value=b"1").SerializeToString()
SETTINGS = frames.settings({frames.Setting.INITIAL_WINDOW_SIZE: 20, frames.Setting.HEADER_TABLE_SIZE: 0})
END = frames.END_STREAM
CONTROL = (
    frames.frame(frames.PING, 0, 0, bytes(8))
    + frames.window_update(0, 9)
    + frames.window_update(1, 9)
    + frames.reset(1, 8)
    + frames.goaway(1, 0, "bye")
)


def call_headers(path, **metadata):
    return request_headers("host", path, is_secure=False, metadata=list(metadata.items())) + timeout_header(5)


def head_frame(number, block, flags=0):
    return frames.frame(frames.HEADERS, frames.END_HEADERS | flags, number, block)


def data_frame(number, body, flags=0):
    return frames.frame(frames.DATA, flags, number, body)


def http2_server(data, size):
    pieces = [frames.PREFACE, *pieces_of(data, size)]
    serve(lambda: Http2Protocol(RPCS, GATEWAY, message_bytes_max=MESSAGE_BYTES_MAX), pieces)


class ClientStream(Stream):
    def received(self, piece, is_last):
        self.taken(len(piece))

    def on_response_headers(self, fields):
        end_in_headers(fields)

    def was_reset(self, code):
        end_by_reset(code)

    def lost(self):
        pass


def http2_client(data, size):
    connection = Connection(lambda _: None, None, Limits(), on_done=lambda: None)
    connection.send_preface()
    for _ in range(2):
        connection.send(connection.send_request(ClientStream, call_headers(paths.PUT)), bytes(70_000))
    with suppress(Http2Error):
        for piece in pieces_of(data, size):
            connection.receive(piece)


JSON_POST = encode(
    [(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/v3/kv/put"), (b"content-length", b"14")]
)
GZIP = encode([(b"grpc-encoding", b"gzip")])
ZIPPED = grpc_messages.prefix.pack(1, len(gzip.compress(PUT))) + gzip.compress(PUT, mtime=0)
HTTP2 = {
    http2_server: [
        SETTINGS + b"".join(head_frame(n, call_headers(paths.PUT)) + data_frame(n, framed(PUT), END) for n in (1, 3)),
        SETTINGS + head_frame(1, call_headers(paths.WATCH)) + data_frame(1, framed(b"") * 3) + CONTROL,
        SETTINGS + head_frame(1, call_headers(paths.WATCH) + GZIP) + data_frame(1, ZIPPED, END),
        SETTINGS + head_frame(1, call_headers(paths.SNAPSHOT) + GZIP) + data_frame(1, ZIPPED, END),
        (7, SETTINGS + head_frame(1, JSON_POST) + data_frame(1, b'{"key":"YQ=="}', END)),
        SETTINGS
        + frames.headers(1, call_headers(paths.PUT) + encode([(b"expect", b"100-continue")]), 0, 30)
        + data_frame(1, b"\2" + framed(PUT) + bytes(2), frames.PADDED)
        + head_frame(1, encode([(b"x", b"y")]), END),
    ],
    http2_client: [
        SETTINGS + head_frame(1, HEADERS) + data_frame(1, framed(b"")) + head_frame(1, grpc_messages.TRAILERS_OK, END),
        SETTINGS + head_frame(3, HEADERS + grpc_messages.trailers(14, "nö"), END) + CONTROL,
    ],
}


# HPACK and headers ----------------------------------------------------------------------------------------------------

BETWEEN_BLOCKS = b"\xff\x00\xff"


def hpack_blocks(data, _):
    """What the decoder accepts, the library `hpack` decodes to the same fields."""
    ours, theirs = Decoder(list_bytes_max=8192), hpack.Decoder(max_header_list_size=8192)
    with suppress(Http2Error):
        for block in data.split(BETWEEN_BLOCKS):
            fields = ours.decode(block)
            assert fields == tuple(theirs.decode(block, raw=True))
            assert Decoder(list_bytes_max=8192).decode(encode(fields)) == fields


def header_fields(data, _):
    """The fast paths for headers that resemble earlier ones have the results of the full checks."""
    heads = RequestHeads()
    for block in data.split(b"\n\n"):
        fields = tuple(line.partition(b"=")[::2] for line in block.split(b"\n"))
        outcome(partial(check_trailers, fields), StreamError)
        if outcome(partial(response_head, fields), StreamError):
            end_in_headers(fields)
        full = outcome(partial(request_head, fields), StreamError)
        head = outcome(partial(heads.check, fields), StreamError)
        assert (head is None) == (full is None)
        if head is None:
            continue
        assert (head.method, head.path, head.content_length) == (full.method, full.path, full.content_length)
        head.parsed = CallHeaders.parse(head.path.decode("latin-1"), fields, RPCS, message_bytes_max=9)
        if head.template is not None and head.template.parsed is not None:
            assert head.template.parsed.varied(head.template.fields, fields, head.changed) in (None, head.parsed)


def grpc_framing(data, size):
    """The messages do not depend on how the bytes arrive."""

    def cut(pieces):
        messages = Messages(MESSAGE_BYTES_MAX, may_be_compressed=True)
        return [(type(message), message) for piece in pieces for message in messages.cut(piece)]

    assert outcome(lambda: cut([data]), RequestError) == outcome(lambda: cut(pieces_of(data, size)), RequestError)
    for encoding in (b"", b"gzip", b"deflate"):
        with suppress(RequestError):
            assert len(grpc_messages.first_message(data, encoding, MESSAGE_BYTES_MAX)) <= MESSAGE_BYTES_MAX


def huffman_blocks():
    encoder = hpack.Encoder()
    return BETWEEN_BLOCKS.join(encoder.encode({":path": "/a/b", "token": token}) for token in ("x" * 40, "y", "y"))


CALL = (
    b":method=POST\n:scheme=http\n:path=/etcdserverpb.KV/Put\ncontent-type=application/grpc\ngrpc-timeout=%b\na-bin=%b"
)
GRPC_HEADERS = {
    hpack_blocks: [huffman_blocks(), b"\x3f\xe1\x01" + call_headers(paths.PUT)],
    header_fields: [
        b"\n\n".join(CALL % values for values in [(b"5S", b"YQ"), (b"4m", b"YQ"), (b"3n", b"Yg,Yw==")]),
        b":status=200\ncontent-length=0\ngrpc-status=14\ngrpc-message=a%20b\nraftkv-outcome=unknown",
    ],
    grpc_framing: [(3, framed(PUT) * 3), (1, ZIPPED)],
}


# HTTP/1.1 -------------------------------------------------------------------------------------------------------------


def http1_server(data, size):
    async def answer(exchange):
        SiteGuard(ServerConfig()).refusal(dict(exchange.headers), is_navigation=False)
        await GATEWAY(exchange)

    serve(lambda: Http1Protocol(answer), pieces_of(data, size))


def http1_short(data, _):
    """What the parser of short requests accepts, h11 reads in the same way."""

    async def read(parse):
        flow = Flow(Transport())
        flow.add(data)
        head = outcome(lambda: next_head(flow), BadRequest)
        exchange = head and parse(head, flow, connection="", identity=None)
        if not exchange:
            return None
        body = b""
        while piece := await exchange.read():
            body += piece
        exchange.leave()
        return exchange.method, exchange.path, exchange.query, list(exchange.headers), body, flow.received

    async def compare():
        short = await read(short_exchange)
        assert short is None or short == await read(Http1Exchange)

    run(compare())


POST = b'POST /v3/kv/put?a=b HTTP/1.1\r\nHost: localhost:1\r\nContent-Length: 14\r\n\r\n{"key":"YQ=="}'
HTTP1 = {
    http1_server: [
        POST * 2,
        (
            9,
            b"POST /v3/watch HTTP/1.1\r\nHost: [::1]\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\nA: b\r\n\r\n",
        ),
        (30, POST.replace(b"Host", b"Expect: 100-continue\r\nGrpc-Timeout: 5S\r\nGrpc-Metadata-Token: t\r\nHost")),
        b"HEAD http://a/%76ersion HTTP/1.0\r\nOrigin: http://a\r\nConnection: close\r\n\r\n",
    ],
    http1_short: [POST + b"GET", b"GET /health HTTP/1.1\r\nHost: a\r\nAccept:\t*/* \r\n\r\n"],
}


# JSON -----------------------------------------------------------------------------------------------------------------

REQUEST_TYPES = list(dict.fromkeys(method.request_type for method in routes().values()))
TOKENS = JsonWebTokens("HS256", bytes(64), bytes(64), ttl_s=60)


def json_request(data, kind):
    """A request is refused, or means the same after it was written as JSON again."""
    message, again = (REQUEST_TYPES[kind % len(REQUEST_TYPES)]() for _ in range(2))
    try:
        found = next_value(data.decode("utf-8", "surrogateescape"), 0)
        read_message(message, found and found[0])
    except Malformed:
        return
    read_message(again, next_value(to_json(message), 0)[0])
    assert again.SerializeToString() == message.SerializeToString()


def json_body(data, size):
    """The first object of a body does not depend on how the bytes arrive."""

    async def first(pieces):
        async def read():
            return pieces.pop(0) if pieces else b""

        with suppress(Malformed):
            body = Body(
                SimpleNamespace(headers=[], read=read), len(data), ClientMemory(), None, lambda: asyncio.sleep(0)
            )
            with closing(body):
                return await body.next(next_value)
        return None

    async def compare():
        assert await first([data]) == await first(pieces_of(data, size))

    if data.startswith(b"{"):
        run(compare())


def json_of_others(data, _):
    """A question to the page, the stored result of a drill, and a signed token."""
    outcome(lambda: Question.parse(data), RequestError)
    parse_result(data)
    TOKENS.read(data.decode("latin-1"))


def json_example(kind, **fields):
    return REQUEST_TYPES.index(kind), json.dumps(fields).encode()


JSON = {
    json_request: [
        json_example(rpc_pb2.PutRequest, key="YQ==", value=[1, None], lease="3e1", prevKv=True),
        json_example(rpc_pb2.RangeRequest, key="_w", limit=1.0, sort_order="DESCEND", sortTarget=1),
        json_example(
            rpc_pb2.TxnRequest,
            compare=[{"key": "YQ", "target": "MOD", "mod_revision": -1}],
            success=[{"request_txn": {"failure": [{"requestPut": {"key": "YQ"}}, None]}}],
        ),
        json_example(rpc_pb2.WatchRequest, create_request={"key": "YQ", "filters": ["NOPUT", 1]}),
        json_example(rpc_pb2.MemberAddRequest, peerURLs=["http://ä\ud800"], isLearner=False),
    ],
    json_body: [(1, '{"a": [1.5e-3, true, null, "ä\\u00e4\\ud83d\\ude00\\n"], "b": {}} {}'.encode())],
    json_of_others: [
        b'{"name": "YQ==", "after": "", "text": "a", "revision": 3}',
        b'{"at": 5, "passed": true, "summary": "a", "failures": ["b"], "other": {"at": 1.5, "picture": {}}}',
        b"eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.eyJ1c2VybmFtZSI6ImEifQ.YQ",
    ],
}


# Protobuf by hand -----------------------------------------------------------------------------------------------------


def plain_requests(data, _):
    """What a fast path recognizes, protobuf parses to the same request."""
    key = plain_key(data)
    if key is not None:
        expected = rpc_pb2.RangeRequest(key=bytes(key), serializable=isinstance(key, LocalKey))
        assert rpc_pb2.RangeRequest.FromString(data) == expected
    if has_only_key_and_value(data):
        put = rpc_pb2.PutRequest.FromString(data)
        assert put.key
        assert put == rpc_pb2.PutRequest(key=put.key, value=put.value)


def batch_of_puts(data, _):
    """The puts that are read as columns are those of the commands."""
    batch = outcome(lambda: store_pb2.BatchRequest.FromString(data), DecodeError)
    puts = batch and plain_puts(batch, data)
    if puts is None:
        return
    commands = batch.commands
    assert all(is_plain(command.put) for command in commands)
    assert [*zip(puts.keys, puts.values, puts.leases, strict=True)] == [
        (command.put.key, command.put.value, command.put.lease) for command in commands
    ]
    numbered = {
        position: (session, sequence)
        for session, its in puts.sessions.items()
        for position, sequence in zip(its.positions, its.sequences, strict=True)
    }
    assert numbered == {at: (one.session, one.sequence) for at, one in enumerate(commands) if one.session}


def txn_keys(data, _):
    """The decoded form, by which permissions are checked, has every key that a txn can put."""

    def put_keys(request):
        for operation in (*request.success, *request.failure):
            if operation.HasField("request_put"):
                yield operation.request_put.key
            elif operation.HasField("request_txn"):
                yield from put_keys(operation.request_txn)

    request = outcome(lambda: rpc_pb2.TxnRequest.FromString(data), DecodeError)
    if request is not None:
        assert Txn(request).put_keys == list(put_keys(request))


def in_namespace(data, kind):
    namespace.Namespace(b"a/").response(list(namespace.RPCS)[kind % len(namespace.RPCS)], data)


def puts_example(**more):
    commands = [
        store_pb2.Command(put=rpc_pb2.PutRequest(key=b"k", value=b"v", **more), session=5, sequence=number + 1)
        for number in range(8)
    ]
    return store_pb2.BatchRequest(commands=commands).SerializeToString()


TXN = rpc_pb2.TxnRequest(
    compare=[{"key": b"a", "target": "VALUE", "value": b"1"}],
    success=[{"request_put": {"key": b"a"}}, {"request_txn": {"failure": [{"request_put": {"key": b"b"}}]}}],
    failure=[{"request_range": {"key": b"a"}}, {"request_delete_range": {"key": b"a", "range_end": b"b"}}],
)
TXN_RESPONSE = rpc_pb2.TxnResponse(responses=[{"response_range": {"kvs": [{"key": b"a/b"}]}}])
PROTOBUF = {
    plain_requests: [PUT, b"\n\1a", b"\n\1a8\1", rpc_pb2.PutRequest(key=b"a", value=bytes(128)).SerializeToString()],
    batch_of_puts: [puts_example(), puts_example(lease=7)],
    txn_keys: [TXN.SerializeToString()],
    in_namespace: [(list(namespace.RPCS).index(paths.TXN), TXN_RESPONSE.SerializeToString())],
}


# Messages of peers ----------------------------------------------------------------------------------------------------


def peer_frame(data, _):
    """A message that either decoder accepts is the same after each encoding."""
    with suppress(PeerError, DecodeError):
        if packed := packed_in(data):
            assert data == packed or peer_pb2.Frame.FromString(data) == peer_pb2.Frame(packed=packed)
            messages = [unpack(packed, 1, 2)]
        else:
            messages = [wire.decode_message(message) for message in peer_pb2.Frame.FromString(data).messages]
        for message in messages:
            assert outcome(partial(wire.decode_message, wire.encode_message(message)), PeerError) == message


def peer_entry(data, _):
    """An entry as the backup receives it, and the description of a snapshot."""
    outcome(lambda: wire.decode_snapshot_meta(data), ValueError)
    entry = outcome(lambda: wire.decode_entry(data), ValueError)
    assert entry is None or wire.decode_entry(b"".join(wire.encode_entry_parts(entry))) == entry


def peer_stream(data, size):
    """The fast path for a message that arrives alone delivers what the parsers of HTTP/2 and gRPC deliver."""

    def received(has_fast_path):
        messages = []
        connection = Connection(lambda _: None, None, Limits(), on_done=lambda: None)
        connection.send_preface()
        stream = connection.send_request(lambda *given: PeerStream(*given, is_incoming=False), call_headers("/a/b"))
        connection.receive(SETTINGS + head_frame(1, HEADERS))
        stream.start_receiving(messages.append, lambda: None)
        if not has_fast_path:
            connection.try_fast_path = None
        with suppress(Http2Error):
            for piece in pieces_of(data, size):
                connection.receive(piece)
        return messages

    async def compare():
        assert received(True) == received(False)

    run(compare())


MEMBERS = Membership(voters=frozenset({1, 2}), learners=frozenset({3}))
ENTRIES = (Entry(2, 1, EntryKind.COMMANDS, b"a"), Entry(3, 1, EntryKind.MEMBERSHIP, b"", MEMBERS))
MESSAGES = [
    raft.AppendRequest(1, 2, 1, 1, 1, 1, False, ENTRIES[:1]),
    raft.AppendRequest(1, 2, 1, 1, 1, 1, False, ENTRIES),
    raft.AppendResponse(1, 2, 1, 1, True, 2, 0, 0),
    raft.HeartbeatRequest(1, 2, 1, 1, 1, False),
    raft.ReadIndexResponse(1, 2, 1, 1, 1, False),
    raft.ProposeRequest(1, 2, 1, (Proposal(b"a", EntryKind.COMMANDS),)),
    raft.InstallSnapshot(1, 2, 1, snapshot=SnapshotMeta(index=3, term=1, membership=MEMBERS)),
]
LONE = data_frame(1, framed(b"abc"))
PEERS = {
    peer_frame: [
        *(wire.FrameEncoder().encode(message) for message in MESSAGES),
        *(frame_around(packed) for packed in map(pack, MESSAGES) if packed),
    ],
    peer_entry: [b"".join(wire.encode_entry_parts(entry)) for entry in ENTRIES],
    peer_stream: [(len(LONE), LONE * 2 + frames.frame(frames.PING, 0, 0, bytes(8)) + LONE + CONTROL)],
}

TARGETS = {
    "http2": Target(HTTP2),
    "headers": Target(GRPC_HEADERS),
    "http1": Target(HTTP1),
    "json": Target(JSON),
    "protobuf": Target(PROTOBUF),
    "peers": Target(PEERS),
}
