"""A request has the same answer, metrics and audit line, whichever route it takes into the node.

A node without an audit log groups unary calls, and has fast paths for lone commands. A node with one has neither.

A *side* is a server with the tokens of its users.
"""

import json
import os
import re
from collections import Counter
from contextlib import closing
from pathlib import Path

import pytest
from google.protobuf.json_format import MessageToDict

from raftkv.errors import CORRUPT, NO_SPACE, TOO_MANY_REQUESTS, Code
from raftkv.pb import paths, rpc_pb2, store_pb2
from tests.server.gateway.http import Http
from tests.server.grpc_api import CALL_S, Failed
from tests.server.process import READY_LOG_LINE, servers_in
from tests.state.auth.signing_in import READ_WRITE, ServerWithUsers, put_op
from tests.support import wait_for

pytestmark = pytest.mark.long

COMPACTING = """
from pathlib import Path
from raftkv.server.space.capacity import Capacity
from raftkv.server.space.keeper import SpaceKeeper

async def wait_for_room(keeper, timeout_s):
    Path("makes-room").unlink(missing_ok=True)
    return Path("makes-no-room").exists()

Capacity.is_making_room = lambda _: Path("makes-room").exists() or Path("makes-no-room").exists()
SpaceKeeper.wait_for_room = wait_for_room
"""
"""A real compaction ends when it likes. In these nodes, one runs while a file exists, and a wait for it takes no time."""
REQUEST_BYTES_MAX = 2000
MISSING = {"key": b"bob/missing", "target": "VERSION", "version": 0}
COMMANDS = {
    "put": {"put": {"key": b"bob/put", "value": b"v"}},
    "put with an option": {"put": {"key": b"bob/constant", "value": b"v", "prev_kv": True}},
    "put with an unknown lease": {"put": {"key": b"bob/leased", "lease": 404}},
    "put without a key": {"put": {"value": b"v"}},
    "put that is too large": {"put": {"key": b"bob/large", "value": bytes(REQUEST_BYTES_MAX)}},
    "forbidden put": {"put": {"key": b"eve/put"}},
    "get": {"range": {"key": b"bob/constant"}},
    "serializable get": {"range": {"key": b"bob/constant", "serializable": True}},
    "range": {"range": {"key": b"bob/con", "range_end": b"bob/coo"}},
    "get of a future revision": {"range": {"key": b"bob/constant", "revision": 10**9}},
    "get without a key": {"range": {}},
    "forbidden get": {"range": {"key": b"eve/get"}},
    "deletion": {"delete_range": {"key": b"bob/missing"}},
    "range deletion": {"delete_range": {"key": b"bob/m", "range_end": b"bob/n"}},
    "forbidden deletion": {"delete_range": {"key": b"eve/", "range_end": b"eve0"}},
    "compare-and-put": {"txn": {"compare": [MISSING], "success": [put_op(b"bob/compared")]}},
    "txn of two puts": {"txn": {"success": [put_op(b"bob/1"), put_op(b"bob/2")]}},
    "txn with the reserve": {"txn": {"success": [put_op(b"bob/reserved")], "usesReserve": True}},
    "txn that deletes": {"txn": {"success": [{"request_delete_range": {"key": b"bob/missing"}}]}},
    "txn that reads": {"txn": {"success": [{"request_range": {"key": b"bob/constant"}}]}},
    "txn with a duplicate key": {"txn": {"success": [put_op(b"bob/1"), put_op(b"bob/1")]}},
    "forbidden txn": {"txn": {"success": [put_op(b"eve/txn")]}},
}
URLS = {"put": "put", "range": "range", "delete_range": "deleterange", "txn": "txn", "compaction": "compaction"}
COUNTERS = re.compile(
    r"^((?:grpc_server_(?!msg_)\w+_(?:total|count){.*etcdserverpb.KV.*}|etcd_server_proposals_failed_total)) (\S+)$",
    re.MULTILINE,
)
VARYING = {"header", "mod_revision", "create_revision", "version"}


def request_of(command):
    operation = command.WhichOneof("operation")
    return operation, getattr(command, operation)


def comparable(value):
    """Remove the revisions from a response in JSON."""
    if isinstance(value, dict):
        return {name: comparable(one) for name, one in value.items() if name not in VARYING}
    return list(map(comparable, value)) if isinstance(value, list) else value


def as_json(message):
    return MessageToDict(message, preserving_proto_field_name=True)


class Member:
    """A node with users, at which bob may use his own keys. Each route takes commands, and returns their answers."""

    def __init__(self, serving, directory):
        self.directory = directory
        self.marker = None
        self.user = "bob"
        self.http = Http(f"http://{serving.endpoint}")
        self.side = ServerWithUsers(serving.endpoint)
        self.side.api.put(b"bob/constant", b"v")
        self.side.add_role("bob", (b"bob/", b"bob0", READ_WRITE))
        self.side.add_user("bob", "bob")
        self.side.enable_auth()
        self.side.sign_in("bob")

    def close(self):
        self.side.close()

    def enter(self, state, user="bob"):
        self.user = user
        for name in ("makes-room", "makes-no-room"):
            (self.directory / name).unlink(missing_ok=True)
        self.marker = self.directory / state if state.startswith("makes") else None
        for alarm in ("NOSPACE", "CORRUPT"):
            action = "ACTIVATE" if alarm == state else "DEACTIVATE"
            done = self.side.call("etcdserverpb.Maintenance", "Alarm", "root", action=action, alarm=alarm, memberID=5)
            assert not isinstance(done, Failed), done

    def each(self, commands):
        for command in commands:
            if self.marker is not None:
                self.marker.touch()
            yield command

    def unary(self, commands):
        answers = [
            self.side.api.kv(request_of(one)[1], metadata=self.side.shown(self.user)) for one in self.each(commands)
        ]
        return [(one.code, one.text) if isinstance(one, Failed) else as_json(one) for one in answers]

    def json(self, commands, **headers):
        answers = []
        for operation, request in map(request_of, self.each(commands)):
            url = f"/v3/kv/{URLS[operation]}"
            answer = self.http.post(url, as_json(request), {"Authorization": self.side.tokens[self.user], **headers})
            found = answer.json
            answers.append(found if answer.status == 200 else (Code(found["code"]).name, found["message"]))
        return answers

    def json_with_deadline(self, commands):
        """These calls join no group."""
        return self.json(commands, **{"Grpc-Timeout": f"{CALL_S:.0f}S"})

    def lone(self, commands):
        return [answer for command in commands for answer in self.batch([command])]

    def batch(self, commands):
        batch = store_pb2.BatchRequest(commands=self.each(commands)).SerializeToString()
        frame = store_pb2.NumberedRequest(number=1, batch=batch).SerializeToString()
        stream = self.side.api.channel.stream_stream(paths.BATCHES)
        _, raw = stream(iter([frame]), timeout=CALL_S, metadata=self.side.shown(self.user))
        answers = store_pb2.BatchResponse.FromString(store_pb2.NumberedResponse.FromString(raw).response).answers
        return [
            (Code(answer.failure.code).name, answer.failure.message)
            if answer.HasField("failure")
            else as_json(getattr(answer, request_of(command)[0]))
            for command, answer in zip(commands, answers, strict=True)
        ]

    def counters(self):
        return Counter({name: float(value) for name, value in COUNTERS.findall(self.http.get("/metrics").text)})

    def observe(self, route, commands):
        """Return the answers, and the growth of the counters."""
        before = self.counters()
        answers = comparable(getattr(self, route)(commands))
        return answers, self.counters() - before

    def audit_lines(self):
        """Remove and return the lines about keys. A forbidden get marks their end, because a thread writes them."""
        path = self.directory / "audit"
        self.side.api.get(b"the end", metadata=self.side.shown("bob"))
        wait_for(lambda: "the end" in path.read_text(), "the last line of the audit log")
        lines = [json.loads(line) for line in path.read_text().splitlines()[:-1]]
        path.write_bytes(b"")
        return Counter(json.dumps(line | {"time": "", "address": ""}) for line in lines if line["method"][:2] == "KV")


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    """A node without an audit log, and one with it."""
    directory = tmp_path_factory.mktemp("routes")
    (directory / "sitecustomize.py").write_text(COMPACTING)
    environment = {"PYTHONPATH": f"{directory}{os.pathsep}{Path(__file__).parents[3]}"}
    flags = ("--max-request-bytes", str(REQUEST_BYTES_MAX))
    with servers_in(directory) as servers:
        plain = servers.start(*flags, data_dir=directory / "plain", environment=environment)
        audited = servers.start(*flags, "--audit-log=audit", data_dir=directory / "audited", environment=environment)
        plain.wait_for(READY_LOG_LINE)
        audited.wait_for(READY_LOG_LINE)
        with closing(Member(plain, directory)) as first, closing(Member(audited, directory)) as second:
            yield first, second


FULL = ("RESOURCE_EXHAUSTED", NO_SPACE)
BUSY = ("RESOURCE_EXHAUSTED", TOO_MANY_REQUESTS)
DIVERGED = ("DATA_LOSS", CORRUPT)


@pytest.mark.parametrize(
    ("state", "put", "with_reserve", "deletion", "failed_writes"),
    [
        ("normal", {}, True, {}, 0),
        ("makes-room", {}, True, {}, 0),
        ("makes-no-room", BUSY, True, {}, 7),
        ("NOSPACE", FULL, False, {}, 8),
        ("CORRUPT", DIVERGED, False, DIVERGED, 12),
    ],
    ids=["normal", "compacting", "compacting in vain", "full", "corrupt"],
)
def test_all_routes_have_equal_answers_metrics_and_audit_lines(
    members, state, put, with_reserve, deletion, failed_writes
):
    plain, audited = members
    commands = [store_pb2.Command(**fields) for fields in COMMANDS.values()]
    for member in members:
        member.enter(state)
    audited.audit_lines()

    answers, counters = audited.observe("unary", commands)
    lines = audited.audit_lines()
    for route in ("unary", "json", "json_with_deadline", "lone", "batch"):
        found_answers, found_counters = plain.observe(route, commands)
        assert found_answers == answers, route
        assert found_counters == counters, route
    for route in ("json", "lone", "batch"):
        assert audited.observe(route, commands) == (answers, counters), route
        assert audited.audit_lines() == lines, route

    named = dict(zip(COMMANDS, answers, strict=True))
    assert (named["put"], named["range deletion"]) == (put, deletion)
    assert isinstance(named["txn with the reserve"], dict) is with_reserve
    assert named["forbidden get"][0] == "PERMISSION_DENIED"
    assert named["put without a key"][0] == "INVALID_ARGUMENT"
    assert sum(count for name, count in counters.items() if "handled" in name) == len(commands)
    assert counters["etcd_server_proposals_failed_total"] == failed_writes
    assert lines.total() == len(commands) - 3  # Successful ranges have no line.


@pytest.mark.parametrize(
    ("state", "user", "code"),
    [("normal", "bob", "PERMISSION_DENIED"), ("NOSPACE", "root", "OUT_OF_RANGE"), ("CORRUPT", "root", "DATA_LOSS")],
)
def test_a_compaction_fails_alike_on_all_routes(members, state, user, code):
    plain, _ = members
    plain.enter(state, user)
    commands = [store_pb2.Command(compaction={"revision": 10**9})]

    answers, counters = plain.observe("unary", commands)

    assert answers[0][0] == code
    assert plain.observe("json", commands) == plain.observe("lone", commands) == (answers, counters)


@pytest.mark.parametrize("state", ["normal", "NOSPACE"])
def test_a_batch_of_plain_puts_counts_like_as_many_calls(members, state):
    plain, _ = members
    plain.enter(state)
    commands = [store_pb2.Command(put={"key": b"bob/%d" % number, "value": b"v"}) for number in range(20)]

    assert plain.observe("batch", commands) == plain.observe("unary", commands)


@pytest.mark.parametrize(
    ("state", "refusal"),
    [("normal", ""), ("makes-room", ""), ("makes-no-room", TOO_MANY_REQUESTS), ("CORRUPT", CORRUPT)],
)
def test_a_lease_is_granted_or_refused_alike_in_a_group_and_alone(members, state, refusal):
    for member in members:
        member.enter(state)
        (request,) = member.each([rpc_pb2.LeaseGrantRequest(TTL=600)])

        answer = member.side.api.call("etcdserverpb.Lease", "LeaseGrant", request, metadata=member.side.shown("bob"))

        assert (answer.text if isinstance(answer, Failed) else "") == refusal
