"""`member add` grows a cluster of one, which is how etcd's users recover from the loss of a quorum.

`hosts` runs real nodes on numbered hosts.
"""

from __future__ import annotations

import re
import subprocess

import pytest

import raftkv
from tests.needs import needs
from tests.support import wait_for

pytestmark = pytest.mark.long


def etcdctl(hosts, *arguments):
    command = [
        "etcdctl",
        "--endpoints",
        hosts.client_urls[1],
        "--dial-timeout=30s",
        "--command-timeout=30s",
        *arguments,
    ]
    return subprocess.run(command, capture_output=True, text=True, check=True, timeout=90).stdout


def add(hosts, number, *flags, run=None):
    arguments = ("member", "add", f"n{number}", f"--peer-urls={hosts.peer_urls[number]}", *flags)
    return run(hosts, *arguments) if run else hosts.cli("--command-timeout=30s", *arguments)


def start_as_printed(hosts, number, printed):
    hosts.nodes[number] = hosts.servers.run(
        *("--listen-client-urls", hosts.client_urls[number], "--listen-peer-urls", hosts.peer_urls[number]),
        environment=dict(re.findall(r'^(ETCD_\w+)="(.*)"$', printed, re.MULTILINE)),
    )


def voters(hosts):
    with raftkv.connect(hosts.client_urls[1]) as kv:
        return sorted(member.name for member in kv.members(timeout=30) if not member.is_learner)


@needs("etcdctl")
def test_etcdctl_grows_a_restored_member_and_then_a_forced_one_to_three_voters(hosts):
    hosts.up(1)
    hosts.put(1, "k", "saved")
    hosts.cli("snapshot", "save", hosts.directory / "saved.db")
    hosts.stop(1)
    hosts.replace_disk(1)
    first = (
        "--name=n1",
        f"--initial-cluster={hosts.members(1)}",
        f"--initial-advertise-peer-urls={hosts.peer_urls[1]}",
    )
    hosts.cli("snapshot", "restore", hosts.directory / "saved.db", "--data-dir", hosts.disk(1), *first)

    for flags in ((), ("--force-new-cluster",)):
        hosts.up(1, *flags)
        for number in (2, 3):
            printed = add(hosts, number, run=etcdctl)
            start_as_printed(hosts, number, printed)

            assert " added to cluster " in printed
            assert hosts.get(number, "k", timeout_s=60) == "saved"
            wait_for(lambda number=number: f"n{number}" in voters(hosts))
        hosts.crash(1, 2, 3)
        hosts.replace_disk(2)
        hosts.replace_disk(3)


def test_a_cluster_of_one_serves_and_restarts_until_its_second_voter_starts(hosts):
    """n3 is a learner by request, and its settings list n2 without a name."""
    hosts.up(1)
    second = add(hosts, 2)
    start_as_printed(hosts, 3, add(hosts, 3, "--learner"))
    hosts.put(3, "k", "before")
    with raftkv.connect(hosts.client_urls[1]) as kv, pytest.raises(raftkv.RequestError, match="not enough started"):
        kv.add_member(hosts.peer_urls[4], timeout=30)
    hosts.crash(1)
    hosts.up(1)
    hosts.put(1, "k", "after")
    assert voters(hosts) == ["n1"]

    start_as_printed(hosts, 2, second)

    wait_for(lambda: "n2" in voters(hosts))
    assert (voters(hosts), hosts.get(2, "k")) == (["n1", "n2"], "after")


def test_without_the_strict_check_voters_that_never_start_do_not_cost_the_quorum(hosts):
    hosts.up((1, 2), *hosts.three, "--strict-reconfig-check=false")

    printed = add(hosts, 4)

    hosts.put(1, "k", "v")
    assert voters(hosts) == ["n1", "n2", "n3"]
    start_as_printed(hosts, 4, printed)
    wait_for(lambda: "n4" in voters(hosts))
