"""Every benchmark runs at a tiny size before a release."""

import subprocess
import sys

import pytest

from benchmarks.__main__ import programs
from benchmarks.figures.parts import PARTS, run
from tests.docs.page import ROOT
from tests.needs import require

LIMIT_S = 600
TINY = [
    "backlog --keys=1000 --txns=2 --load=comparisons --repeats=1",
    "calls --call=count --call=lease-renewal --call=json-put --connections=1x1 --seconds=0.5 --repeats=1",
    "compare work --short --runs=1",
    "failover --brief --load=idle --fault=kill --rounds=1",
    "first_write",
    "growth --keys=100 --seconds=1",
    "growth --keys=100 --versions=200 --sizing",
    "import_export --keys=1000",
    "interfaces --size=3",
    "job_queue --finished=100 --backlog=100 --waiting=64 --repeats=1 --seconds=0.2",
    "job_queue --many=lock --workers=2 --seconds=0.5",
    "memory --values=10 --clients=0.01 --no-cgroups --limit=1024",
    "ordinary.steady --rates=50 --seconds=0.5 --repeats=1",
    "ordinary.workers --processes=1 --seconds=0.1 --repeats=1",
    "service --fault=wrapper-killed --ttl=5 --repeats=1",
    f"soak --operation=put --trial=flood --callers=8 {PARTS['sustained'].quick}",
    "steps --scale=0.001",
    "throughput --callers=2 --seconds=1 --warm-up=0 --repeats=1",
    "tracing --calls=100 --rounds=1",
    "usable_space --quota-mib=1 --pattern=heartbeats --pattern=overwrites",
    "work --kind=get --requests=2",
]
WITH_OWN_TESTS = {"disaster", "figures", "fleet", "hiccups", "http2", "local", "mixes", "zones"}
JUDGING_SPEED = {"compare", "import_export", "soak", "steps", "tracing"}
"""Their limits for rates and times do not hold at this size, or on a busy host."""
NEEDS = {
    "backlog": ["etcdctl"],
    "calls": ["h2load"],
    "compare": ["git", "strace"],
    "first_write": ["ip"],
    "work": ["strace"],
}


def test_every_benchmark_has_a_tiny_run():
    assert {line.split()[0] for line in TINY} | WITH_OWN_TESTS == {name for name, _ in programs()}


@pytest.mark.before_release
@pytest.mark.parametrize("line", TINY, ids=lambda line: line.split()[0])
def test_a_benchmark_gives_a_result_at_a_tiny_size(line, monkeypatch):
    name = line.split()[0]
    for program in NEEDS.get(name, ()):
        require(program)
    monkeypatch.chdir(ROOT)

    result = run(f"benchmarks.{line}", LIMIT_S)

    assert result["status"] in ((0, 1) if name in JUDGING_SPEED else (0,)), result
    assert not result.get("failures")


@pytest.mark.before_release
def test_a_quick_part_of_the_figures_is_written_to_a_copy_of_its_page(needs_etcd):
    command = [sys.executable, "-m", "benchmarks.figures", "--quick", "fires"]

    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=LIMIT_S, check=False)

    assert (done.returncode, "figures-quick/docs/benchmarks.md" in done.stderr) == (0, True), done.stderr
