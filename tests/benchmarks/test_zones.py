"""A short run of the benchmark of zones, and its checks with invented results.

A zone is *dark* while all its packets are dropped.
"""

import json
import subprocess
import sys

import pytest

from benchmarks.figures.tables import merged
from benchmarks.zones import report
from tests.needs import missing, needs
from tests.rigs.distant_zones import missing_for_zones
from tests.versions.releases import ROOT


@needs("etcd", "ip", "nsenter", "unshare")
def test_clients_outlast_a_dark_zone_and_a_killed_leader():
    """The run is too short for anything to leave the distant zone, and a busy host can lose a lock of 2 s."""
    if lacking := missing_for_zones():
        missing(f"the benchmark of zones needs {lacking}")
    flags = "--json --layout=distant --event=kill --seed=1 --seconds=1 --settle-seconds=0"
    command = [sys.executable, "-m", "benchmarks.zones", *flags.split()]

    outage, latency = json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=False).stdout)["cells"]

    assert outage["errors"] == 0
    assert outage["seconds"].keys() == report.OUTAGES.keys()
    assert list(latency["phases"]) == ["before", "kill"]
    assert all(phase["ms"][call] > 2 for phase in latency["phases"].values() for call in report.LATENCIES)


def cell(before_ms=4.0, after_ms=4.0, reader="a1", layout="distant"):
    def phase(ms, member):
        return {"ms": dict.fromkeys(report.LATENCIES, ms), "errors": 0, "members": {"reader": member}}

    phases = {"before": phase(before_ms, "a1"), "kill": phase(after_ms, reader)}
    return {"kind": "latency", "layout": layout, "system": "raftkv", "phases": phases}


@pytest.mark.parametrize(("before_ms", "after_ms", "count"), [(4, 5.9, 0), (4, 6.1, 2), (20, 23.9, 0), (20, 24.1, 2)])
def test_a_call_is_slower_if_it_loses_both_a_fifth_and_a_near_round_trip(before_ms, after_ms, count):
    assert len(list(report.slower_calls(cell(before_ms, after_ms)))) == count


def test_a_client_in_zone_c_is_a_fault_only_if_that_is_distant():
    assert list(report.faults(cell(reader="c1"))) == ["after kill -9, the reader is in the distant zone"]
    assert not list(report.faults(cell(reader="c1", layout="near")))
    assert not list(report.faults(cell(reader="b1")))


def test_the_table_of_latencies_shows_the_worst_event_and_a_failed_round():
    failed = {"kind": "latency", "layout": "distant", "system": "raftkv", "failure": "exit status 1"}

    *_, after = merged([report.latency_rows({"cells": [cell(), cell(), cell(after_ms=62.0), failed]})])

    assert after[:2] == ["one distant zone: raftkv, after", "4.00 (4.00-62.00); round failed"]
    assert list(report.faults(failed)) == ["failure: exit status 1"]
