"""Members with a separate HTTP port: a member list over HTTP has these URLs, which Patroni needs."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

import raftkv
from tests.server.gateway.http import Http
from tests.server.process import servers_in
from tests.support import wait_for

NAMES = ("n1", "n2")


@pytest.mark.long
def test_members_listed_over_json_have_their_json_urls(tmp_path: Path) -> None:
    with servers_in(tmp_path) as servers:
        peers, grpc, http = ([f"http://127.0.0.1:{port}" for port in servers.ports(2)] for _ in range(3))
        members = ",".join(f"{name}={url}" for name, url in zip(NAMES, peers, strict=True))
        nodes = [
            servers.start(
                *("--name", name, "--initial-cluster", members, "--initial-advertise-peer-urls", peer),
                *("--listen-peer-urls", peer, "--listen-client-urls", calls, "--listen-client-http-urls", rest),
                data_dir=tmp_path / name,
            )
            for name, peer, calls, rest in zip(NAMES, peers, grpc, http, strict=True)
        ]
        for node in nodes:
            node.ready()

        with raftkv.connect(grpc[0]) as kv:
            wait_for(lambda: sorted(url for member in kv.members() for url in member.client_urls) == sorted(grpc))
        for url in http:
            wait_for(lambda url=url: urls_told(url) == sorted(http))
        assert urls_on_page(http[0]) == sorted(http), "where a page goes on whose node is lost"
        nodes[1].kill()

        assert urls_told(http[0]) == sorted(http), "it is where it was"


def urls_on_page(url: str) -> list[str]:
    with Http(url).open("GET", "/page/live") as events:
        next(line for line in events if line == b"event: cluster\n")
        data = next(iter(events)).removeprefix(b"data: ")
    return sorted(url for member in json.loads(data)["members"] for url in member["client_urls"])


def urls_told(url: str) -> list[str]:
    answer: Any = Http(url).post("/v3/cluster/member/list", {"linearizable": False}).json
    return sorted(url for member in answer["members"] for url in member.get("clientURLs", ()))
