from __future__ import annotations

import pytest

from benchmarks.timeline.__main__ import Row, measured, table, timeline, traced_cluster


def test_a_timeline_has_the_median_times_of_steps_that_most_requests_have() -> None:
    spans = [(0, 10_000), (20_000, 30_000), (40_000, 50_000)]
    node = [
        (1_000, "reads"),
        (2_000, "reads"),
        (15_000, "reads"),
        (22_000, "reads"),
        (26_000, "reads"),
        (44_000, "runs"),
    ]

    rows = timeline(spans, {"n1": node})

    assert rows == [Row(us=1.5, process="n1", step="reads"), Row(us=4.0, process="n1", step="reads")]


@pytest.mark.long
def test_the_table_has_the_leader_first_and_the_time_since_the_previous_step_of_a_node():
    rows = [{"us": 40.0, "process": "n2", "step": "reads"}, {"us": 250.0, "process": "n1", "step": "syncs"}]
    rows.append({"us": 260.0, "process": "n2", "step": "writes"})

    lines = list(table({"operation": "put", "leader": "n2", "us": 300.0, "rows": rows}))

    assert lines[1].split() == ["µs", "+µs", "n2", "(leader)", "n1"]
    assert lines[3].split() == ["250", "syncs"]
    assert lines[4].split() == ["260", "220", "writes"]
    assert lines[5].split(maxsplit=1) == ["300", "(the caller has the response)"]
    assert lines[3].index("syncs") == lines[1].index("n1")


@pytest.mark.long
def test_traced_nodes_run_and_record_the_steps_of_each_operation():
    with traced_cluster() as (cluster, leader):
        put, get, event = (
            {row["step"] for row in measured(cluster, leader, one, 20, 0.003)["rows"]}
            for one in ("put", "get", "event")
        )

    assert {f"reads from {leader}", "synced", "entry is committed"} <= put
    assert ("runs the core" in get, "writes to the watcher" in event) == (True, True)
