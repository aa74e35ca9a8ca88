"""Nodes that are started with port 0, as by the test set-ups for Kubernetes."""

from __future__ import annotations

import urllib.request

import pytest

import raftkv
from tests.server.process import LISTENING, READY_LOG_LINE

pytestmark = pytest.mark.long

ANY = "http://127.0.0.1:0"
EVERYWHERE = ("--listen-client-urls", ANY, "--listen-peer-urls", ANY)


def urls_after(node, text):
    return node.wait_for(text).rpartition(" on ")[2].split(", ")


def members_at(node):
    with raftkv.connect(urls_after(node, READY_LOG_LINE)[0]) as kv:
        return {one.name: one for one in kv.members(timeout=30)}


def test_every_url_with_port_0_gets_its_own_port_which_is_logged_and_advertised(servers):
    node = servers.run(
        *("--listen-client-urls", f"{ANY},http://localhost:0", "--listen-peer-urls", ANY),
        *("--listen-client-http-urls", ANY, "--listen-metrics-urls", ANY),
        *("--initial-advertise-peer-urls", ANY, "--initial-cluster", f"default={ANY}"),
    )
    clients, peers, http, metrics = (urls_after(node, text) for text in (LISTENING, "for peers", "JSON", "also served"))

    member = members_at(node)["default"]

    assert (list(member.client_urls), list(member.peer_urls)) == (clients, peers)
    assert len({url.rpartition(":")[2] for url in clients + peers + http + metrics} - {"0"}) == 5
    for url in http + metrics:
        with urllib.request.urlopen(f"{url}/health", timeout=30) as response:
            assert response.status == 200


def test_a_restarted_member_publishes_its_new_peer_port_while_it_is_alone_and_keeps_it_afterwards(servers):
    first = servers.run("--name=n1", *EVERYWHERE)
    before = members_at(first)["n1"]
    assert first.stop() == 0
    first = servers.run("--name=n1", *EVERYWHERE)
    alone = members_at(first)["n1"]
    assert (alone.id, list(alone.peer_urls)) == (before.id, urls_after(first, "for peers"))
    second = servers.run("--name=n2", *EVERYWHERE, "--join", urls_after(first, READY_LOG_LINE)[0])
    second.wait_for("is a voting member now")
    assert first.stop() == 0

    first = servers.run("--name=n1", *EVERYWHERE)

    assert members_at(first)["n1"].peer_urls == alone.peer_urls == tuple(urls_after(first, "for peers"))


def test_a_node_starts_with_the_flags_of_kubernetes_integration_tests(servers):
    data = servers.directory / "data"
    data.mkdir()
    socket = f"unix://{data}/etcd.sock"

    node = servers.run(
        *("--data-dir", str(data), "--listen-client-urls", socket, "--advertise-client-urls", "http://127.0.0.111:0"),
        *("--listen-peer-urls", ANY, "-log-level", "info", "--quota-backend-bytes", str(8 << 30)),
    )

    assert members_at(node)["default"].client_urls == ()
