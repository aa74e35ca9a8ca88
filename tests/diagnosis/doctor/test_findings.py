"""`raftkv doctor` finds nothing in a healthy cluster, and exactly one problem if there is one.

A drill (`raftkv drill`) injects faults into a running cluster. `healthy` builds the reports of a healthy cluster, and
`without` those with one dead member.
"""

from __future__ import annotations

import re

import pytest

from raftkv.diagnosis.doctor.cluster import Cluster, Trouble
from raftkv.diagnosis.doctor.finding import Level
from raftkv.diagnosis.doctor.machines import quantile_s
from raftkv.diagnosis.doctor.quorum import may_stop
from raftkv.diagnosis.doctor.summary import examine, summary
from raftkv.net.hindrance import FailureKind
from raftkv.pb import report_pb2, rpc_pb2
from raftkv.transport.handshake import UnsupportedRelease
from tests.diagnosis.doctor.reports import DAY_S, NOW, REFUSED, SILENT, Change, cluster_of, healthy, mentions, without
from tests.docs.cli import follow


def every(name: str, **values: object) -> Change:
    """The same value for all members."""

    def change(reports: dict[str, report_pb2.NodeReport]) -> None:
        for report in reports.values():
            for field, value in values.items():
                setattr(getattr(report, name), field, value)

    return change


def of_n2(name: str, **values: object) -> Change:
    return lambda reports: every(name, **values)({"n2": reports["n2"]})


def alarm(kind: int) -> Change:
    return lambda reports: reports["n1"].alarms.append(rpc_pb2.AlarmMember(memberID=2, alarm=kind))


def over_quota(reports: dict[str, report_pb2.NodeReport]) -> None:
    alarm(rpc_pb2.NOSPACE)(reports)
    of_n2("storage", database_bytes_in_use=3 << 30)(reports)


def alarm_advice(cluster: Cluster) -> list[tuple[str, str]]:
    return [(one.what, one.mend) for one in examine(cluster) if one.check == "alarm"]


def cut(reports: dict[str, report_pb2.NodeReport]) -> None:
    reports["n2"].links[1].trouble = "connection refused"


def behind(reports: dict[str, report_pb2.NodeReport]) -> None:
    reports["n1"].commit_index = 50_000
    reports["n1"].followers[0].match_index = 50_000


# The check, the problem, the facts that the finding must mention (separated by "|"), and its level.
SICK: dict[str, tuple[str, Change, str, Level]] = {
    "one machine": ("machine", of_n2("machine", id="machine-1"), "n1 and n2|host", Level.CRITICAL),
    "one disk": ("disk", of_n2("storage", disk="disk-1"), "n1 and n2|disk", Level.CRITICAL),
    "one zone": ("zone", every("settings", zone="r1"), "n1, n2 and n3|(r1)", Level.CRITICAL),
    "a slow disk": (
        "disk",
        lambda reports: reports["n2"].storage.log_syncs.counts.extend([0] * 6 + [50]),
        "n2|256 ms",
        Level.WARNING,
    ),
    "in memory": ("disk", of_n2("storage", file_system="tmpfs"), "n2|tmpfs", Level.WARNING),
    "a network file system": (
        "disk",
        of_n2("storage", file_system="nfs4"),
        "n2|nfs4",
        Level.WARNING,
    ),
    "history": (
        "history",
        of_n2("storage", history_share=0.97, database_bytes_in_use=300 << 20),
        "97%|n2",
        Level.WARNING,
    ),
    "a full disk": ("space", of_n2("storage", free_bytes=500 << 20), "n2|500 MiB", Level.WARNING),
    "data that was set aside": (
        "set-aside",
        lambda reports: reports["n2"].storage.set_aside.add(path="/data/set-aside/1", bytes=80 << 20, reason="a bit"),
        "n2|80 MiB",
        Level.WARNING,
    ),
    "another history": (
        "lineage",
        lambda reports: reports["n1"].refusals.add(member=3, reason="term 4 had two leaders", has_diverged=True),
        "n1 and n3|term 4 had two leaders",
        Level.CRITICAL,
    ),
    "refused data": (
        "lineage",
        lambda reports: [reports[name].refusals.add(member=3, reason="an older copy") for name in ("n2", "n1")],
        "n1|n3|an older copy",
        Level.CRITICAL,
    ),
    "a full database": (
        "space",
        of_n2("storage", database_bytes_in_use=1900 << 20),
        "n2|93%",
        Level.WARNING,
    ),
    "few files": ("limit", of_n2("machine", open_files_max=1024), "n2|1,024", Level.WARNING),
    "no space": ("alarm", alarm(rpc_pb2.NOSPACE), "NOSPACE|n2|active", Level.CRITICAL),
    "corrupt": ("alarm", alarm(rpc_pb2.CORRUPT), "CORRUPT|n2", Level.CRITICAL),
    "sick": (
        "health",
        lambda reports: setattr(reports["n2"], "severity", "stuck") or reports["n2"].reasons.append("the disk hangs"),
        "n2|the disk hangs",
        Level.WARNING,
    ),
    "a clock": ("clock", lambda reports: setattr(reports["n2"], "clock", NOW + 9), "n2|9.0 s ahead", Level.WARNING),
    "versions": (
        "version",
        lambda reports: setattr(reports["n2"], "version", "1.1"),
        "n1 1.0, n2 1.1, n3 1.0",
        Level.WARNING,
    ),
    "timeouts": (
        "timeout",
        of_n2("settings", election_timeout=1.0),
        "n1 300 ms, n2 1000 ms",
        Level.WARNING,
    ),
    "a link": (
        "link",
        cut,
        "n2 and n3|http://10.0.0.3:2380: connection refused",
        Level.WARNING,
    ),
    "behind": ("lag", behind, "n3|49,900", Level.WARNING),
    "no backup": ("backup", every("memories", backup_at=NOW - 8 * DAY_S), "8 days", Level.WARNING),
    "no drill": ("drill", every("drill", passed_at=NOW - 40 * DAY_S), "40 days", Level.WARNING),
    "a failed drill": (
        "drill",
        every("drill", passed=False, summary="crash 1: no write for 9 s"),
        "crash 1",
        Level.WARNING,
    ),
}


@pytest.mark.parametrize("names", ["n1 n2 n3", "a b c d e", "a b c d e f g"])
def test_doctor_has_no_finding_for_a_healthy_cluster(names: str) -> None:
    assert examine(cluster_of(healthy(names))) == []


@pytest.mark.long
@pytest.mark.parametrize(("check", "change", "facts", "level"), SICK.values(), ids=SICK.keys())
def test_doctor_reports_each_problem_as_one_finding(check: str, change: Change, facts: str, level: Level) -> None:
    reports = healthy()
    change(reports)

    found = [one for one in examine(cluster_of(reports)) if one.check != "quorum"]

    assert [(one.check, one.level) for one in found] == [(check, level)]
    assert mentions(found[0].what, *facts.split("|"))
    assert summary(cluster_of(reports))["findings"][-1]["why"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("ends_in_days", "level", "word"), [(13, Level.WARNING, "expires"), (-1, Level.CRITICAL, "expired")]
)
def test_doctor_names_a_certificate_that_expires_soon(ends_in_days: int, level: Level, word: str) -> None:
    reports = healthy()
    for file, days in (("old.pem", ends_in_days), ("new.pem", 100)):
        reports["n3"].certificates.add(flag="--cert-file", file=file, ends_at=NOW + days * DAY_S)

    (found,) = examine(cluster_of(reports))

    assert found.level is level
    assert mentions(found.what, "n3", "--cert-file old.pem", word, "2027-01-")


@pytest.mark.parametrize(("file", "advice"), [("/run/credentials/a/b", "LoadCredential="), ("b", "without a restart")])
def test_doctor_knows_that_systemd_copies_a_certificate_only_at_a_start(file: str, advice: str) -> None:
    reports = healthy()
    reports["n3"].certificates.add(flag="--cert-file", file=file, ends_at=NOW + DAY_S)

    (found,) = examine(cluster_of(reports))

    assert advice in found.mend


def test_doctor_asks_a_new_cluster_for_no_backup_and_no_drill() -> None:
    reports = healthy()
    for report in reports.values():
        report.memories.since = NOW - DAY_S
        report.memories.backup_at = 0
        report.ClearField("drill")

    assert examine(cluster_of(reports)) == []


def test_a_missing_member_is_critical_of_three_and_a_warning_of_five() -> None:
    three, five = healthy(), healthy("a b c d e")
    without("n3", three)
    without("e", five)

    (of_three,) = examine(cluster_of(three, {3: REFUSED}))
    (of_five,) = examine(cluster_of(five, {5: REFUSED}))

    assert (of_three.check, of_three.level) == ("quorum", Level.CRITICAL)
    assert mentions(of_three.what, "n3", "missing")
    assert (of_five.check, of_five.level) == ("member", Level.WARNING)
    assert mentions(of_five.what, "e ", "connection refused")


def test_a_missing_learner_does_not_lower_the_tolerated_failures() -> None:
    reports = healthy("n1 n2 n3 n4")
    without("n4", reports)
    for report in reports.values():
        report.voters[:] = [1, 2, 3]

    (found,) = examine(cluster_of(reports, {4: REFUSED}))

    assert (found.check, found.level) == ("member", Level.WARNING)
    assert "promoted" in found.why
    assert found.mend.endswith("raftkv member replace n4 --learner")

    for report in reports.values():
        report.spares.voters = 4
    mends = [one.mend for one in examine(cluster_of(reports, {4: REFUSED})) if one.check == "member"]
    assert mends == ["start n4 again, or: raftkv member replace n4 --wait 10m"]


def test_a_lost_quorum_is_the_only_finding() -> None:
    reports = healthy()
    without("n1", reports)
    without("n3", reports)
    reports["n2"].leader = 0

    (found,) = examine(cluster_of(reports, {1: REFUSED, 3: REFUSED}))

    assert mentions(found.what, "no quorum", "2 of 3", "n1 and n3")
    assert mentions(found.mend, "start n1 or n3", "stop n2", "start n2", "--force-new-cluster", "writes")


def test_after_a_lost_quorum_the_doctor_says_how_many_members_to_start() -> None:
    reports = healthy("n1 n2 n3 n4 n5")
    for name in ("n1", "n2", "n3", "n4"):
        without(name, reports)
    reports["n5"].leader = 0

    (found,) = examine(cluster_of(reports, dict.fromkeys((1, 2, 3, 4), REFUSED)))

    assert found.mend.startswith("start 2 of n1, n2, n3 and n4 again, ")


def test_advice_that_needs_a_quorum_says_so_while_there_is_none() -> None:
    reports = healthy()
    without("n1", reports)
    without("n3", reports)
    reports["n2"].leader = 0
    reports["n2"].storage.file_system = "tmpfs"

    mends = {one.check: one.mend for one in examine(cluster_of(reports, {1: REFUSED, 3: REFUSED}))}

    assert len(mends) == 2
    assert "(when there is a quorum again)" not in mends.pop("quorum")
    assert all(mend.endswith("(when there is a quorum again)") for mend in mends.values())


@pytest.mark.long
def test_doctor_chooses_the_member_with_the_latest_log_after_a_lost_quorum() -> None:
    reports = healthy("n1 n2 n3 n4 n5")
    for name in ("n1", "n2", "n3"):
        without(name, reports)
    for report, last in zip(reports.values(), [(4, 90), (3, 100)], strict=True):
        report.leader = 0
        report.last_term, report.last_index = last

    (found,) = examine(cluster_of(reports, dict.fromkeys((1, 2, 3), REFUSED)))

    assert mentions(found.mend, "start n4", "--force-new-cluster")


def test_a_member_that_might_still_run_is_not_to_be_started_again():
    reports = healthy()
    without("n3", reports, SILENT)

    (found,) = examine(cluster_of(reports, {3: SILENT}))

    assert mentions(found.mend, "n3 is paused or cut off")


def test_a_member_that_is_late_for_everybody_is_not_blamed_on_its_client_urls():
    reports = healthy()
    del reports["n3"]
    reports["n1"].lags.add(member=3, seconds=2)

    found = examine(cluster_of(reports, {3: SILENT}))

    assert [mentions(one.why, "network link") for one in found if one.check == "access"] == [True]


@pytest.mark.parametrize("names", [["n1"], ["n3"], ["n1", "n3"]])
def test_a_member_that_only_the_caller_cannot_reach_is_not_missing(names: list[str]) -> None:
    reports = healthy()
    for name in names:
        del reports[name]
    cluster = cluster_of(
        reports, dict.fromkeys((1, 3), Trouble("10.0.0.3:2379: certificate has expired", FailureKind.TLS))
    )

    found = examine(cluster)

    assert [(one.check, one.level) for one in found] == [("access", Level.WARNING)] * len(names)
    assert mentions(found[0].what, names[0], "10.0.0.3:2379: certificate has expired")
    assert not any("replace" in one.mend for one in found)
    assert all(may_stop(cluster, member).may_stop for member in cluster.members)


@pytest.mark.parametrize(("heard_s", "check"), [(1.0, "access"), (2.1, "quorum")])
def test_only_a_message_from_after_the_silence_shows_that_a_member_works(heard_s: float, check: str) -> None:
    reports = healthy()
    del reports["n1"], reports["n3"]
    reports["n2"].settings.election_timeout = 5
    for link in reports["n2"].links:
        link.heard = heard_s

    assert {one.check for one in examine(cluster_of(reports, {1: SILENT, 3: SILENT}))} == {check}


@pytest.mark.parametrize(
    ("change", "level", "headline"),
    [
        (over_quota, "critical", "puts are refused"),
        (alarm(rpc_pb2.CORRUPT), "critical", "writes are refused"),
        (of_n2("pacing", is_refusing=True), "warning", "some writes are refused"),
        (of_n2("settings", starts_as_new=True), "good", None),
        (of_n2("storage", database_bytes_in_use=1900 << 20), "good", None),
        (every("machine", id="a laptop"), "good", None),
    ],
)
def test_the_top_shows_the_worst_finding_that_stops_requests(change: Change, level: str, headline: str) -> None:
    reports = healthy()
    change(reports)

    state = summary(cluster_of(reports))

    assert state["findings"]
    assert (state["level"], state["headline"]) == (level, headline)


def test_figures_that_were_not_measured_are_not_zero() -> None:
    reports = healthy()
    without("n1", reports)
    without("n3", reports)

    state = summary(cluster_of(reports))

    assert (state["drill"]["outage_ms"], state["members"][1]["entries_behind"]) == (None, None)


def test_a_hung_member_with_an_open_connection_is_missing() -> None:
    reports = healthy()
    del reports["n3"]
    reports["n1"].links[1].heard = 2.1

    cluster = cluster_of(reports, {3: SILENT})

    assert [(one.check, mentions(one.mend, "n3 is paused")) for one in examine(cluster)] == [("quorum", True)]
    assert mentions(may_stop(cluster, cluster.members[0]).why, "n2", "2 of 3", "n3", "no answer within 2 s")


def test_doctor_suggests_a_new_peer_url_for_a_running_unreachable_member() -> None:
    reports = healthy()
    reports["n3"].leader = 0
    for name in ("n1", "n2"):
        reports[name].links[1].trouble = "connection refused"
        reports[name].links[1].hindrance = FailureKind.CLOSED_PORT

    found = examine(cluster_of(reports))

    assert mentions(found[0].what, "n3", "missing", "http://10.0.0.3:2380: connection refused")
    assert all("raftkv member update n3 --peer-urls=" in one.mend for one in found)


def test_doctor_does_not_blame_the_network_if_a_member_refuses_peers_of_an_unsupported_release() -> None:
    reports = healthy()
    reports["n3"].leader = 0
    for name in ("n1", "n2"):
        reports[name].links[1].trouble = str(UnsupportedRelease(1))
        reports[name].links[1].hindrance = UnsupportedRelease.hindrance

    found = examine(cluster_of(reports))

    assert found
    assert all(mentions(one.mend, "former release", "stop all members") for one in found)


@pytest.mark.long
@pytest.mark.parametrize("voters", [[1, 2], [1, 2, 3]])
def test_doctor_asks_to_start_a_new_member_before_adding_another(voters: list[int]) -> None:
    reports = healthy()
    without("n3", reports)
    for report in reports.values():
        report.voters[:] = voters
        report.members[2].name = ""
        del report.members[2].clientURLs[:]

    found = examine(cluster_of(reports))

    assert {one.mend for one in found} == {
        "start the new member 3 (http://10.0.0.3:2380) with an empty data directory and --initial-cluster-state existing"
    }


def test_two_of_five_members_on_one_host_are_no_finding() -> None:
    reports = healthy("a b c d e")
    reports["b"].machine.id = reports["a"].machine.id

    assert examine(cluster_of(reports)) == []


def test_every_command_that_doctor_suggests_exists() -> None:
    mends = []
    for _, change, _, _ in SICK.values():
        reports = healthy()
        change(reports)
        mends += [one.mend for one in examine(cluster_of(reports))]
    commands = [command for mend in mends for command in re.findall(r"raftkv [a-z][^,;`]*", mend)]

    assert commands
    assert [what for command in commands for what in follow(command)[1]] == []


def test_doctor_does_not_advise_to_continue_alone_beside_a_refused_member() -> None:
    """The member that answers might be the one whose volume was not mounted."""
    reports = healthy()
    without("n2", reports)
    without("n3", reports)
    reports["n1"].leader = 0
    reports["n1"].refusals.add(member=2, reason="two clusters", has_diverged=True)

    found = {one.check: one.mend for one in examine(cluster_of(reports))}

    assert found["quorum"] == found["lineage"]
    assert "compare them with raftkv data status" in found["quorum"]


def test_doctor_advises_to_rebuild_a_member_that_refuses_the_working_majority() -> None:
    reports = healthy()
    reports["n3"].leader = 0
    for member in (1, 2):
        reports["n3"].refusals.add(member=member, reason="an older copy")

    (mend,) = {one.mend for one in examine(cluster_of(reports)) if one.check == "lineage"}

    assert "Stop n3, run raftkv data set-aside" in mend


def test_the_99th_percentile_of_latencies_is_computed_from_histograms() -> None:
    assert quantile_s([99, 0, 0, 0, 0, 0, 0, 0, 0, 1], 0.99) == 0.0
    assert quantile_s([98, 0, 0, 0, 0, 0, 0, 0, 0, 2], 0.99) == 0.256
    assert quantile_s([10, 0, 0, 0, 0, 0, 0, 0, 0, 2], 0.99) == 0.0


@pytest.mark.parametrize(
    ("history_share", "compacts", "is_compacted", "advice"),
    [
        (0.02, True, False, "delete keys that are not needed, or restart"),
        (0.02, False, True, "delete keys that are not needed and run raftkv compaction"),
        (0.3, False, False, "raftkv compaction 50 "),
        (0.97, False, True, "the history is compacted already"),
    ],
)
def test_deleting_keys_is_advised_only_if_they_fill_the_store(
    history_share: float, compacts: bool, is_compacted: bool, advice: str
) -> None:
    reports = healthy()
    every("storage", history_share=history_share, database_bytes_in_use=300 << 20, quota_bytes=310 << 20)(reports)
    every("settings", compacts=compacts)(reports)
    every("load", compact_revision=is_compacted * reports["n1"].header.revision)(reports)

    (mend,) = {finding.mend for finding in examine(cluster_of(reports))}

    assert mend.startswith(advice)
    assert ("delete" in mend) == ("delete" in advice)


def test_history_that_gives_way_may_almost_fill_the_store() -> None:
    reports = healthy()
    every("storage", history_share=0.2, database_bytes_in_use=95 << 20, quota_bytes=100 << 20)(reports)
    every("settings", compacts=True)(reports)

    assert examine(cluster_of(reports)) == []


def test_history_that_is_compacted_or_small_is_no_finding() -> None:
    for compacts, size in ((True, 300 << 20), (False, 1 << 20)):
        reports = healthy()
        every("storage", history_share=0.97, database_bytes_in_use=size)(reports)
        every("settings", compacts=compacts)(reports)

        assert examine(cluster_of(reports)) == []


@pytest.mark.long
@pytest.mark.parametrize("change", [change for _, change, _, _ in SICK.values()], ids=SICK.keys())
def test_no_advice_for_a_cluster_with_tls_contains_a_plain_peer_url(change: Change) -> None:
    for names in ("n1", "n1 n2", "n1 n2 n3"):
        reports = healthy("n1 n2 n3")
        for report in reports.values():
            for member in report.members:
                member.peerURLs[:] = [url.replace("http:", "https:") for url in member.peerURLs]
            report.voters[:] = report.voters[: len(names.split())]
        change(reports)

        for finding in examine(cluster_of(reports)):
            assert "http://" not in finding.mend


def test_no_member_may_stop_while_the_quorum_needs_a_member_whose_disk_hangs() -> None:
    reports = healthy()
    reports["n3"].severity = "stuck"
    reports["n3"].reasons.append("the disk has not responded for 9.00 s")
    reports["n1"].followers[1].match_index = 97

    cluster = cluster_of(reports)

    assert mentions(may_stop(cluster, cluster.members[1]).why, "n1", "2 of 3", "n3", "has not responded for 9.00 s")
    assert [may_stop(cluster, member).may_stop for member in cluster.members] == [False, False, True]


@pytest.mark.parametrize("match_index", [0, 2_000_000], ids=["died before the election", "died after the election"])
def test_doctor_does_not_wait_for_a_dead_member_to_catch_up(match_index: int) -> None:
    reports = healthy()
    without("n3", reports)
    reports["n1"].commit_index = 2_050_000
    reports["n1"].followers[0].match_index = 2_050_000
    reports["n1"].followers[1].match_index = match_index
    reports["n1"].followers[1].is_active = False

    cluster = cluster_of(reports, {3: REFUSED})

    assert [(one.check, mentions(one.mend, "start n3")) for one in examine(cluster)] == [("quorum", True)]
    assert cluster.members[2].entries_behind == (50_000 if match_index else None)


def test_doctor_does_not_suggest_to_compact_a_full_database_twice() -> None:
    reports = healthy()
    over_quota(reports)
    every("storage", history_share=0.9)(reports)
    ((what, before),) = alarm_advice(cluster_of(reports))

    every("load", compact_revision=50)(reports)
    ((_, after),) = alarm_advice(cluster_of(reports))

    assert mentions(what, "NOSPACE", "n2", "quota")
    assert before == "raftkv compaction 50 --physical --command-timeout 10m"
    assert mentions(after, "--quota-backend-bytes")
    assert "raftkv compaction" not in after
    assert "delete keys" not in after


def test_doctor_suggests_to_disarm_the_alarm_of_a_dead_member_only_if_the_others_have_space() -> None:
    reports = healthy()
    over_quota(reports)
    without("n2", reports)
    ((what, mend),) = alarm_advice(cluster_of(reports, {2: REFUSED}))

    every("storage", database_bytes_in_use=3 << 30)(reports)
    ((_, mend_if_full),) = alarm_advice(cluster_of(reports, {2: REFUSED}))

    assert mentions(what, "NOSPACE", "n2", "gone")
    assert mend.startswith("raftkv alarm disarm")
    assert mend_if_full.startswith("delete keys")


def test_doctor_suggests_to_disarm_an_alarm_that_a_client_has_raised() -> None:
    reports = healthy()
    alarm(rpc_pb2.NOSPACE)(reports)

    assert [mend for _, mend in alarm_advice(cluster_of(reports))] == ["raftkv alarm disarm"]


def test_distant_members_that_adapt_their_timeouts_are_no_problem() -> None:
    reports = healthy()
    reports["n1"].links[0].round_trip = 0.08

    assert not examine(cluster_of(reports))
