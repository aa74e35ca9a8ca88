"""Each Prometheus alert fires for its own problem only, and none on a healthy cluster. The dashboard queries existing
metrics.

A drill (`raftkv drill`) injects faults into a running cluster. docs/glossary.md explains *tie-breaker* and *spare*.
"""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from raftkv.durations import BOUNDS_S
from raftkv.server.metrics.names import HELP, OUR_HELP
from tests.needs import needs

pytestmark = pytest.mark.long

MONITORING = Path(__file__).parent.parent / "raftkv/install/monitoring"
RULES = MONITORING / "rules.yml"
DASHBOARD = json.loads((MONITORING / "dashboard.json").read_text())
GIB = 1 << 30


Series = dict[str, str]


def of_all(name: str, values: str, labels: str = "") -> Series:
    """One series for each of three members."""
    return {f'{name}{{job="raftkv",instance="n{number}"{labels}}}': values for number in (1, 2, 3)}


def client_certificate(member: str, *, days: int, is_ending: bool) -> Series:
    labels = f'{{job="raftkv",instance="{member}",name="shop"}}'
    return {
        f"raftkv_client_certificate_end_timestamp_seconds{labels}": f"{days * 86400}x200",
        f"raftkv_client_certificate_ending{labels}": f"{is_ending:d}x200",
    }


def histogram(name: str, seconds: float, labels: str = "") -> Series:
    """A histogram of ten events a minute that all take this long."""
    found = {}
    for bound in (*BOUNDS_S, float("inf")):
        shown = "+Inf" if bound == float("inf") else f"{bound:g}"
        found |= of_all(f"{name}_bucket", "0+10x200" if seconds <= bound else "0x200", f'{labels},le="{shown}"')
    return found


def called(service: str, method: str) -> str:
    """The labels of a method with one answer."""
    return f',grpc_service="{service}",grpc_method="{method}",grpc_type="unary"'


LONG_BY_DESIGN = [
    ("etcdserverpb.KV", "Compact"),  # With --physical.
    ("etcdserverpb.Auth", "Authenticate"),
    ("etcdserverpb.Auth", "UserAdd"),
    ("etcdserverpb.Auth", "UserChangePassword"),
    ("etcdserverpb.Cluster", "MemberAdd"),
    ("etcdserverpb.Cluster", "MemberRemove"),
    ("etcdserverpb.Cluster", "MemberPromote"),
    ("etcdserverpb.Maintenance", "Defragment"),
    ("etcdserverpb.Maintenance", "HashKV"),
    ("etcdserverpb.Maintenance", "MoveLeader"),
    ("v3electionpb.Election", "Campaign"),
    ("v3lockpb.Lock", "Lock"),
    ("raftkv.drill.Drill", "Break"),
]
PUT = ',grpc_service="etcdserverpb.KV",grpc_method="Put",grpc_type="unary"'

HEALTHY: Series = {
    **of_all("up", "1x200"),
    **of_all("etcd_server_has_leader", "1x200"),
    **of_all("etcd_server_leader_changes_seen_total", "1x200"),
    **of_all("etcd_server_proposals_failed_total", "0x200"),
    **of_all("grpc_server_handled_total", "0+1000x200", f'{PUT},grpc_code="OK"'),
    **of_all("grpc_server_handled_total", "0+1x200", f'{PUT},grpc_code="Unavailable"'),
    **histogram("grpc_server_handling_seconds", 0.004, PUT),
    **histogram("etcd_disk_wal_fsync_duration_seconds", 0.004),
    **histogram("etcd_disk_backend_commit_duration_seconds", 0.05),
    **of_all("etcd_mvcc_db_total_size_in_bytes", f"{GIB}x200"),
    **of_all(
        "etcd_mvcc_db_total_size_in_use_in_bytes", f"{GIB // 10}x200"
    ),  # Many keys were deleted, which is no reason for an alert.
    **of_all("etcd_server_quota_backend_bytes", f"{GIB}x200"),
    **of_all("raftkv_peer_round_trip_seconds", "0.001x200", ',peer="n9"'),
    'raftkv_failures_tolerated{job="raftkv",instance="n1"}': "1x200",
    **of_all("raftkv_disk_room_bytes", f"{20 * GIB}x200"),
    **of_all("raftkv_voters", "3x200"),
    **of_all("raftkv_serving", "1x200"),
    **of_all("raftkv_alarms", "0x200", ',alarm="NOSPACE"'),
    **of_all("raftkv_alarms", "0x200", ',alarm="CORRUPT"'),
    **of_all("raftkv_other_histories", "0x200"),
    **of_all("raftkv_last_failover_seconds", "0.03x200"),
    **of_all("raftkv_last_failover_timestamp_seconds", "60x200"),
    **of_all("raftkv_last_backup_timestamp_seconds", "60x200"),
    **of_all("raftkv_last_drill_timestamp_seconds", "60x200"),
    **of_all("raftkv_last_drill_passed_timestamp_seconds", "60x200"),
    **of_all("raftkv_record_since_timestamp_seconds", "0x200"),
    **of_all("raftkv_remembered_names", "0x200"),
    **of_all("raftkv_silent_files", "0x200"),
    **of_all("raftkv_logs_failing", "0x200"),
    **of_all("raftkv_certificate_end_timestamp_seconds", f"{90 * 86400}x200", ',flag="--cert-file",file="a.pem"'),
    **of_all("raftkv_build_info", "1x200", ',version="1.0"'),
    **of_all("raftkv_clock_timestamp_seconds", "0+60x200"),
}

N1 = 'job="raftkv",instance="n1"'
SICK: dict[str, tuple[Mapping[str, str], set[str]]] = {
    "healthy": ({}, set()),
    "a member is down": ({f"up{{{N1}}}": "0x200"}, {"etcdMembersDown"}),
    "two are down": (
        {f"up{{{N1}}}": "0x200", 'up{job="raftkv",instance="n2"}': "0x200"},
        {"etcdMembersDown", "etcdInsufficientMembers"},
    ),
    "the backup has stopped": (of_all("raftkv_backup_stored_timestamp_seconds", "60x200"), {"raftkvBackupBehind"}),
    "the backup is not restored": (
        {
            **of_all("raftkv_backup_stored_timestamp_seconds", "0+60x200"),
            **of_all("raftkv_backup_restored_timestamp_seconds", "60x200"),
        },
        {"raftkvBackupUnproven"},
    ),
    "no leader": ({f"etcd_server_has_leader{{{N1}}}": "0x200"}, {"etcdNoLeader"}),
    "a member refuses": ({f"raftkv_serving{{{N1}}}": "0x200"}, {"raftkvMemberNotServing"}),
    "no space": (of_all("raftkv_alarms", "1x200", ',alarm="NOSPACE"'), {"raftkvAlarmNoSpace"}),
    "a member that is cut off has an old alarm": (
        {f"raftkv_serving{{{N1}}}": "0x200", f'raftkv_alarms{{{N1},alarm="NOSPACE"}}': "1x200"},
        {"raftkvMemberNotServing"},
    ),
    "a corruption was just repaired": (
        of_all("raftkv_alarms", "0x174 1 0x24", ',alarm="CORRUPT"'),
        {"raftkvAlarmCorrupt"},
    ),
    "a corruption was repaired long ago": (of_all("raftkv_alarms", "0x99 1 0x99", ',alarm="CORRUPT"'), set()),
    "two histories": ({f"raftkv_other_histories{{{N1}}}": "2x200"}, {"raftkvSplitBrain"}),
    "leaders come and go": (
        of_all("etcd_server_leader_changes_seen_total", "0+1x200"),
        {"etcdHighNumberOfLeaderChanges"},
    ),
    "requests fail": (
        of_all("grpc_server_handled_total", "0+100x200", f'{PUT},grpc_code="Unavailable"'),
        {"etcdHighNumberOfFailedGRPCRequests"},
    ),
    "requests are slow": (histogram("grpc_server_handling_seconds", 0.5, PUT), {"etcdGRPCRequestsSlow"}),
    "calls that take long by design": (
        {
            series: values
            for one in LONG_BY_DESIGN
            for series, values in histogram("grpc_server_handling_seconds", 10, called(*one)).items()
        },
        set(),
    ),
    "a new member is waited for": (
        of_all(
            "grpc_server_handled_total",
            "0+300x200",
            called("etcdserverpb.Cluster", "MemberPromote") + ',grpc_code="FailedPrecondition"',
        ),
        set(),
    ),
    "a lock is waited for in vain": (
        of_all(
            "grpc_server_handled_total",
            "0+300x200",
            called("v3lockpb.Lock", "Lock") + ',grpc_code="DeadlineExceeded"',
        ),
        set(),
    ),
    "members are far apart": (
        of_all("raftkv_peer_round_trip_seconds", "0.2x200", ',peer="n9"'),
        {"etcdMemberCommunicationSlow"},
    ),
    "writes fail": (of_all("etcd_server_proposals_failed_total", "0+600x200"), {"etcdHighNumberOfFailedProposals"}),
    "the log is slow": (histogram("etcd_disk_wal_fsync_duration_seconds", 2), {"etcdHighFsyncDurations"}),
    "commits are slow": (histogram("etcd_disk_backend_commit_duration_seconds", 4), {"etcdHighCommitDurations"}),
    "the quota is used up": (
        of_all("etcd_mvcc_db_total_size_in_use_in_bytes", f"{GIB * 97 // 100}x200"),
        {"etcdDatabaseQuotaLowSpace"},
    ),
    "history fills the store": (
        of_all("etcd_mvcc_db_total_size_in_use_in_bytes", f"{GIB * 95 // 100}x200")
        | of_all("raftkv_removable_history_bytes", f"{GIB // 5}x200"),
        set(),
    ),
    "data has displaced the history": (
        of_all("etcd_mvcc_db_total_size_in_use_in_bytes", f"{GIB * 95 // 100}x200")
        | of_all("raftkv_removable_history_bytes", f"{GIB // 20}x200"),
        {"etcdDatabaseQuotaLowSpace"},
    ),
    "memory allows little more": (
        of_all("etcd_server_quota_backend_bytes", f"{GIB // 9}x200"),
        {"etcdDatabaseQuotaLowSpace"},
    ),
    "a cache fills its share": (of_all("etcd_mvcc_db_total_size_in_use_in_bytes", f"{GIB * 81 // 100}x200"), set()),
    "one disk is almost full": ({f"raftkv_disk_room_bytes{{{N1}}}": "100000000x200"}, {"raftkvDiskAlmostFull"}),
    "other files fill a disk": (
        {f"raftkv_disk_room_bytes{{{N1}}}": f"{210 * GIB}-{GIB}x200"},
        {"raftkvDiskAlmostFull"},
    ),
    "the database grows": (
        of_all("etcd_mvcc_db_total_size_in_use_in_bytes", f"0+{GIB // 250}x200"),
        {"etcdExcessiveDatabaseGrowth"},
    ),
    "most of a large file is free": (
        of_all("etcd_mvcc_db_total_size_in_bytes", f"{6 * GIB}x200"),
        {"etcdDatabaseHighFragmentationRatio"},
    ),
    "none to spare": (
        {f"raftkv_failures_tolerated{{{N1}}}": "0x200"},
        {"raftkvOneMoreLossEndsTheQuorum"},
    ),
    "one zone holds the quorum": ({f"raftkv_survives_zone_loss{{{N1}}}": "0x200"}, {"raftkvZoneHoldsQuorum"}),
    "any zone may fail": ({f"raftkv_survives_zone_loss{{{N1}}}": "1x200"}, set()),
    "the votes are about to move": ({f"raftkv_survives_zone_loss{{{N1}}}": "1x173 0x7 1x20"}, set()),
    "the only spare is down": (
        {f"raftkv_spares{{{N1}}}": "0x200", **of_all("raftkv_learners", "1x200")},
        {"raftkvNoSpareLeft", "etcdMembersDown"},
    ),
    "an unreachable tie-breaker record": (
        of_all("raftkv_tie_breaker_readable", "0x200"),
        {"raftkvTieBreakerUnreachable"},
    ),
    "a tie-breaker record that refuses writes": (
        of_all("raftkv_tie_breaker_readable", "1x200") | of_all("raftkv_tie_breaker_writable", "0x200"),
        {"raftkvTieBreakerRefusesWrites"},
    ),
    "a member is mostly absent": (
        {f'raftkv_member_absent{{{N1},member="n3"}}': "1 1 1 0 " * 50},
        {"raftkvMemberMostlyAbsent"},
    ),
    "a member restarts now and then": ({f'raftkv_member_absent{{{N1},member="n3"}}': "1 0 0 0 " * 50}, set()),
    "a member is back after an outage": ({f'raftkv_member_absent{{{N1},member="n3"}}': "0x150 1x27 0x20"}, set()),
    "two of four are down, and the others have won the tie-breaker record": (
        {
            f"up{{{N1}}}": "0x200",
            'up{job="raftkv",instance="n2"}': "0x200",
            **of_all("raftkv_tie_breaker_readable", "1x200"),
        },
        {"etcdMembersDown"},
    ),
    "a slow failover": (
        of_all("raftkv_last_failover_seconds", "9x200") | of_all("raftkv_last_failover_timestamp_seconds", "9000x200"),
        {"raftkvFailoverTooSlow"},
    ),
    "a failed drill": (of_all("raftkv_last_drill_timestamp_seconds", "600x200"), {"raftkvLastDrillFailed"}),
    "a log blocks": (of_all("raftkv_logs_failing", "1x200"), {"raftkvDependencyFails"}),
    "a certificate ends": (
        of_all("raftkv_certificate_end_timestamp_seconds", f"{9 * 86400}x200", ',flag="--cert-file",file="a.pem"'),
        {"raftkvCertificateEndsSoon"},
    ),
    "a client's certificate ends": (
        client_certificate("n1", days=9, is_ending=True),
        {"raftkvClientCertificateEndsSoon"},
    ),
    "a client's certificate lasts a day": (client_certificate("n1", days=1, is_ending=False), set()),
    "a client was renewed at another member": (
        client_certificate("n1", days=9, is_ending=True) | client_certificate("n2", days=90, is_ending=False),
        set(),
    ),
    "a clock is ahead": ({f"raftkv_clock_timestamp_seconds{{{N1}}}": "5+60x200"}, {"raftkvClocksApart"}),
}


def ringing(at: str, names: set[str]) -> dict[str, Any]:
    """The alerts that promtool must find, and no others."""
    samples = [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in sorted(names)]
    expr = 'group by (alertname) (ALERTS{alertstate="firing"})'
    return {"expr": expr, "eval_time": at, "exp_samples": samples}


def case(name: str, series: Mapping[str, str], check: dict[str, Any]) -> dict[str, Any]:
    """Each target also gets a label of its own, as in Kubernetes."""
    inputs = [
        {"series": re.sub(r'instance=("\w+")', r"\g<0>,node=\1", one), "values": values}
        for one, values in series.items()
    ]
    return {"name": name, "interval": "1m", "input_series": inputs, "promql_expr_test": [check]}


def try_rules(directory: Path, cases: list[dict[str, Any]], *, every: str) -> None:
    """Let promtool evaluate the rules at this interval, and compare."""
    shutil.copy(RULES, directory)
    tests = directory / "tests.yml"
    tests.write_text(yaml.safe_dump({"rule_files": ["rules.yml"], "evaluation_interval": every, "tests": cases}))

    done = subprocess.run(["promtool", "test", "rules", str(tests)], capture_output=True, text=True, timeout=400)

    assert done.returncode == 0, done.stdout + done.stderr


@needs("promtool")
def test_each_prometheus_alert_fires_for_its_own_problem_only(tmp_path: Path) -> None:
    cases = [case(name, HEALTHY | series, ringing("180m", names)) for name, (series, names) in SICK.items()]

    try_rules(tmp_path, cases, every="10m")


def members(voters: str, spares: str = "", namespace: str = "shop") -> Series:
    """After five minutes, each member is still up (u), is down (d), or is no target any more (-)."""
    found = {}
    for number, state in enumerate(voters + spares):
        labels = f'{{job="raftkv",namespace="{namespace}",instance="n{number}"}}'
        found["up" + labels] = {"u": "1x60", "d": "1x5 0x55", "-": "1x5 stale"}[state]
        gauges = {
            "raftkv_voters": len(voters),
            "raftkv_learners": len(spares),
            "etcd_server_is_learner": int(number >= len(voters)),
        }
        found |= {name + labels: f"{value}x{60 if state == 'u' else '5 stale'}" for name, value in gauges.items()}
    return found


@needs("promtool")
def test_prometheus_alerts_count_the_voters_of_each_cluster_and_notice_missing_targets(tmp_path: Path) -> None:
    down, no_quorum = {"etcdMembersDown"}, {"etcdMembersDown", "etcdInsufficientMembers"}
    staging = members("uuuuu", namespace="staging")
    situations = {
        "all are up": (members("uuu", "uu") | staging, set()),
        "a voter is down": (members("uud"), down),
        "a voter and both spares are down": (members("uud", "dd"), down),
        "one of five has vanished": (members("uuuu-"), down),
        "a spare has vanished": (members("uuu", "-"), down),
        "two voters are down, and the spares are up": (members("udd", "uu"), no_quorum),
        "two voters have vanished": (members("u--") | staging, no_quorum),
        "only a spare is left": (members("---", "u"), no_quorum),
        "half are down": (members("uudd"), no_quorum),
        "all are down": (members("ddd"), no_quorum),
        "all have vanished": (members("---"), {"raftkvNoTargets"}),
        "one of two clusters has vanished": (members("---") | staging, {"raftkvNoTargets"}),
        "there never was a target": ({'up{job="other"}': "1x60"}, {"raftkvNoTargets"}),
    }

    try_rules(
        tmp_path, [case(name, one, ringing("30m", names)) for name, (one, names) in situations.items()], every="2m"
    )


@needs("promtool")
def test_prometheus_alerts_on_queues_and_schedules_fire_for_lasting_problems_only(tmp_path: Path) -> None:
    jobs, unattended, overdue = (
        "raftkv_queue_jobs",
        "raftkv_queue_unattended_seconds",
        "raftkv_schedule_overdue_seconds",
    )
    oldest = "raftkv_queue_oldest_waiting_seconds"
    running = "raftkv_queue_longest_running_seconds"
    failed, mails, report = ',state="failed"', ',queue="mails"', ',schedule="report"'
    situations: dict[str, tuple[Series, set[str]]] = {
        "a failed job": (of_all(jobs, "1x60", failed + mails), {"raftkvJobsFailed"}),
        "a failed job without names": (of_all(jobs, "1x60", failed), {"raftkvJobsFailed"}),
        "a failed job was retried": (of_all(jobs, "1x25 0x35", failed + mails), set()),
        "one member lags": (of_all(jobs, "0x60", failed) | {f"{jobs}{{{N1}{failed}}}": "1x60"}, set()),
        "a long backlog": (of_all(jobs, "9000x60", ',state="waiting"') | of_all(unattended, "0x60"), set()),
        "no worker": (of_all(unattended, "0+60x60", mails), {"raftkvQueueUnattended"}),
        "a worker between two old jobs": (of_all(unattended, "900 900 0 0 " * 15, mails), set()),
        "workers restart": (of_all(unattended, "0x24 60+60x35", mails), set()),
        "a worker hangs": (of_all(running, "3000+60x60", mails), {"raftkvWorkerHung"}),
        "a job of half an hour": (of_all(running, "0+60x60", mails), set()),
        "an old backlog does not move": (
            of_all(oldest, "7200+60x60") | of_all(jobs, "50x60", ',state="waiting"') | of_all(unattended, "0x60"),
            {"raftkvQueueStalled"},
        ),
        "an old backlog shrinks": (
            of_all(oldest, "7200+60x60") | of_all(jobs, "9000-10x60", ',state="waiting"'),
            set(),
        ),
        "no worker for hours": (
            of_all(oldest, "7200+60x60") | of_all(unattended, "7200+60x60"),
            {"raftkvQueueUnattended"},
        ),
        "a schedule has stopped": (of_all(overdue, "0+60x60", report), {"raftkvScheduleOverdue"}),
        "a run is a few minutes late": (of_all(overdue, "0x21 60+60x38", report), set()),
    }
    up = of_all("up", "1x60")

    try_rules(
        tmp_path, [case(name, up | one, ringing("30m", names)) for name, (one, names) in situations.items()], every="1m"
    )


@needs("promtool")
def test_prometheus_alerts_on_old_backups_and_drills_fire_after_days(tmp_path: Path) -> None:
    constant = {
        name: values
        for name, values in HEALTHY.items()
        if name.startswith(("raftkv_last_backup", "raftkv_last_drill", "raftkv_record"))
    }
    mixed = {
        **of_all("raftkv_build_info", "1x200", ',version="1.0"'),
        f'raftkv_build_info{{{N1},version="1.1"}}': "1x200",
    }
    cases = []
    for name, series, at, names in (
        ("versions mixed for two days", mixed, "2d", {"raftkvVersionsMixed"}),
        ("no backup for 8 days", constant, "8d", {"raftkvLastBackupTooOld"}),
        ("no drill for 31 days", constant, "31d", {"raftkvLastBackupTooOld", "raftkvLastDrillTooOld"}),
        ("a drill and a backup a week ago", constant, "7d", set[str]()),
    ):
        scraped = series | {f"up{{{N1}}}": "1x200"}
        inputs = [{"series": one, "values": values.replace("x200", "x15000")} for one, values in scraped.items()]
        cases.append({"name": name, "interval": "3m", "input_series": inputs, "promql_expr_test": [ringing(at, names)]})

    try_rules(tmp_path, cases, every="3h")


def test_each_alert_has_a_summary_a_description_and_a_remedy() -> None:
    rules = [rule for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]]

    assert {frozenset(rule["annotations"]) for rule in rules} == {frozenset({"summary", "description", "mend"})}


def expressions() -> list[str]:
    """The queries of the dashboard's panels."""
    return [target["expr"] for panel in DASHBOARD["panels"] for target in panel.get("targets", ())]


def test_alerts_and_dashboard_query_existing_metrics() -> None:
    rules = [rule["expr"] for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]]

    named = {
        name
        for text in (*rules, *expressions())
        for name in re.findall(r"\b(?:etcd|grpc_server|raftkv|process)_\w+", text)
    }
    served = HELP.keys() | OUR_HELP.keys() | {"process_resident_memory_bytes", "process_cpu_seconds_total"}

    assert named
    assert {re.sub(r"_(bucket|sum|count)$", "", name) for name in named} <= served


@needs("promtool")
def test_prometheus_parses_the_query_of_every_panel(tmp_path: Path) -> None:
    asked = [expr.replace("$__rate_interval", "5m") for expr in expressions()]
    rules = [{"record": f"panel:{number}", "expr": expr} for number, expr in enumerate(asked)]
    path = tmp_path / "panels.yml"
    path.write_text(yaml.safe_dump({"groups": [{"name": "panels", "rules": rules}]}))

    done = subprocess.run(["promtool", "check", "rules", str(path)], capture_output=True, text=True, timeout=60)

    assert done.returncode == 0, done.stdout + done.stderr
