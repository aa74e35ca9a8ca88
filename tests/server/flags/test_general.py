"""Flags for addresses, the log, the history, watches and tokens.

A *side* is a server with the tokens of its users.
"""

from __future__ import annotations

import json
import socket
import time
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.server.flags.altered_serve import COMMAND
from tests.server.flags.nodes import urls
from tests.server.gateway.http import Http
from tests.server.grpc_api import Api, Failed
from tests.server.process import WAIT_S, ServerProcess, Servers, servers_in
from tests.server.watching import watching
from tests.state.auth.signing_in import ServerWithUsers
from tests.support import wait_for

pytestmark = pytest.mark.long

QUOTA_BYTES = 4_000_000


@dataclass(frozen=True)
class Flagged:
    """A node with flags that do not disturb each other, and the URL of each flag that takes one."""

    node: ServerProcess
    urls: dict[str, str]


@pytest.fixture(scope="module")
def flagged(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Flagged]:
    with servers_in(tmp_path_factory.mktemp("flagged")) as servers:
        names = ("--listen-client-urls", "--advertise-client-urls", "--listen-peer-urls")
        names += ("--initial-advertise-peer-urls", "--listen-client-http-urls")
        given = dict(zip(names, urls(servers, len(names)), strict=True))
        node = servers.run(
            *(f"{flag}={url}" for flag, url in given.items()),
            *("--name", "pantry", "--data-dir", "shelf", "--host-whitelist", "page.test"),
            *("--debug", "--log-format", "json", "--log-outputs", "stderr,node.log"),
            *("--limit-history", "--quota-backend-bytes", str(QUOTA_BYTES)),
            *("--experimental-watch-progress-notify-interval", "100ms"),
        )
        yield Flagged(node.ready(), given)


@pytest.fixture
def kv(flagged: Flagged) -> Iterator[raftkv.Client]:
    with raftkv.connect(flagged.urls["--listen-client-urls"], timeout=WAIT_S) as client:
        yield client


def test_a_member_is_listed_with_its_name_and_its_advertised_urls(flagged: Flagged, kv: raftkv.Client) -> None:
    wait_for(lambda: kv.members()[0].client_urls, "publication of the client URLs")

    (member,) = kv.members()

    assert member.name == "pantry"
    assert member.client_urls == (flagged.urls["--advertise-client-urls"],)
    assert member.peer_urls == (flagged.urls["--initial-advertise-peer-urls"],)


def test_a_node_keeps_its_data_in_its_data_dir(flagged: Flagged) -> None:
    assert sorted(path.name for path in flagged.node.data_dir.parent.iterdir()) == ["node.log", "shelf"]
    assert (flagged.node.data_dir / "raftkv.json").is_file()


@pytest.mark.parametrize(("host", "status"), [("page.test", 200), ("other.test", 403)])
def test_the_page_is_served_only_under_whitelisted_host_names(flagged: Flagged, host: str, status: int) -> None:
    page = Http(flagged.urls["--listen-client-http-urls"])

    assert page.ask("GET", "/", headers={"Host": host}).status == status


def test_a_node_writes_debug_lines_as_json_to_a_file(flagged: Flagged) -> None:
    def events() -> list[dict[str, str]]:
        *lines, _unfinished = flagged.node.data_dir.with_name("node.log").read_text().split("\n")
        return [json.loads(line) for line in lines]

    with socket.create_connection(("127.0.0.1", flagged.node.client_port)) as connection:
        connection.sendall(b"GET / HTTP/1.1\r\nno header\r\n\r\n")  # A malformed request is worth a debug line.
        wait_for(lambda: {"debug", "info"} <= {event["level"] for event in events()}, "lines of both levels")

    assert {event["name"] for event in events()} == {"pantry"}


def test_an_idle_watch_gets_progress_notifications_with_etcds_older_name_of_the_flag(flagged: Flagged) -> None:
    with closing(Api(flagged.node.endpoint)) as api, watching(api) as stream:
        created = stream.created(b"idle", progress_notify=True)

        progress = stream.next(WAIT_S)

    assert (progress.watch_id, progress.canceled, len(progress.events)) == (created.watch_id, False, 0)


def test_with_limit_history_a_node_compacts_before_its_quota_is_full(kv: raftkv.Client) -> None:
    first, *_ = (kv.put("report", bytes(QUOTA_BYTES // 40)).revision for _ in range(15))

    wait_for(lambda: kv.hash_kv().compact_revision > first, "compaction")

    assert len(kv.require("report").value) == QUOTA_BYTES // 40


def test_with_log_level_warn_a_node_logs_only_warnings_such_as_that_of_flags_without_effect(servers: Servers) -> None:
    node = servers.start("--log-level", "warn", "--client-cert-file", "a.pem", "--client-key-file", "a.key")
    with closing(Api(node.endpoint)) as api:
        assert not isinstance(api.put(b"k", b"v", timeout_s=WAIT_S), Failed)

    assert node.stop() == 0

    assert " WARNING " in node.wait_for("--client-cert-file, --client-key-file have no effect")
    assert [line for line in node.lines if " INFO " in line] == []


def test_compaction_by_revision_keeps_that_many_revisions() -> None:
    flags = ("--auto-compaction-mode", "revision", "--auto-compaction-retention", "5")
    with LocalCluster.temporary(nodes=1, proxy=False, command=COMMAND, flags=flags) as cluster:
        cluster.up()
        with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as kv:
            *_, last = (kv.put("k", number).revision for number in range(20))

            wait_for(lambda: kv.hash_kv().compact_revision >= last - 5, "compaction")

            assert kv.require("k", revision=last - 5).text == "14"


def test_a_token_expires_after_the_ttl_of_the_flag(servers: Servers) -> None:
    with closing(ServerWithUsers(servers.start("--auth-token-ttl", "1").ready().endpoint)) as side:
        side.enable_auth()

        for pause_s in (2, 4, 8, 16, 32):  # Each use renews the token. The default TTL is 300 s.
            time.sleep(pause_s)
            if isinstance(answer := side.api.get(b"k", metadata=side.shown("root")), Failed):
                break

        assert answer == Failed("UNAUTHENTICATED", "etcdserver: invalid auth token")
