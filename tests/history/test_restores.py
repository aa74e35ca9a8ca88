"""Restored members belong together only if their first state is the same.

The doctor is the health check `raftkv doctor`. docs/glossary.md explains *session*. `hosts` runs real nodes on
numbered hosts.
"""

from __future__ import annotations

from contextlib import closing

import pytest

import raftkv
from raftkv.state.machine import StateMachine
from tests.support import wait_for

pytestmark = pytest.mark.long

TOKEN = ("--initial-cluster-token", "second")


@pytest.fixture
def backups(hosts):
    hosts.up(1)
    for menu in ("soup", "pie"):
        hosts.put(1, "menu", menu)
        hosts.cli("snapshot", "save", hosts.directory / menu)
    hosts.stop(1)
    hosts.replace_disk(1)


def restore(hosts, number, menu, *flags):
    where = ("--data-dir", hosts.disk(number), "--initial-advertise-peer-urls", hosts.peer_urls[number])
    return hosts.cli("snapshot", "restore", hosts.directory / menu, "--name", f"n{number}", *where, *flags)


@pytest.mark.rotated
@pytest.mark.usefixtures("backups")
@pytest.mark.parametrize("others", ["soup", None], ids=["another snapshot", "empty"])
def test_a_member_with_another_first_state_is_refused(hosts, others):
    restore(hosts, 1, "pie", *hosts.three, *TOKEN)
    for number in (2, 3) if others else ():
        restore(hosts, number, others, *hosts.three, *TOKEN)
    hosts.up((2, 3), *hosts.three, *TOKEN)
    hosts.put(2, "other", "1")

    hosts.start(1, *hosts.three, *TOKEN)

    hosts.nodes[1].ready()
    with pytest.raises(raftkv.RequestError):
        hosts.get(1, "menu", timeout_s=3)
    assert "cluster" in hosts.nodes[1].wait_for("refuse")
    assert [hosts.get(number, "menu") for number in (2, 3)] == [others] * 2
    wait_for(lambda: "#split-brain-and-diverged-logs" in hosts.cli("doctor", at=2, code=None), "the doctor's advice")


@pytest.mark.usefixtures("backups")
def test_empty_members_with_their_old_flags_wait_beside_a_restored_member(hosts):
    restore(hosts, 1, "pie")
    hosts.up(1)

    hosts.start((2, 3), *hosts.three)

    for number in (2, 3):
        assert f"--join {hosts.client_urls[1]} " in hosts.nodes[number].wait_for("has no data")
        assert not (hosts.disk(number) / "state").exists()
    hosts.crash(2)
    hosts.up(2, "--join", hosts.client_urls[1])
    assert hosts.get(2, "menu") == "pie"


@pytest.mark.usefixtures("backups")
def test_a_single_member_gets_another_cluster_id_at_each_restore(hosts):
    cluster_ids = set()
    for _ in range(2):
        cluster_ids.add(restore(hosts, 1, "pie").split()[-1])
        hosts.replace_disk(1)

    assert len(cluster_ids) == 2


def test_two_histories_of_a_cluster_share_no_session_and_no_number_of_a_batch(hosts):
    """Otherwise, a client of one history could get the stored responses of another client."""
    hosts.up(1)
    hosts.put(1, "menu", "soup")
    hosts.stop(1)
    copy = hosts.copy(1)
    sessions, batches = [], []
    for _ in range(2):
        hosts.replace_disk(1, copy)
        hosts.up(1)
        hosts.put(1, "menu", "pie")
        hosts.stop(1)
        with closing(StateMachine.open(hosts.disk(1) / "state")) as machine:
            sessions.append(set(machine.records.sessions._sessions))
            batches += [(one.incarnation, one.floor) for one in machine.records.origins._records.values()]

    assert (len(sessions[0] & sessions[1]), len(sessions[0] | sessions[1])) == (1, 3)
    assert batches[0][0] == batches[1][0]
    assert batches[1][1] > batches[0][1] + 1000
