"""Flags for joining, for the timing of Raft, and for the tie-breaker. A busy host only lengthens the times that these
tests measure, so they check lower limits.

docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

import re
import signal
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.certificate_files import Authority
from tests.failover.test_tie_breaker import both_may_fail
from tests.server.flags.nodes import WATCHDOGS_OFF, leads, report_of, start_member, urls, wait_for_voters
from tests.server.gateway.http import Http
from tests.server.process import WAIT_S, ServerProcess, Servers, servers_in
from tests.state.auth.signing_in import PASSWORD
from tests.state.auth.test_certificates import with_certificate
from tests.support import wait_for

pytestmark = pytest.mark.long


def test_with_the_state_existing_a_node_becomes_the_member_that_was_added(servers: Servers) -> None:
    first, (url,) = start_member(servers, "n1").ready(), urls(servers, 1)
    with raftkv.connect(first.endpoint, timeout=WAIT_S) as kv:
        members = f"n1={kv.members()[0].peer_urls[0]},n2={url}"
        added = kv.add_member(url, learner=True)
        kv.put("before", "1")

    second = servers.start(
        *("--name", "n2", "--listen-peer-urls", url, "--initial-advertise-peer-urls", url),
        *("--initial-cluster", members, "--initial-cluster-state", "existing"),
    ).ready()

    with raftkv.connect(second.endpoint, timeout=WAIT_S) as kv:
        assert kv.status().member_id == added.id
        wait_for(lambda: kv.get("before", serializable=True), "the data of the cluster")


@pytest.fixture(scope="module")
def slow_pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[ServerProcess]]:
    """Two voters. The first one leads at once, because it begins alone."""
    flags = ("--heartbeat-interval", "300", "--election-timeout", "3000", *WATCHDOGS_OFF)
    with servers_in(tmp_path_factory.mktemp("slow")) as servers:
        first = start_member(servers, "n1", *flags).ready()
        second = start_member(servers, "n2", *flags, "--join", first.endpoint).ready()
        wait_for_voters(second.endpoint, 2)
        yield [first, second]


def leader_first(pair: list[ServerProcess]) -> list[ServerProcess]:
    with raftkv.connect([node.endpoint for node in pair], timeout=WAIT_S) as kv:
        kv.put("k", "v")
    return pair if leads(pair[0].endpoint) else pair[::-1]


def test_the_leader_sends_heartbeats_at_the_interval_of_its_flag(slow_pair: list[ServerProcess]) -> None:
    metrics = Http(f"http://{leader_first(slow_pair)[0].endpoint}")

    def sent() -> str:
        return re.findall(r"^etcd_network_peer_sent_bytes_total\{.*", metrics.get("/metrics").text, re.MULTILINE)[0]

    def is_silent() -> bool:
        before = sent()
        time.sleep(0.15)  # Three default intervals.
        return sent() == before

    wait_for(is_silent, "pause between two heartbeats")


def test_a_follower_waits_for_the_election_timeout_of_its_flag(slow_pair: list[ServerProcess]) -> None:
    """Without the flag, the timeout would be six heartbeat intervals."""
    begun = time.monotonic()
    leader, follower = leader_first(slow_pair)

    leader.process.send_signal(signal.SIGSTOP)
    try:
        wait_for(lambda: not report_of(follower.endpoint).leader, "election")
    finally:
        leader.process.send_signal(signal.SIGCONT)

    assert time.monotonic() - begun > 2.8


def test_a_node_of_a_pair_waits_before_it_uses_the_tie_breaker() -> None:
    with LocalCluster.temporary(nodes=2, proxy=False, tie_breaker="", flags=("--tie-breaker-wait", "2000")) as pair:
        pair.up()
        wait_for(lambda: both_may_fail(pair), "pair that may lose either node")
        with raftkv.connect(list(pair.endpoints.values()), timeout=WAIT_S) as kv:
            leader, begun = pair.wait_for_leader(), time.monotonic()
            kv.put("before", "1")

            pair.kill(leader)

            kv.put("after", "1")
            assert time.monotonic() - begun > 1.8


def test_a_node_creates_its_record_in_a_store_that_requires_a_certificate_and_a_login(
    servers: Servers, tmp_path: Path
) -> None:
    ca, (url,) = Authority(tmp_path / "ca"), urls(servers, 1, "https")
    cert, key = map(str, ca.issue("no user", hosts=["127.0.0.1"]))
    tls = ("--cert-file", cert, "--key-file", key, "--trusted-ca-file", str(ca.file))
    servers.start("--listen-client-urls", url, *tls).ready()
    with closing(with_certificate(ca, url.removeprefix("https://"), "admin")) as store:
        store.enable_auth()
    (tmp_path / "login").write_text(f"root:{PASSWORD.format(name='root')}\n")

    node = start_member(
        *(servers, "n1", "--tie-breaker", f"{url}/ties", "--tie-breaker-trusted-ca-file", str(ca.file)),
        *("--tie-breaker-cert-file", cert, "--tie-breaker-key-file", key, "--tie-breaker-login-file", "login"),
    )

    node.wait_for("the tie-breaker record is at")
    login = {"user": "root", "password": PASSWORD.format(name="root")}
    with raftkv.connect(url, ca_cert=ca.file, cert=cert, key=key, timeout=WAIT_S, **login) as kv:
        assert kv.count(prefix="") >= 1
