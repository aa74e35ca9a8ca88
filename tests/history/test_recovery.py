"""The lost members return after `--force-new-cluster` and a join.

The doctor is the health check `raftkv doctor`. `hosts` runs real nodes on numbered hosts.
"""

from __future__ import annotations

import signal
import time

import pytest

from raftkv.server.lineage_guard import ANNOUNCE_S
from tests.support import wait_for

pytestmark = pytest.mark.long


def send(hosts, number, *numbers):
    for one in numbers:
        hosts.nodes[one].process.send_signal(number)


def recover(hosts):
    hosts.up(1, "--force-new-cluster")
    hosts.put(1, "owner", "new")
    hosts.up(4, "--join", hosts.client_urls[1])
    wait_for(lambda: hosts.json("doctor")["voters"] == 2, "a second voter")


def split_brains(hosts, *numbers):
    endpoints = ",".join(hosts.client_urls[number] for number in numbers)
    findings = hosts.json("--endpoints", endpoints, "doctor")["findings"]
    return [one["what"] for one in findings if one["what"].startswith("split brain")]


def test_removed_members_that_have_written_stop_when_their_link_returns(hosts):
    hosts.up((1, 2, 3), *hosts.three)
    hosts.crash(1, 2, 3)
    recover(hosts)
    send(hosts, signal.SIGSTOP, 1, 4)
    hosts.up((2, 3), *hosts.three)
    hosts.put(2, "owner", "old")

    send(hosts, signal.SIGCONT, 1, 4)

    wait_for(lambda: not (hosts.nodes[2].is_alive or hosts.nodes[3].is_alive), "the end of the removed members")
    assert hosts.get(1, "owner") == "new"
    assert "removed from the cluster" in hosts.cli("data", "status", "--data-dir", hosts.disk(2))
    assert not (hosts.disk(2) / "set-aside").exists()
    wait_for(lambda: not split_brains(hosts, 1), "a doctor without a split brain")


def test_the_doctor_reports_a_split_brain_on_both_sides(hosts):
    """The survivor has an older volume, so the others take it for a copy."""
    hosts.up((1, 2, 3), *hosts.three)
    older = hosts.copy(1)
    hosts.put(1, "owner", "old")
    time.sleep(3 * ANNOUNCE_S)  # Nothing shows when n1 has reported its commit index.
    send(hosts, signal.SIGSTOP, 2, 3)
    hosts.crash(1)
    hosts.replace_disk(1, older)
    recover(hosts)

    send(hosts, signal.SIGCONT, 2, 3)

    assert [hosts.get(number, "owner") for number in (1, 2)] == ["new", "old"]
    for numbers in [(1,), (4,), (2,), (3, 1, 2)]:
        wait_for(lambda numbers=numbers: split_brains(hosts, *numbers), f"a split brain at {numbers}")
    assert [member["name"] for member in hosts.json("doctor", at=2)["members"]] == ["n1", "n2", "n3"]
