"""The requests of Patroni's driver for etcd, in its order and format, sent to a node that is started as the manual
says.
"""

from __future__ import annotations

import base64
import json
import string
import urllib.error
import urllib.request
from collections.abc import Iterator
from http.client import HTTPResponse
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.patroni.servers import HERE
from tests.server.process import ServerProcess, servers_in
from tests.support import wait_for

LEADER = "/service/demo/leader"
TTL_S = 30


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    with servers_in(tmp_path_factory.mktemp("store")) as servers:
        node = servers.start().ready()
        # A new leader publishes its client URLs a moment later.
        wait_for(lambda: "clientURLs" in ask(node, "/v3/cluster/member/list", {})["members"][0])
        yield node


def coded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def begin(node: ServerProcess, path: str, body: object = None) -> HTTPResponse:
    data = None if body is None else json.dumps(body).encode()
    answer: HTTPResponse = urllib.request.urlopen(f"http://{node.endpoint}{path}", data, timeout=20)
    return answer


def ask(node: ServerProcess, path: str, body: object = None) -> Any:
    with begin(node, path, body) as answer:
        return json.load(answer)


def put(value: str, lease: str) -> dict[str, Any]:
    return {"request_put": {"key": coded(LEADER), "value": coded(value), "lease": lease}}


def take(node: ServerProcess, name: str, lease: str) -> Any:
    """Acquire the leader key if it is free or already held by this name, with nested transactions."""
    mine = {"target": "VALUE", "key": coded(LEADER), "value": coded(name)}
    free = {"target": "CREATE", "key": coded(LEADER), "create_revision": "0"}
    race = {"request_txn": {"compare": [free], "success": [put(name, lease)]}}
    return ask(node, "/v3/kv/txn", {"compare": [mine], "success": [put(name, lease)], "failure": [race]})


def test_patroni_is_configured_with_the_nodes_alone() -> None:
    values = dict.fromkeys(("name", "rest_port", "port", "directory", "programs"), "x")
    text = string.Template((HERE / "patroni.yml").read_text()).substitute(values, store='{hosts: ["127.0.0.1:2379"]}')

    assert yaml.safe_load(text)["etcd3"] == {"hosts": ["127.0.0.1:2379"]}
    assert Path(HERE / "inside/writer.py").exists()


@pytest.mark.long
def test_patroni_finds_the_api_and_every_member_at_its_client_urls(node: ServerProcess) -> None:
    found = ask(node, "/version")
    for name in ("etcdserver", "etcdcluster"):
        assert tuple(map(int, found[name].split("."))) >= (3, 4, 0), "it would ask below /v3beta, and could not log in"

    listed = ask(node, "/v3/cluster/member/list", {})
    addresses = [url for member in listed["members"] for url in member["clientURLs"]]

    assert addresses == [f"http://{node.endpoint}"]
    assert int(listed["header"]["raft_term"]) > 0


@pytest.mark.long
def test_patronis_leader_key_is_acquired_once_renewed_and_watched(node: ServerProcess) -> None:
    lease = ask(node, "/v3/lease/grant", {"TTL": TTL_S})["ID"]
    revision = ask(node, "/v3/kv/range", {"key": coded("/service/demo/"), "range_end": coded("/service/demo0")})
    start = str(int(revision["header"]["revision"]) + 1)
    watched = {"key": coded("/service/demo/"), "range_end": coded("/service/demo0"), "start_revision": start}
    with begin(node, "/v3/watch", {"create_request": watched | {"filters": []}}) as stream:
        assert stream.headers["Transfer-Encoding"] == "chunked"
        assert json.loads(stream.readline())["result"]["created"] is True

        won = take(node, "pg1", lease)
        lost = take(node, "pg2", lease)
        kept = take(node, "pg1", lease)

        assert "succeeded" not in won
        assert won["responses"][0]["response_txn"]["succeeded"] is True
        assert "succeeded" not in lost["responses"][0]["response_txn"]
        assert kept["succeeded"] is True
        for version in ("1", "2"):
            (event,) = json.loads(stream.readline())["result"]["events"]
            assert (event["kv"]["value"], event["kv"]["version"]) == (coded("pg1"), version)
            assert event["kv"]["lease"] == lease

    kept_alive = ask(node, "/v3/lease/keepalive", {"ID": lease})["result"]
    assert (kept_alive["ID"], kept_alive["TTL"]) == (lease, str(TTL_S))
    assert ask(node, "/v3/kv/deleterange", {"key": coded(LEADER)})["deleted"] == "1"


@pytest.mark.long
def test_patroni_recognizes_the_error_of_an_expired_lease(node: ServerProcess) -> None:
    assert "TTL" not in ask(node, "/v3/lease/keepalive", {"ID": "77"})["result"]

    with pytest.raises(urllib.error.HTTPError) as caught:
        take(node, "pg3", "77")

    with caught.value as told:
        answer = json.load(told)
    assert (answer["code"], answer["error"]) == (5, "etcdserver: requested lease not found")
