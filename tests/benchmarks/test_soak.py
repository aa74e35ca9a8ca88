"""The requests, counts and figures of the soak benchmark."""

from __future__ import annotations

import json
import math
from array import array
from pathlib import Path

import pytest
import uvloop
from click.testing import CliRunner

from benchmarks.soak import __main__ as soak
from benchmarks.soak import report as soak_report
from benchmarks.soak.data import SHAPES, Data, Shape
from benchmarks.soak.generator import Tally
from benchmarks.soak.run import TRIALS, Plan, Soak, is_normal
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import rpc_pb2


def compare_of(message: bytes) -> rpc_pb2.Compare:
    return rpc_pb2.TxnRequest.FromString(message).compare[0]


def test_transactions_in_progress_use_different_keys() -> None:
    data = Data(Shape(keys=300, compares=True))

    keys = {compare_of(data.request()[1]).key for _ in range(300)}

    assert len(keys) == 300


def test_a_failed_compare_is_no_write_and_corrects_the_next_compare() -> None:
    data = Data(Shape(keys=1, compares=True))
    failed = rpc_pb2.TxnResponse()
    failed.responses.add().response_range.kvs.add(mod_revision=7)

    writes = data.settle(data.request()[2], failed.SerializeToString())

    assert writes is None
    assert compare_of(data.request()[1]).mod_revision == 7


def test_a_load_with_history_keeps_one_revision_for_each_key() -> None:
    assert Data(Shape(keys=100)).compaction_target(previous=990, current=1000) == 990
    assert Data(Shape(keys=100, keeps_history=True)).compaction_target(previous=990, current=1000) == 900


@pytest.mark.long
def test_a_period_with_a_refusal_a_low_rate_or_slow_calls_is_not_normal() -> None:
    steady, fast = {"per_s": 10.0, "p99_ms": 100.0}, array("d", [0.1] * 5)

    assert is_normal(Tally(seconds=1, succeeded=fast), steady)
    assert not is_normal(Tally(seconds=1, succeeded=fast, refused=array("d", [0.01])), steady)
    assert not is_normal(Tally(seconds=2, succeeded=fast), steady)
    assert not is_normal(Tally(seconds=1, succeeded=array("d", [0.3] * 5)), steady)


def test_the_ratio_compares_medians_and_is_missing_for_a_time_that_never_came() -> None:
    found = [("raftkv", 1, 2), ("raftkv", 6, 2), ("raftkv", 100, 2), ("etcd", 3, math.inf)]
    runs = [{"system": system, "figures": {"per_s": rate, "back_s": back}} for system, rate, back in found]

    table = soak_report.medians(runs, ["raftkv", "etcd"])

    assert table == {"per_s": {"raftkv": 6, "etcd": 3, "ratio": 2}, "back_s": {"raftkv": 2, "etcd": math.inf}}


@pytest.mark.long
def test_a_load_that_exceeds_the_disk_is_refused_before_any_node_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("benchmarks.harness.systems.scratch_directory", lambda: tmp_path)

    result = CliRunner().invoke(soak.main, ["--operation", "large", "--size-gb", "1e9"])

    assert result.exit_code == 2
    assert "lower --size-gb" in result.output


@pytest.mark.before_release
def test_a_short_soak_with_all_trials_reports_every_figure(tmp_path: Path) -> None:
    shape = SHAPES["large"].with_size(4e6)
    times = {"every_s": 0.5, "compact_every_s": 0.5, "calibrate_s": 1, "down_s": 0, "flood_s": 1, "wait_s": 10}
    plan = Plan(callers=3, connections=3, minutes=0.02, share=1, trials=TRIALS, **times)
    with LocalCluster.temporary(proxy=False, parent=tmp_path) as cluster:
        cluster.up()
        run = Soak(cluster, shape, plan)

        uvloop.run(run.run())

    assert run.details["aborted"] is None
    assert run.figures["missing_revisions"] == 0
    assert run.figures.keys() | {"device_bytes"} == soak_report.TITLES.keys()
    runs = [{"operation": "large", "system": "raftkv", "figures": run.figures} | run.details]
    result = soak.report(runs, {"large": shape}, ["raftkv"], plan)
    assert json.dumps(result.figures["runs"], allow_nan=False)
    result.chart(tmp_path / "soak.svg")
    assert "quiet client" in (tmp_path / "soak.svg").read_text()
