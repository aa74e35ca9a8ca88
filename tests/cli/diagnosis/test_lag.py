"""Everything that asks whether a member has caught up, on real members that are seconds but few entries behind.

The doctor is the health check `raftkv doctor`.
"""

from __future__ import annotations

import json
from pathlib import Path
from urllib.request import urlopen

import pytest

from raftkv import connect
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill import target
from tests.diagnosis.doctor.late_serve import COMMAND
from tests.failover.conftest import LONG_TIMEOUT_FLAGS
from tests.support import WAIT_S, wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("busy_host")]


@pytest.fixture
def cluster(tmp_path):
    flags = (*LONG_TIMEOUT_FLAGS, "--voters", "3")
    with LocalCluster.temporary(nodes=4, command=COMMAND, proxy=False, flags=flags, parent=tmp_path) as cluster:
        cluster.up()
        yield cluster


def test_a_member_that_is_seconds_but_few_entries_behind_counts_nowhere(raftkv, cluster):
    def command(*arguments):
        return raftkv("--endpoints", cluster.endpoint(cluster.wait_for_leader()), *arguments)

    def state():
        return json.loads(command("doctor", "--json").out)

    def verdicts():
        with urlopen(f"http://{cluster.endpoint(leader)}/metrics", timeout=WAIT_S) as metrics:
            return {
                "spare": state()["spares"] == [spare],
                "doctor": state()["spare"] == 1,
                "alert": b"\nraftkv_failures_tolerated 1" in metrics.read(),
                "drill": not target.poll(target.discover([cluster.endpoint(leader)]))[0],
                "may stop": command("doctor", "--may-stop", leader).code == 0,
            }

    wait_for(lambda: state()["spares"])
    names = {member["role"]: member["name"] for member in state()["members"]}
    leader, follower, spare = names["leader"], names["follower"], names["spare"]
    switches = [Path(f"{cluster.data_path(name)}.late") for name in (follower, spare)]
    for switch in switches:
        switch.touch()
    with connect(cluster.endpoint(leader), timeout=WAIT_S) as kv:
        kv.put("large", bytes(200_000))

    wait_for(lambda: not any(verdicts().values()))
    assert b"in sync with leader" in command("member", "promote", spare).err
    late = {member["name"]: member for member in state()["members"] if member["symptoms"]}
    assert late.keys() == {follower, spare}
    assert late[follower]["entries_behind"] < 10

    for switch in switches:
        switch.unlink()
    wait_for(lambda: all(verdicts().values()))
