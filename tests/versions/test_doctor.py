"""The doctors of release 0.9 and of today read each other's reports about zones."""

from __future__ import annotations

import subprocess

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.cli.serve.test_join import start
from tests.server.process import servers_in
from tests.support import wait_for
from tests.versions.releases import only

pytestmark = [pytest.mark.before_release, only("63fb11d")]


def doctor(version, endpoint):
    command = [*version.raftkv, "--endpoints", endpoint, "doctor", "--json"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert "Traceback" not in done.stderr
    return done.stdout


def test_old_doctor_reads_a_plan_that_demotes_a_working_voter(released, tmp_path):
    with servers_in(tmp_path) as servers:
        first = start(servers, "a1", "--zone", "a", "--voters", "3").ready()
        for name in ("a2", "b1"):
            start(servers, name, "--zone", name[0], "--join", first.endpoint).ready()
        with raftkv.connect(first.endpoint) as kv:  # Otherwise, c1 could be among the first voters.
            wait_for(lambda: not any(member.is_learner for member in kv.members()))
        start(servers, "c1", "--zone", "c", "--join", first.endpoint).ready()

        wait_for(lambda: "c1 becomes a voter in" in doctor(released, first.endpoint))


def test_doctor_does_not_expect_an_old_leader_to_spread_the_votes(released, today, tmp_path):
    with LocalCluster.temporary(nodes=4, zones="aabc", proxy=False, command=released.serve, parent=tmp_path) as cluster:
        cluster.up()

        wait_for(lambda: "upgrade n1, n2, n3 and n4" in doctor(today, cluster.endpoint("n1")))
