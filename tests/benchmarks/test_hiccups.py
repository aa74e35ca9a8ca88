"""Some rows of `benchmarks.hiccups`: a short pause of a process, a disk or a link causes a delay, and no error."""

import json
import subprocess
import sys

import pytest

from benchmarks.hiccups.play import was_in_flight
from benchmarks.hiccups.rows import Stop, lacks
from tests.needs import missing, needs
from tests.versions.releases import ROOT


@needs("etcd", "etcdctl", "ip", "nsenter", "strace", "unshare")
def test_no_client_gets_an_error_from_a_pause_a_disk_stall_or_a_link_gap():
    """These rows are short enough to remain hiccups on a busy host."""
    if lacking := lacks():
        missing(f"the benchmark of hiccups needs {lacking}")
    rows = ["pause-two-short", "disk-follower", "gap-all-short"]
    command = [sys.executable, "-m", "benchmarks.hiccups", "--json", *(f"--row={row}" for row in rows)]

    cells = json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=False).stdout)["cells"]

    none = {"failed": {}, "ended": {}, "in_flight": {}}
    assert {cell["row"]: cell.get("errors") for cell in cells} == dict.fromkeys(rows, none)
    assert all(cell["calls"] and cell["waiters"] for cell in cells)


@pytest.mark.parametrize(
    ("error", "began", "ended", "is_apart"),
    [
        ("error reading from server: EOF", 9, 11, True),
        ("error reading from server: EOF", 8, 9, False),
        ("error reading from server: EOF", 13, 14, False),
        ("etcdserver: no leader", 9, 11, False),
    ],
)
def test_only_a_call_that_a_stopping_member_ends_is_counted_apart(error, began, ended, is_apart):
    assert was_in_flight(error, began, ended, [Stop(10, 12)]) == is_apart
