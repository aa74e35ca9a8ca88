"""With the default timeouts, a cluster works on slow, long and lossy links.

docs/glossary.md explains *watchdog*.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from raftkv.errors import RequestError
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths
from tests.needs import needs
from tests.rigs.hosts import Host
from tests.rigs.slow_network import Link, distant_hosts
from tests.support import PROGRAM_S, memory_directory, wait_for

pytestmark = [
    pytest.mark.alone,  # A node that waits for a processor looks like a broken link.
    needs("ip", "nsenter", "unshare"),
    pytest.mark.skipif(os.geteuid() != 0 or not Path("/dev/net/tun").exists(), reason="needs root and /dev/net/tun"),
]

LINKS = {"5 Mbit/s": Link(bits_per_s=5e6), "400 ms": Link(round_trip_s=0.4), "2 % loss": Link(loss=0.02)}
LARGEST_VALUE_BYTES = 1536 * 1024 - 100
WATCHDOGS_OFF = ("--watchdog-fsync=0", "--watchdog-apply=0", "--watchdog-loop=0")
"""On a busy host, a watchdog would move leadership, and raise the term."""


def serve(stack: ExitStack, host: Host, directory: Path, *flags: str) -> Caller:
    """Start a node. The caller reaches it through a Unix socket, and not through the slow link."""
    socket, url = f"unix://{directory}/{host.address}.socket", f"http://{host.address}"
    command = host.command(
        *(sys.executable, "-m", "raftkv", "serve", f"--name={host.address}", f"--data-dir={directory / host.address}"),
        *(f"--listen-client-urls={url}:2379,{socket}", f"--advertise-client-urls={url}:2379"),
        *(f"--listen-peer-urls={url}:2380", "--snapshot-count=1", *WATCHDOGS_OFF, *flags),
    )
    log = stack.enter_context((directory / f"{host.address}.log").open("w"))
    node = stack.enter_context(subprocess.Popen(command, stderr=log))
    stack.callback(node.kill)
    return stack.enter_context(Caller([socket], Timeouts(call_s=PROGRAM_S / 2, dial_s=PROGRAM_S / 2)))


@contextmanager
def logs_on_failure(link: str, directory: Path) -> Iterator[None]:
    try:
        yield
    except (AssertionError, RequestError, TimeoutError) as error:
        error.add_note("\n".join([f"link: {link}", *(log.read_text() for log in sorted(directory.glob("*.log")))]))
        raise


@dataclass(frozen=True)
class Cluster:
    link: str
    directory: Path
    nodes: list[Caller]
    add_member: Callable[[], Caller]


@contextmanager
def cluster_on(link: str) -> Iterator[Cluster]:
    """Three members that serve, and a host for a fourth."""
    with memory_directory("raftkv-links-") as directory, distant_hosts(4, LINKS[link]) as hosts, ExitStack() as stack:
        *founders, joiner = hosts
        members = ",".join(f"{host.address}=http://{host.address}:2380" for host in founders)
        nodes = [serve(stack, host, directory, f"--initial-cluster={members}") for host in founders]
        with logs_on_failure(link, directory):
            for node in nodes:
                node.call(paths.RANGE, key=b"any")
        join = f"--join=http://{founders[0].address}:2379"
        yield Cluster(link, directory, nodes, lambda: serve(stack, joiner, directory, join))


def write_and_add_a_member(cluster: Cluster) -> None:
    nodes = cluster.nodes
    with logs_on_failure(cluster.link, cluster.directory):
        before = nodes[0].call(paths.STATUS)
        leader, follower, _ = sorted(nodes, key=lambda node: node.call(paths.STATUS).header.member_id != before.leader)

        value = os.urandom(LARGEST_VALUE_BYTES)
        leader.call(paths.PUT, key=b"first", value=value)
        follower.call(paths.PUT, key=b"second", value=value)
        leader.call(paths.PUT, key=b"third", value=b"small")
        for _ in range(2):  # Hashing commits, and a commit lets the log be compacted. The second answer follows both.
            leader.call(paths.HASH_KV)
        new = cluster.add_member()
        wait_for(lambda: value_at(new, b"second") == value, "the new member", timeout_s=PROGRAM_S / 2)

        assert "installing a snapshot" in max(cluster.directory.glob("*.log")).read_text()  # The last host's.
        assert {node.call(paths.STATUS).raftTerm for node in (*nodes, new)} == {before.raftTerm}


def value_at(node: Caller, key: bytes) -> bytes | None:
    found = node.call(paths.RANGE, key=key, serializable=True).kvs
    return found[0].value if found else None


def test_the_largest_writes_and_a_snapshot_cause_no_election_on_bad_links() -> None:
    """The clusters work at the same time, because they mostly wait for their networks. They all start before that:
    starting nodes take the processors, and a leader that then fills only a third of its link is rightly replaced.
    """
    with ExitStack() as stack:
        clusters = [stack.enter_context(cluster_on(link)) for link in LINKS]
        with ThreadPoolExecutor(len(clusters)) as pool:
            list(pool.map(write_and_add_a_member, clusters))
