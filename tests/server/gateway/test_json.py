"""JSON requests of every form: what they mean, and which are refused.

`ours` is an HTTP client of raftkv.
"""

from __future__ import annotations

import asyncio
import base64
import json
import random
import sys
import threading
from functools import partial

import pytest
from google.protobuf.json_format import MessageToJson

from raftkv.net.listeners.uploads import ClientMemory
from raftkv.pb import rpc_pb2 as rpc
from raftkv.server.gateway.body import Body
from raftkv.server.gateway.json_values import ITEMS_IN_C_MAX, TRUNCATED, Malformed, next_value
from raftkv.server.gateway.messages import read_message
from raftkv.server.gateway.routes import routes
from tests.server.gateway.http import Http, b64
from tests.server.gateway.test_messages import fill

Range, Compare, Txn = rpc.RangeRequest, rpc.Compare, rpc.TxnRequest
PUT = rpc.RequestOp(request_put={"key": b"a"})

STANDARD = [
    ('{"rangeEnd":"YQ==","keysOnly":true,"sort_order":"DESCEND"}', Range(range_end=b"a", keys_only=True, sort_order=2)),
    ('{"limit":1,"nope":1e999,"never":{"a":[]},"[an.extension]":1}', Range(limit=1)),
    ('{"key":null,"limit":null,"sort_order":null,"serializable":null}', Range()),
    ('{"limit":"1","revision":-9223372036854775808}', Range(limit=1, revision=-(2**63))),
    ('{"TTL":30.0,"ID":"3e1"}', rpc.LeaseGrantRequest(TTL=30, ID=30)),
    ('{"TTL":3000E-2,"ID":-0.0}', rpc.LeaseGrantRequest(TTL=30)),
    ('{"TTL":9007199254740993.0,"ID":"9.007199254740993e15"}', rpc.LeaseGrantRequest(TTL=2**53 + 1, ID=2**53 + 1)),
    ('{"ID":"18446744073709551615"}', rpc.MemberRemoveRequest(ID=2**64 - 1)),
    ('{"sort_order":2.0,"sort_target":77}', Range(sort_order=2, sort_target=77)),
    ('{"key":"YQ","range_end":"YWI"}', Range(key=b"a", range_end=b"ab")),
    ('{"key":"Pz8_","range_end":"-w=="}', Range(key=b"???", range_end=b"\xfb")),
    ('{"key":"\\u0059W\\nJj","range_end":"aw=\\n=\\r\\n"}', Range(key=b"abc", range_end=b"k")),
    ('{"version":"5","mod_revision":null,"value":null}', Compare(version=5)),
    ('{"success":[{"request_put":{"key":"YQ=="},"request_txn":null}]}', Txn(success=[PUT])),
]
"""Forms that etcd 3.7 accepts."""

LENIENT = [
    ("null", Range()),
    ('{"limit":1,"limit":2}', Range(limit=2)),
    ('{"sortOrder":"ASCEND","sort_order":"bad"}', Range(sort_order=1)),
    ('{"tTL":5,"iD":6}', rpc.LeaseGrantRequest(TTL=5, ID=6)),
    ('{"limit":" 1\\n","revision":"null"}', Range(limit=1)),
    ('{"key":[97,null,255],"range_end":[]}', Range(key=b"a\0\xff")),
    ('{"key":"YQ==\\n"}', Range(key=b"a")),
    ('{"name":"a\\ud800\udcff"}', rpc.AuthRoleAddRequest(name="a\ufffd\ufffd")),
    ('{"peerURLs":[null,"a"]}', rpc.MemberAddRequest(peerURLs=["", "a"])),
    ('{"filters":[null,"NODELETE"]}', rpc.WatchCreateRequest(filters=[0, 1])),
    ('{"compare":[null]}', Txn(compare=[Compare()])),
    ('{"mod_revision":2,"version":1}', Compare(mod_revision=2)),
    ('{"success":[{"request_put":{"key":"YQ=="},"request_range":{}}]}', Txn(success=[PUT])),
]
"""Forms that etcd 3.7 refuses or ignores, and that released versions of raftkv accept."""


@pytest.mark.parametrize(("text", "meaning"), STANDARD + LENIENT, ids=[ascii(text) for text, _ in STANDARD + LENIENT])
def test_a_json_request_is_read_with_its_exact_meaning(text, meaning):
    message = type(meaning)()

    read_message(message, next_value(text, 0)[0])

    assert message == meaning


@pytest.mark.long
def test_a_node_accepts_floats_and_base64_for_urls_without_padding(ours: Http):
    lease = ours.post("/v3/lease/grant", {"TTL": 30.0}).json
    key = base64.urlsafe_b64encode(b"???json").decode().rstrip("=")
    ours.post("/v3/kv/put", {"key": key, "value": "YQ", "lease": lease["ID"]})

    (found,) = ours.post("/v3/kv/range", json.dumps({"key": b64(b"???json")}) + "} ignored").json["kvs"]

    ours.post("/v3/lease/revoke", {"ID": lease["ID"]})
    assert (lease["TTL"], found["value"], found["lease"]) == ("30", "YQ==", lease["ID"])


def refusal(http: Http, path: str, body: str | bytes) -> str:
    """Return the text with which a malformed request is refused."""
    answer = http.post(path, body)
    assert (answer.status, answer.json["code"]) == (400, 3), body[:200]
    assert answer.json["message"] == answer.json["error"]
    assert len(answer.json["message"]) < 200
    return answer.json["message"]


WRONG = [
    "", "   ", "null", "{}", "[]", "5", '"x"', "true", "{", "[", '{"a', '{"a"', '{"key":', '{"key":"a', '{"key":"a"',
    '{"key":"a",', "nul", "tru", "-", "{b", "'", "{'key':1}", '{"key"}', '{"key":}', '{"key" 1}', '{"key":"YQ==",}',
    '{"key":"YQ==" "a":1}', '{"key":"YQ==";}', '{"key":NaN}', '{"key":Infinity}', '{"key":-Infinity}', '{"limit":01}',
    '{"limit":-}', '{"limit":-a}', '{"limit":1.}', '{"limit":1.a}', '{"limit":1e}', '{"limit":1e+}', '{"limit":+1}',
    '{"limit":.5}', '{"limit":1_0}', '{"limit":0x1}', "1.", "1.x", "-x", '{"key":"\\x"}', '{"key":"\\', '{"key":"\\u00zz"}',
    '{"key":"\\u12', '{"key":"a\tb"}', '{"key":"a\nb"}', '{"key":tru}', '{"key":falze}', '{"key":nulL}', "é", "[1 2]",
    "[1,]", "[,]", "[1", '{"a":[1,{"b":2 3}]}', '{"a":[{"b":2} 3]}', '{"a":{"b":[1]} 2}', '{"a":"}" 2}', '{"a":1]', "[1}",
    '{"key":"\x7f" \x7f}', '{,}', '{"a":1,,}', "\x00", "/* */{}", '{"a":tr',
]  # fmt: skip


NOT_UTF8 = [b"\xff", b'{"key":\xff}', b'{"\xff":1', b"{\xe2\x82\xac", b"\xef\xbb\xbf{}", b'{"key":"YQ\xff"}']


@pytest.mark.long
def test_malformed_json_is_refused(ours: Http):
    for body in WRONG + NOT_UTF8:
        refusal(ours, "/v3/kv/range", body)


MISFITS = {
    "limit": [
        '"x"', "1.5", '"1.5"', "true", "{}", "[]", '""', '"1 2"', '"1_0"', '"+1"', '"01"', '"\u0663"', '"NaN"', '"inf"',
        "9223372036854775808", "-9223372036854775809", "1.0000000000000000000001", "1e19", "1e999999999", "1e-999999999",
        "1e99999999999999999999999", "9" * 100_000,
    ],
    "range_end": [
        '"Zm9v="', '"Zm9v=="', '"Zm 9v"', '"@@@@"', '"Z"', '"Zg="', '"Zg=a"', '"Zg==a"', '"="', '"Zg==Zg=="', '"Zmé"',
        '"plain text!"', '"\\ud800"', "1234", "{}", "true", '["Zm9v"]', '["1"]', "[256]", "[-1]", "[1.5]", "[true]",
    ],
    "serializable": ['"true"', "1", "{}", "[]"],
    "sort_order": ['"descend"', '"2"', "2.5", "true", "[]", "{}", "4294967296", '""', '"\\ud800"'],
}  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("field", MISFITS)
def test_a_json_value_that_does_not_fit_is_refused_with_the_name_of_its_field(ours: Http, field):
    for value in MISFITS[field]:
        assert field in refusal(ours, "/v3/kv/range", f'{{"key":"YQ==","{field}":{value}}}'), value


@pytest.mark.long
@pytest.mark.parametrize(
    ("path", "text", "reason"),
    [
        ("kv/txn", '{"compare":{}}', "compare: it must be an array"),
        ("kv/txn", '{"success":"\\ud800"}', "success: it must be an array"),
        ("kv/txn", '{"success":[[]]}', "RequestOp must be a JSON object"),
        ("kv/txn", '{"success":[{"request_txn":""}]}', "TxnRequest must be a JSON object"),
        ("kv/txn", '{"compare":[{"key":"YQ==","result":"not_equal"}]}', "one of EQUAL, GREATER, LESS, NOT_EQUAL"),
        ("cluster/member/add", '{"peerURLs":[5]}', "peerURLs: it must be a string"),
        ("cluster/member/remove", '{"ID":"-1"}', "ID"),
        ("watch", '{"create_request":{"filters":["NOPE"]}}', "one of NOPUT, NODELETE"),
        ("watch", "{", "unexpected EOF"),
        ("lease/keepalive", '{"ID":"x"}', "ID: it must be an integer"),
    ],
)
def test_a_refused_json_request_says_what_is_allowed(ours: Http, path, text, reason):
    assert reason in refusal(ours, f"/v3/{path}", text)


def nested(levels: int) -> str:
    return '{"success":[{"request_txn":' * levels + "{}" + "}]}" * levels


@pytest.mark.long
def test_deeply_nested_json_is_refused(ours: Http):
    assert ours.post("/v3/kv/txn", nested(32)).status == 200
    for levels in (33, 49):
        assert refusal(ours, "/v3/kv/txn", nested(levels)) == "etcdserver: txn is nested too deeply"
    for text in (nested(50), nested(200), nested(5000), "[" * 200_000):
        assert refusal(ours, "/v3/kv/txn", text) == "exceeded max depth"


class Sent:
    """An HTTP request whose body has arrived."""

    headers = ()

    def __init__(self, body: str) -> None:
        self._pieces = [b"", body.encode()]

    async def read(self) -> bytes:
        return self._pieces.pop()


@pytest.mark.parametrize(
    ("text", "is_on_loop"),
    [
        ('{"key":"YQ=="}', True),
        (json.dumps({"key": "A" * 100_000}), False),
        (json.dumps({"success": [{}] * 5000}), False),
    ],
    ids=["short", "long", "many items"],
)
async def test_only_json_that_is_quick_to_read_is_read_on_the_event_loop(text, is_on_loop):
    def parse(text, _start):
        return (threading.current_thread(), len(text)) if text else None

    thread = await Body(Sent(text), 1 << 20, ClientMemory(), None, partial(asyncio.sleep, 0)).next(parse)

    assert (thread is threading.current_thread()) == is_on_loop


def test_every_field_of_every_json_request_can_be_read():
    for method in routes().values():
        for seed in range(5):
            message, read = fill(method.request_type(), random.Random(seed)), method.request_type()

            read_message(read, next_value(MessageToJson(message), 0)[0])

            assert read == message


def test_other_threads_can_run_while_json_with_many_items_is_read():
    """The interpreter can switch threads whenever a Python function begins."""
    calls = []
    sys.setprofile(lambda _frame, event, _argument: calls.append(event))
    try:
        value, _ = next_value(json.dumps([[]] * ITEMS_IN_C_MAX), 0)
    finally:
        sys.setprofile(None)

    assert value == [[]] * ITEMS_IN_C_MAX
    assert calls.count("call") > ITEMS_IN_C_MAX


def outcome_of(text: str):
    try:
        return next_value(text, 0)
    except Malformed as error:
        return "incomplete" if str(error) == TRUNCATED else "invalid"


def test_both_scanners_read_the_same_values_and_notice_an_incomplete_one(monkeypatch):
    whole = '{"a": [1, -2.5e+3, true, false, null, {}], "b\\u00e9\\n": {"c": []}}'
    starts = [whole[:end] for end in range(1, len(whole))]
    texts = [whole, *starts, *WRONG, "[1\u0663]", "[" * 100]
    in_c = [outcome_of(text) for text in texts]

    monkeypatch.setattr("raftkv.server.gateway.json_values.ITEMS_IN_C_MAX", -1)

    assert [outcome_of(text) for text in texts] == in_c
    assert {outcome_of(text) for text in starts} == {"incomplete"}
