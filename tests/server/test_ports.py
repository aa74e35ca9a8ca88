"""The services on each port of a node, over HTTP/1 and HTTP/2: all of them on one port, unless HTTP has a separate
one.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.needs import needs
from tests.server.gateway.http import b64
from tests.server.grpc_api import Api, Failed
from tests.server.process import ServerProcess, Servers, servers_in

pytestmark = needs("curl")
VERSIONS = {"1.1": "--http1.1", "2": "--http2-prior-knowledge"}
PATHS = ("/health", "/livez", "/readyz", "/version", "/metrics")


def curl(version: str, url: str, *flags: str) -> tuple[int, str]:
    """Status and body, after a check that this HTTP version was used."""
    command = [
        "curl",
        "--silent",
        "--noproxy",
        "*",
        "--max-time",
        "60",
        "--write-out",
        "\n%{http_code} %{http_version}",
    ]
    done = subprocess.run([*command, VERSIONS[version], *flags, url], capture_output=True, text=True, check=True)
    text, _, last = done.stdout.rpartition("\n")
    status, spoken = last.split()
    assert spoken == version
    return int(status), text


def serves(serving: ServerProcess) -> None:
    """Wait until the node is healthy, which it is once it is the leader."""
    api = Api(serving.endpoint)
    assert not isinstance(api.put(b"k", b"v"), Failed)
    api.close()


@pytest.fixture(scope="module")
def urls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    """Two client URLs of one node."""
    with servers_in(tmp_path_factory.mktemp("ports")) as servers:
        urls = [f"http://127.0.0.1:{port}" for port in servers.ports(2)]
        serves(servers.start("--listen-client-urls", ",".join(urls)))
        yield urls


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.parametrize("number", [0, 1])
def test_every_client_url_serves_grpc_and_http(urls: list[str], number: int, version: str) -> None:
    url = urls[number]
    api = Api(url.removeprefix("http://"))
    assert not isinstance(api.put(b"k", version.encode()), Failed)
    api.close()

    status, text = curl(version, f"{url}/v3/kv/range", "--data", json.dumps({"key": b64(b"k")}))

    assert (status, json.loads(text)["kvs"][0]["value"]) == (200, b64(version.encode()))
    assert {path: curl(version, url + path)[0] for path in PATHS} == dict.fromkeys(PATHS, 200)


@pytest.mark.parametrize(
    "request_",
    [
        ("/v3/kv/put", "--data", "{"),
        ("/v3/kv/put", "--data", '{"key": "YQ==", "lease": "77"}'),
        ("/v3/kv/range",),
        ("/v3/nothing", "--data", "x" * 3_000_000),
        ("/v3/kv/put", "--data", json.dumps({"key": "YQ==", "value": "YWFh" * 1_000_000})),
        ("/health", "--request", "PUT"),
        ("/health?serializable=true", "--header", "X-Some: thing"),
        ("/v3/watch", "--data", '{"create_request": {"key": ""', "--header", "Grpc-Timeout: 100m"),
        ("/livez/nothing",),
        ("/%2e%2e/?a=%20",),
    ],
    ids=lambda words: " ".join(words)[:50],
)
def test_http_1_and_http_2_get_the_same_answers(urls: list[str], tmp_path: Path, request_: tuple[str, ...]) -> None:
    path, *flags = request_
    if "--data" in flags:  # From a file, because it may be longer than a command line.
        at = flags.index("--data") + 1
        (tmp_path / "body").write_text(flags[at])
        flags[at] = f"@{tmp_path / 'body'}"

    first, second = (curl(version, urls[0] + path, *flags) for version in VERSIONS)

    assert first == second


@pytest.fixture(scope="module")
def parted(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, str]]:
    """A node's URL for gRPC, and its URL for HTTP."""
    with servers_in(tmp_path_factory.mktemp("parted")) as servers:
        grpc_url, http_url = (f"http://127.0.0.1:{port}" for port in servers.ports(2))
        serves(servers.start("--listen-client-urls", grpc_url, "--listen-client-http-urls", http_url))
        yield grpc_url, http_url


@pytest.mark.parametrize("version", VERSIONS)
def test_a_grpc_only_port_names_the_url_for_http(parted: tuple[str, str], version: str) -> None:
    grpc_url, http_url = parted

    for path in (*PATHS, "/v3/kv/range"):
        assert curl(version, grpc_url + path) == (
            404,
            f"this port serves gRPC alone; HTTP is served at {http_url}\n",
        )
        assert curl(version, http_url + path)[0] == (501 if path.startswith("/v3/") else 200)


def test_grpc_is_refused_on_the_http_port(parted: tuple[str, str]) -> None:
    ours, other = (Api(url.removeprefix("http://")) for url in parted)

    assert not isinstance(ours.put(b"k", b"v"), Failed)
    assert other.put(b"k", b"v") == Failed("UNIMPLEMENTED", "this port serves plain HTTP, no gRPC")
    for api in (ours, other):
        api.close()


def test_the_former_variable_native_grpc_is_ignored(servers: Servers) -> None:
    serving = servers.start(environment={"NATIVE_GRPC": "yes"}).ready()

    assert curl("1.1", f"http://{serving.endpoint}/version")[0] == 200
    assert serving.stop() == 0
    assert not serving.strange_lines
