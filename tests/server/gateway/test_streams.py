"""Streams as lines of JSON: watches compared with etcd, and clients that disconnect.

`ours` is an HTTP client of raftkv; `both` sends a request to raftkv and to etcd.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from http.client import HTTPResponse
from io import BufferedReader
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.server.gateway.routes import routes
from tests.server.gateway.http import Http, HttpNodeAndEtcd, b64
from tests.support import wait_for


def create(key: bytes, **options: Any) -> str:
    return json.dumps({"create_request": {"key": b64(key), **options}})


def test_a_json_watch_returns_past_and_new_events_as_etcd(both: HttpNodeAndEtcd) -> None:
    for http in (both.ours, both.theirs):
        begin = http.put_key(b"stream/k", b"1").json["header"]["revision"]
        http.put_key(b"stream/k", b"2")
    told = []
    for http in (both.ours, both.theirs):
        with http.open("POST", "/v3/watch", create(b"stream/k", start_revision=begin, prev_kv=True)) as response:
            assert response.getheader("Content-Type") == "application/json"
            assert response.getheader("Grpc-Metadata-Content-Type") == "application/grpc"
            events = events_of(response, 2)
            http.put_key(b"stream/k", b"3")
            http.post("/v3/kv/deleterange", {"key": b64(b"stream/k")})
            told.append(events + events_of(response, 2))

    assert told[0] == told[1]
    assert [event.get("type", "PUT") for event in told[0]] == ["PUT", "PUT", "PUT", "DELETE"]
    assert "prev_kv" in told[0][1]


def events_of(response: HTTPResponse, count: int) -> list[Any]:
    """This many events, however they are distributed over messages."""
    events: list[Any] = []
    while len(events) < count:
        events += json.loads(response.readline())["result"].get("events", [])
    assert len(events) == count
    return events


@pytest.mark.long
def test_several_requests_on_one_json_stream_are_answered_in_order(ours: Http) -> None:
    """They follow each other in the body, with or without spaces. An invalid request ends them silently."""
    body = (
        create(b"stream/several", watch_id="7")
        + create(b"stream/several", watch_id="7")
        + ' \n{"progress_request":{}}{"nope":1}{"cancel_request":{"watch_id":"7"}} garbage '
        + create(b"stream/never")
    )
    lines = ours.lines("/v3/watch", body, 4)

    assert [line["result"].get("watch_id") for line in lines] == ["7", "-1", "-1", "7"]


def test_a_json_watch_from_a_compacted_revision_is_canceled_as_by_etcd(both: HttpNodeAndEtcd) -> None:
    for http in (both.ours, both.theirs):
        http.put_key(b"stream/old", b"1")
        revision = http.put_key(b"stream/old", b"2").json["header"]["revision"]
        http.post("/v3/kv/compaction", {"revision": revision})

    lines = both.lines("/v3/watch", create(b"stream/old", start_revision="1"), 2)

    assert lines[1]["result"]["canceled"] is True


@pytest.mark.long
@pytest.mark.parametrize("text", ["{", "[]", '{"create_request":5}', '{"create_request":{"key":"x"}}', "zz"])
def test_a_json_stream_with_an_invalid_first_request_is_refused(ours: Http, text: str) -> None:
    """etcd 3.7 only logs the error, and the client waits."""
    answer = ours.post("/v3/watch", text)

    assert (answer.status, answer.json["code"]) == (400, 3)


@pytest.mark.long
def test_a_json_stream_ends_at_its_deadline_with_an_error(ours: Http) -> None:
    """etcd usually does the same, but sometimes returns code 2 because of a race."""
    lines = ours.lines("/v3/watch", create(b"stream/short"), 2, {"Grpc-Timeout": "1S"})

    assert lines[1] == {
        "error": {
            "code": 4,
            "grpc_code": 4,
            "http_code": 504,
            "message": "context deadline exceeded",
            "http_status": "Gateway Timeout",
        }
    }


@pytest.mark.long
def test_a_json_stream_starts_before_its_request_body_ends(ours: Http) -> None:
    """With an open chunked body, the first request is answered at once, and the second when it arrives."""
    host, port = ours.address.split(":")
    with socket.create_connection((host, int(port)), timeout=20.0) as connection:
        file = connection.makefile("rb")
        connection.sendall(b"POST /v3/watch HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
        send_chunk(connection, create(b"stream/open", watch_id="3"))
        assert result_of(file)["watch_id"] == "3"
        send_chunk(connection, '{"cancel_request":')
        send_chunk(connection, '{"watch_id":"3"}}')
        assert result_of(file)["canceled"] is True


def send_chunk(connection: socket.socket, text: str) -> None:
    connection.sendall(b"%x\r\n%s\r\n" % (len(text), text.encode()))


def result_of(file: Any) -> Any:
    while not (line := file.readline()).startswith(b"{"):
        assert line, "the stream has ended"
    return json.loads(line)["result"]


@pytest.mark.long
def test_a_json_watch_ends_when_its_client_disconnects(ours: Http) -> None:
    wait_for(lambda: watchers(ours) == 0)  # The watches of other tests have ended.
    with ours.open("POST", "/v3/watch", create(b"stream/gone")) as response:
        response.readline()
        assert watchers(ours) == 1

    wait_for(lambda: watchers(ours) == 0)


@pytest.mark.long
def test_clients_that_disconnect_from_busy_json_streams_leave_nothing_behind(
    ours: Http, cluster_log: Iterable[str]
) -> None:
    for number in range(5):
        with ours.open("POST", "/v3/watch", create(b"stream/broken")) as response:
            response.readline()
            for _ in range(3 * number):
                ours.put_key(b"stream/broken", b"x" * 100_000)

    wait_for(lambda: watchers(ours) == 0)
    assert not [line for line in cluster_log if "Traceback" in line or "ERROR" in line]


def watchers(http: Http) -> float:
    lines = http.get("/metrics").text.splitlines()
    (line,) = [line for line in lines if line.startswith("etcd_debugging_mvcc_watcher_total ")]
    return float(line.split()[1])


@pytest.mark.long
def test_a_json_watch_keeps_all_events_for_a_slow_client(ours: Http) -> None:
    """24 MB are put while the client sleeps. The socket and the limits of the watch bound what is buffered."""
    count, value = 60, b"x" * 400_000
    with ours.open("POST", "/v3/watch", create(b"stream/slow")) as response:
        response.readline()
        for number in range(count):
            ours.put_key(b"stream/slow", value[: len(value) - number])
        versions = [int(event["kv"]["version"]) for event in events_of(response, count)]

    assert versions == list(range(1, count + 1))


def test_snapshot_and_observe_are_streamed_over_json() -> None:
    """Their responses are lines, even if there is an error now."""
    streams = {path for path, method in routes().items() if method.server_streaming and path.startswith("/v3/")}
    assert streams == {"/v3/watch", "/v3/lease/keepalive", "/v3/maintenance/snapshot", "/v3/election/observe"}
    assert rpc_pb2.SnapshotResponse is routes()["/v3/maintenance/snapshot"].response_type


@contextmanager
def raw_watch(http: Http, body: str, *headers: str) -> Iterator[BufferedReader]:
    """The body of a watch's response, with the borders of its chunks."""
    host, port = http.address.split(":")
    with socket.create_connection((host, int(port)), timeout=20.0) as connection, connection.makefile("rb") as reader:
        head = ("POST /v3/watch HTTP/1.1", "Host: raftkv", f"Content-Length: {len(body)}", *headers)
        connection.sendall("\r\n".join((*head, "", body)).encode())
        while reader.readline().strip():
            pass
        yield reader


def next_chunk(reader: BufferedReader) -> Any:
    chunk = reader.read(int(reader.readline(), 16))
    assert reader.read(2) == b"\r\n"
    return json.loads(chunk)


@pytest.mark.parametrize("header", ["Accept: */*", "Connection: keep-alive"], ids=["short exchange", "h11"])
def test_a_long_message_of_a_json_stream_is_one_chunk(ours: Http, header: str) -> None:
    """etcd3gw parses each chunk as JSON."""
    values = [bytes(1_100_000), b"small", bytes(600_000), bytes(600_000)]
    ours.put_key(b"stream/long", b"")

    with raw_watch(ours, create(b"stream/long", prev_kv=True), header) as reader:
        assert next_chunk(reader)["result"]["created"]
        for value in values:
            ours.put_key(b"stream/long", value)
            (event,) = next_chunk(reader)["result"]["events"]
            assert event["kv"]["value"] == b64(value)
