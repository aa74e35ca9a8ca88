"""All diagnoses agree about a former leader whose disk still hangs.

Its *record* is the list of elections and failures that `raftkv why` reads. The doctor is the health check `raftkv
doctor`. A drill (`raftkv drill`) injects faults into a running cluster.
"""

from __future__ import annotations

from contextlib import closing

import pytest

import raftkv
from raftkv.cli.main import run
from raftkv.lab.cluster import LocalCluster
from raftkv.pb.drill_pb2 import BreakRequest, Fault
from tests.server.grpc_api import Api
from tests.support import wait_for

pytestmark = pytest.mark.long


def test_it_counts_as_missing_and_its_record_can_be_read(capsys):
    with LocalCluster.temporary(nodes=3, proxy=False, flags=("--enable-drills",)) as cluster:
        sick = cluster.up()
        others = [cluster.endpoint(name) for name in cluster.names if name != sick]

        def output(*words):
            run(["--endpoints", ",".join(others), *words])
            return capsys.readouterr().out

        with closing(Api(cluster.endpoint(sick))) as api, raftkv.connect(others, timeout=60) as kv:
            api.call("raftkv.drill.Drill", "Break", BreakRequest(fault=Fault.DISK_STALL, duration_ms=60_000))
            wait_for(lambda: kv.put("key", "value") and "it refuses requests" in output("doctor"), "a refusal")
            wait_for(lambda: f"{sick} is already missing" in output("doctor"), "a missing voter", timeout_s=30)

        assert "records of n1, n2 and n3" in output("why")
        cluster.kill(sick)
