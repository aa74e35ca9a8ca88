"""Drills that hit whole zones of real nodes. Outage times are not tested.

A drill (`raftkv drill`) injects faults into a running cluster, one in each round. docs/glossary.md explains
*tie-breaker* and *spare*.
"""

from __future__ import annotations

import signal

import pytest

import raftkv
from raftkv.lab.cluster import SERVE, LocalCluster
from raftkv.lab.cluster.access import call
from raftkv.lab.drill.demo import Reviver
from raftkv.lab.drill.faults import RemoteBreaker
from raftkv.lab.drill.lock import KEY
from raftkv.lab.drill.options import ZONE_FAULTS, DrillError
from raftkv.lab.drill.target import discover, reported_state, require_may_stop
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.report_pb2 import TieBreaker
from tests.lab.drill.conftest import has_no_fault_left, last_line, wait_for_line
from tests.lab.drill.test_drill import LONG_OUTAGE_FLAGS, WAIT_S, result_of
from tests.support import wait_for

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def zones(tmp_path_factory):
    """Zone a has n1 and n4, one of them a spare. Only n1 and n2 allow drills."""
    parent = tmp_path_factory.mktemp("zones")
    with LocalCluster.temporary(nodes=4, zones="abc", flags=["--voters=3"], parent=parent) as cluster:
        for name in ("n1", "n2"):
            cluster.use_command(name, [*SERVE, "--enable-drills"])
        cluster.up()
        yield cluster


def local(cluster):
    return "--local", str(cluster.directory), *LONG_OUTAGE_FLAGS


def remote(cluster):
    return "--endpoints", ",".join(cluster.endpoints.values()), *LONG_OUTAGE_FLAGS


def starts(cluster):
    return [node.starts for node in cluster.state.nodes.values()]


def test_a_drill_kills_all_members_of_a_zone_and_names_it(run, zones, tmp_path):
    before = starts(zones)

    done = run(*local(zones), "--zone", "A", "--report", "drill.html")

    assert done.returncode == 0, done.stderr
    assert [now - then for now, then in zip(starts(zones), before, strict=True)] == [1, 0, 0, 1]
    assert [line.split()[:2] for line in done.stdout.splitlines()] == [["FAULT", "ZONE"], ["crash", "a"]]
    assert "crash (zone a), round 1" in (tmp_path / "drill.html").read_text()
    has_no_fault_left(zones)


@pytest.mark.rotated
@pytest.mark.parametrize("fault", ["hang", "partition"])
def test_a_drill_of_each_zone_of_a_local_cluster_passes(run, zones, fault):
    found = result_of(run(*local(zones), "--each-zone", "--fault", fault, "--json"))

    assert [one["zone"] for one in found["rounds"]] == found["options"]["zones"] == ["a", "b", "c"]
    assert any(one["terms"] for one in found["rounds"])
    has_no_fault_left(zones)


@pytest.mark.rotated
@pytest.mark.parametrize("fault", ZONE_FAULTS)
def test_a_drill_of_two_sites_passes_with_tls_and_users(run, make_cluster, environment, fault):
    sites = make_cluster(nodes=4, zones="ab", tie_breaker="", tls=True, flags=["--voters=4", "--enable-drills"])
    sites.up()
    for path, request in (
        (paths.USER_ADD, rpc_pb2.AuthUserAddRequest(name="root", password="secret")),
        (paths.USER_GRANT_ROLE, rpc_pb2.AuthUserGrantRoleRequest(user="root", role="root")),
        (paths.AUTH_ENABLE, rpc_pb2.AuthEnableRequest()),
    ):
        call(sites.endpoint("n1"), path, request, tls=sites.tls, timeout_s=WAIT_S)
    environment |= sites.certificates.variables("RAFTKV_")

    with Reviver(sites, after_s=5):
        found = result_of(run(*remote(sites), "--user", "root:secret", "--each-zone", "--fault", fault, "--json"))

    assert [(one["zone"], one["terms"] > 0) for one in found["rounds"]] == [("a", True), ("b", True)]
    assert all(sites.log_path(name).read_text().count(", for at most") == 1 for name in sites.names)


@pytest.mark.rotated
def test_the_other_site_takes_over_when_a_drill_cuts_off_that_of_the_leader(run, make_cluster):
    sites = make_cluster(nodes=5, zones="ab", tie_breaker="", proxy=True, flags=["--voters=4"])
    zone = sites.zones[sites.up()]

    (found,) = result_of(run(*local(sites), "--zone", zone, "--fault", "partition", "--json"))["rounds"]

    successor = next(mark["text"].split()[0] for mark in found["marks"] if mark["kind"] == "leader")
    assert sites.zones[successor] != zone


def test_no_member_of_a_zone_is_hit_if_one_does_not_allow_drills(run, zones):
    breaker = RemoteBreaker(discover(list(zones.endpoints.values())))

    done = run(*remote(zones), "--zone", "a")
    with pytest.raises(DrillError, match="n4 answers UNIMPLEMENTED"):  # As if n4 had restarted since the check.
        breaker.make_in_zone("crash", ["n1", "n4"])

    assert (done.returncode, last_line(done).rpartition(": ")[2]) == (1, "n4 was not started with --enable-drills")
    assert run(*remote(zones), "--zone", "a", "--fault", "all").returncode == 1
    assert "drill: CRASH" not in zones.log_path("n1").read_text()
    assert breaker.obstacle("crash", ["n2"]) is None


@pytest.mark.parametrize(
    ("flags", "complaint"),
    [
        ("--zone d", "no zone 'd' in this cluster; it has a, b, c"),
        ("--zone d --every 30d", "no zone 'd' in this cluster; it has a, b, c"),
        ("--each-zone --fault lose-disk", "--fault lose-disk cannot hit a zone; allowed: crash, hang, partition, all"),
        ("--each-zone --zone a", "--zone and --each-zone exclude each other"),
    ],
)
def test_a_mistake_in_a_drill_of_zones_gets_one_line(run, zones, flags, complaint):
    done = run(*local(zones), *flags.split())

    assert done.returncode != 0
    assert done.stderr == f"Error: {complaint}\n"


@pytest.mark.parametrize("number", [pytest.param(signal.SIGINT, marks=pytest.mark.rotated), signal.SIGKILL])
def test_a_drill_that_ends_early_leaves_no_member_of_the_zone_paused(begin, zones, number):
    process = begin(*local(zones), "--zone", "a", "--fault", "hang", "--prefix", f"ended/{number}/")
    wait_for_line(process, "paused")

    process.send_signal(number)
    process.wait(WAIT_S)

    wait_for(lambda: {zones.process_state(name) for name in zones.names} == {"running"}, "resumed nodes")
    with raftkv.connect(",".join(zones.endpoints.values()), timeout=WAIT_S) as kv:
        assert kv.delete(KEY).deleted == (number == signal.SIGKILL)
    has_no_fault_left(zones)


def test_a_zone_with_the_quorum_is_not_hit_and_a_drill_of_the_leader_warns_of_it(run, make_cluster):
    cluster = make_cluster(nodes=3, zones="abb")
    cluster.up()

    refused = run(*local(cluster), "--each-zone")
    passed = run(*local(cluster), "--fault", "transfer", "--json")

    assert (refused.returncode, starts(cluster)) == (1, [1, 1, 1])
    assert last_line(refused).endswith("without zone b, only n1 would remain, and a quorum needs 2 of 3")
    (warning,) = result_of(passed)["warnings"]
    assert "zone b" in warning
    assert last_line(passed) == f"Warning: {warning}"


@pytest.mark.rotated
def test_a_drill_checks_the_zones_again_before_each_round(run, make_cluster):
    cluster = make_cluster(nodes=3, zones=["a", "b", ""])
    cluster.use_command("n3", [*SERVE, "--zone=c"])
    cluster.up()
    cluster.use_command("n3", [*SERVE, "--zone=a"])  # The first round restarts it in another zone.

    done = run(*local(cluster), "--zone", "c", "--zone", "a")

    assert (done.returncode, starts(cluster)) == (1, [1, 1, 2])
    assert "without zone a, only n2 would remain" in last_line(done)


def test_a_drill_waits_until_a_new_pair_reports_its_tie_breaker(make_cluster, monkeypatch):
    sites = make_cluster(nodes=2, zones="ab", tie_breaker="")
    sites.up()
    too_early = [None]
    monkeypatch.setattr("raftkv.lab.drill.target.ANNOUNCED_S", WAIT_S)
    monkeypatch.setattr(
        "raftkv.lab.drill.target.reported_state",
        lambda target: too_early.pop() if too_early else reported_state(target),
    )

    assert discover(list(sites.endpoints.values())).voters == 2


def test_a_pair_that_cannot_write_its_tie_breaker_allows_drills_that_stop_no_member(make_cluster, monkeypatch):
    sites = make_cluster(nodes=2, zones="ab", tie_breaker="")
    sites.up()
    endpoints, fault = list(sites.endpoints.values()), TieBreaker(unwritable="no space")

    def call_with_fault(endpoint, path, request, **options):
        answer = call(endpoint, path, request, **options)
        if path == paths.NODE_REPORT:
            answer.tie_breaker.MergeFrom(fault)
        return answer

    monkeypatch.setattr("raftkv.lab.drill.target.call", call_with_fault)
    monkeypatch.setattr("raftkv.lab.drill.target.ANNOUNCED_S", WAIT_S)
    target = discover(endpoints)

    with pytest.raises(DrillError, match="n1 must not be stopped"):
        require_may_stop(target, "n1", deadline_s=0)
    fault.trouble = "no answer"
    monkeypatch.setattr("raftkv.lab.drill.target.ANNOUNCED_S", 0)
    with pytest.raises(DrillError, match="or 2 and a tie-breaker"):
        discover(endpoints)


@pytest.mark.rotated
def test_a_site_is_not_hit_if_the_tie_breaker_fails_during_the_warm_up(begin, make_cluster):
    sites = make_cluster(nodes=2, zones="ab", tie_breaker="")
    sites.up()
    process = begin(*local(sites), "--zone", "a")
    wait_for_line(process, "before the fault")

    (sites.directory / "tie-breaker").rename(sites.directory / "burnt")

    assert "n2 cannot read the tie-breaker record" in wait_for_line(process, "was not injected")
    assert (process.wait(WAIT_S), starts(sites)) == (1, [1, 1])
