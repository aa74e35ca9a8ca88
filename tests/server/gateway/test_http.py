"""Methods, paths, headers and sizes of HTTP requests.

`ours` is an HTTP client of raftkv; `both` sends a request to raftkv and to etcd.
"""

from __future__ import annotations

import json
import socket
from itertools import chain

import pytest

from raftkv.pb.services import methods
from raftkv.server.gateway.routes import routes
from raftkv.version import ETCD_API_VERSION
from tests.server.gateway.http import Http, HttpNodeAndEtcd, b64
from tests.server.grpc_api import Api, Failed
from tests.server.http2_client import speaking_http2

RANGE = json.dumps({"key": b64(b"http/key")})


@pytest.mark.parametrize(
    ("method", "path"),
    [
        *(("POST", path) for path in ("/v3alpha/kv/range", "/V3/kv/range", "/nothing", "/")),
        *(("GET", path) for path in ("/nothing", "/version/x", "/health", "/health/x")),
        *(("POST", path) for path in ("/version", "/health")),
        *(("HEAD", path) for path in ("/version", "/health")),
        *(("OPTIONS", path) for path in ("/version", "/nothing", "/v3/kv/range")),
        ("GET", "/health?serializable=true"),
        ("GET", "/health?exclude=NOSPACE&exclude=&x=1"),
    ],
)  # fmt: skip
def test_http_methods_and_paths_get_etcds_answers(both: HttpNodeAndEtcd, method: str, path: str) -> None:
    both.ask(method, path, "{}" if method in ("POST", "PUT", "PATCH") else None)


@pytest.mark.long
@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE", "PATCH"])
def test_a_json_route_with_another_method_gets_an_error_as_json(ours: Http, method: str) -> None:
    """As since etcd 3.6. Older versions answer 405 with text."""
    answer = ours.ask(method, "/v3/kv/range", "{}")

    assert (answer.status, answer.content_type) == (501, "application/json")
    assert answer.json == {"error": "Method Not Allowed", "message": "Method Not Allowed", "code": 12}


@pytest.mark.long
@pytest.mark.parametrize("method", ["GET", "POST"])
@pytest.mark.parametrize(
    "path", ["/v3/nothing", "/v3/", "/v3/kv/range/", "/v3/kv/range:foo", "/v3/kv/rangestream", "/v3beta/x"]
)
def test_an_unknown_json_route_gets_an_error_as_json(ours: Http, method: str, path: str) -> None:
    answer = ours.ask(method, path, "{}" if method == "POST" else None)

    assert (answer.status, answer.content_type) == (404, "application/json")
    assert answer.json == {"error": "Not Found", "message": "Not Found", "code": 5}


@pytest.mark.long
def test_the_version_endpoint_reports_etcds_and_raftkvs_version(ours: Http) -> None:
    answer = ours.get("/version")

    assert (answer.status, answer.content_type) == (200, "application/json")
    assert answer.text.startswith(
        f'{{"etcdserver":"{ETCD_API_VERSION}","etcdcluster":"3.7.0","storage":"3.7.0","raftkvserver":'
    )


@pytest.mark.parametrize(
    "headers",
    [
        {"Content-Type": "text/plain"},
        {"Content-Type": "application/x-www-form-urlencoded"},
        {"Content-Type": "nonsense"},
        {"Content-Encoding": "gzip"},
        {"Grpc-Timeout": "10S"},
        {"Grpc-Timeout": "xx"},
        {"Grpc-Timeout": "1n"},
        {"Grpc-Timeout": "000000000000000000000010S"},
        {"Grpc-Timeout": "99999999999999999999n"},
        {"Grpc-Metadata-Hasleader": "true"},
        {"Accept": "text/html"},
        {"Host": "elsewhere.example"},
    ],
)
def test_http_headers_have_the_same_effect_as_in_etcd(both: HttpNodeAndEtcd, headers: dict[str, str]) -> None:
    both.post("/v3/kv/range?limit=x", RANGE, headers)


# Sizes


def put_of(size: int) -> str:
    return json.dumps({"key": b64(b"http/large"), "value": b64(b"x" * size)})


SIZES = {1_000_000: 200, 1_600_000: 400, 2_200_000: 429}
"""The server's limit is 1.5 MiB. The last size exceeds that of gRPC, which is half a megabyte larger."""


@pytest.mark.long
@pytest.mark.parametrize("size", SIZES)
def test_json_requests_have_a_size_limit(ours: Http, size: int) -> None:
    assert ours.post("/v3/kv/put", put_of(size)).status == SIZES[size]


@pytest.mark.parametrize("size", SIZES)
def test_the_size_limit_of_json_requests_is_etcds(both: HttpNodeAndEtcd, size: int) -> None:
    both.post("/v3/kv/put", put_of(size))


@pytest.mark.long
def test_an_oversized_http_body_is_refused_before_it_is_read(ours: Http) -> None:
    host, port = ours.address.split(":")
    with socket.create_connection((host, int(port)), timeout=20.0) as connection:
        connection.sendall(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 9000000000\r\n\r\n{")
        answer = connection.recv(4096)

    assert answer.startswith(b"HTTP/1.1 429 ")
    assert b"grpc: received message larger than max (9000000000 vs. 2097152)" in answer


@pytest.mark.long
def test_an_http_client_that_expects_100_continue_gets_it(ours: Http) -> None:
    """curl sends this header before a large body, and then waits for a second."""
    body = json.dumps({"key": b64(b"http/expected")}).encode()
    head = b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n" % len(body)
    host, port = ours.address.split(":")
    with socket.create_connection((host, int(port)), timeout=20.0) as connection:
        connection.sendall(head)
        asked = connection.recv(4096)
        connection.sendall(body)
        answer = connection.recv(4096)

    assert asked == b"HTTP/1.1 100 Continue\r\n\r\n"
    assert answer.startswith(b"HTTP/1.1 200 OK\r\n")


@pytest.mark.long
@pytest.mark.parametrize("version", ["HTTP/1.1", "HTTP/2"])
def test_every_route_supports_100_continue(ours: Http, version: str) -> None:
    """RFC 9110, section 10.1.1. The body is never sent, so that nothing is executed."""
    ask = asked_over_http1 if version == "HTTP/1.1" else asked_over_http2

    asked = {path: ask(ours, path) for path in routes()}

    assert asked == dict.fromkeys(routes(), 100)


def asked_over_http1(http: Http, path: str) -> int:
    host, port = http.address.split(":")
    with socket.create_connection((host, int(port)), timeout=20.0) as connection:
        connection.sendall(b"POST %s HTTP/1.1\r\nHost: x\r\n" % path.encode())
        connection.sendall(b"Expect: 100-continue\r\nContent-Length: 2\r\n\r\n")
        return int(connection.recv(4096).split()[1])


def asked_over_http2(http: Http, path: str) -> int:
    with speaking_http2(http.address) as client:
        return client.first_status(("POST", path), ("expect", "100-continue"), ("content-length", "2"))


@pytest.mark.long
def test_an_oversized_http_body_is_refused_without_100_continue(ours: Http) -> None:
    host, port = ours.address.split(":")
    head = b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 9000000000\r\n\r\n"
    with socket.create_connection((host, int(port)), timeout=20.0) as connection:
        connection.sendall(head)
        answer = connection.recv(4096)

    assert answer.startswith(b"HTTP/1.1 429 ")


@pytest.mark.long
def test_an_endless_chunked_body_is_refused_at_the_size_limit(ours: Http) -> None:
    host, port = ours.address.split(":")
    chunk = b"10000\r\n" + b" " * 0x10000 + b"\r\n"
    with socket.create_connection((host, int(port)), timeout=20.0) as connection:
        connection.sendall(b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
        for _ in range(100):
            connection.sendall(chunk)
        answer = connection.recv(4096)

    assert answer.startswith(b"HTTP/1.1 429 ")
    assert b"vs. 2097152)" in answer


@pytest.mark.long
def test_a_long_json_response_is_complete(ours: Http) -> None:
    """It is built on another thread."""
    for number in range(20):
        ours.put_key(b"http/long/%02d" % number, b"v" * 10_000)

    answer = ours.post("/v3/kv/range", {"key": b64(b"http/long/"), "range_end": b64(b"http/long0")})

    assert [one["value"] for one in answer.json["kvs"]] == [b64(b"v" * 10_000)] * 20


@pytest.mark.long
@pytest.mark.parametrize(
    "raw",
    [
        b"nonsense\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nContent-Length: -5\r\n\r\n",
        b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
        b"GET /" + b"a" * 100_000 + b" HTTP/1.1\r\nHost: x\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: x\r\nX: " + b"a" * 100_000 + b"\r\n\r\n",
        b"GET / HTTP/1.1\r\n" + b"X: a\r\n" * 5_000 + b"\r\n",
        b"PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    ],
    ids=lambda raw: raw[:24].decode("ascii", "replace").split("\r\n")[0],
)
def test_malformed_http_is_refused_and_the_node_continues(cluster_log: list[str], ours: Http, raw: bytes) -> None:
    host, port = ours.address.split(":")
    with socket.create_connection((host, int(port)), timeout=20.0) as connection:
        try:
            connection.sendall(raw)
            connection.shutdown(socket.SHUT_WR)
            answer = connection.recv(65536)
        except ConnectionError:
            answer = b""

    assert answer == b"" or answer.startswith(b"HTTP/1."), answer[:200]
    assert b" 200 " not in answer.split(b"\r\n")[0]
    assert ours.get("/health").status == 200
    assert not [line for line in cluster_log if "Traceback" in line]


# Routes


def test_every_json_route_of_etcd_exists() -> None:
    """Each RPC of etcd has a route under both prefixes, except RangeStream, which has none in etcd either."""
    etcds = {
        method.path
        for service, of_service in methods().items()
        if not service.startswith("raftkv.")
        for method in of_service.values()
    }
    found = routes()
    assert {method.path for method in found.values()} == etcds - {"/etcdserverpb.KV/RangeStream"}
    assert {path.removeprefix("/v3beta/") for path in found if path.startswith("/v3beta/")} == {
        path.removeprefix("/v3/") for path in found if path.startswith("/v3/")
    }


# Methods that wait, or never end, with an empty request.
LONG_RUNNING_METHODS = {"Watch", "Observe", "Campaign", "Lock", "LeaseKeepAlive", "Snapshot"}
UNARY = sorted(
    {(method.service, method.name) for method in routes().values() if method.name not in LONG_RUNNING_METHODS}
)


@pytest.mark.long
@pytest.mark.parametrize(("service", "name"), UNARY, ids=lambda part: part)
def test_an_empty_json_request_gets_the_same_answer_as_over_grpc(
    ours: Http, over_grpc: Api, service: str, name: str
) -> None:
    """This includes unimplemented methods: 501, code 12."""
    path = next(path for path, method in routes().items() if (method.service, method.name) == (service, name))
    method = methods()[service][name]

    over_grpc.call(service, name, method.request_type())  # A compaction succeeds only once.
    answer = ours.post(path, {})
    expected = over_grpc.call(service, name, method.request_type())

    if isinstance(expected, Failed):
        assert answer.json["message"] == answer.json["error"] == expected.text
        assert (expected.code == "UNIMPLEMENTED") == (answer.status == 501) == (answer.json["code"] == 12)
    else:
        assert answer.status == 200
        assert set(answer.json) <= {field.name for field in method.response_type.DESCRIPTOR.fields}


@pytest.mark.long
@pytest.mark.parametrize("name", sorted(LONG_RUNNING_METHODS))
def test_every_json_route_is_known(ours: Http, name: str) -> None:
    path = next(path for path, method in routes().items() if method.name == name)
    assert ours.post(path, "{").status != 404


@pytest.mark.long
def test_raftkvs_own_services_have_no_json_route(ours: Http) -> None:
    for path in chain(
        ("/raftkv.store.Store/Batches", "/raftkv.store.Store/OpenSession", "/etcdserverpb.KV/Range"),
        ("/v3/store/batch", "/v3/kv/batch"),
    ):
        assert ours.post(path, {}).status == 404
