"""`raftkv doctor` on real nodes: no finding for healthy ones, and one for each kind of problem.

The command checks a cluster's health, and a *finding* is a problem that it reports.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.net.certificates import make_self_signed
from tests.cli.conftest import Command, Outcome
from tests.diagnosis.doctor.apart_serve import COMMAND
from tests.failover.conftest import LONG_TIMEOUT_FLAGS
from tests.server.process import WAIT_S
from tests.support import wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("busy_host")]


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Three nodes that believe to run on three hosts."""
    directory = tmp_path_factory.mktemp("doctor")
    with LocalCluster.temporary(command=COMMAND, proxy=False, flags=LONG_TIMEOUT_FLAGS, parent=directory) as cluster:
        cluster.up()
        yield cluster


@pytest.fixture
def cluster(running: LocalCluster, raftkv: Command) -> LocalCluster:
    """The same cluster, when it is healthy and its nodes have connected to each other."""
    wait_for(lambda: is_connected(ask(raftkv, running, "--json")))
    return running


def is_connected(outcome: Outcome) -> bool:
    """Whether doctor has no findings, and every link works. Doctor does not report links that are only just opened."""
    if outcome.code != 0:
        return False
    links = [link for member in json.loads(outcome.out)["members"] for link in member["links"].values()]
    return len(links) == 6 and not any(link["trouble"] for link in links)


def ask(raftkv: Command, cluster: LocalCluster, *arguments: str, of: str = "") -> Outcome:
    endpoints = cluster.endpoint(of) if of else ",".join(cluster.endpoints.values())
    return raftkv("--endpoints", endpoints, "doctor", *arguments)


def checks(outcome: Outcome) -> list[str]:
    """The names of its findings. If no node responds in time, there is only that one."""
    return [finding["check"] for finding in json.loads(outcome.out)["findings"]] if outcome.out else ["no answer"]


def test_doctor_reports_a_healthy_cluster_without_findings(raftkv: Command, cluster: LocalCluster) -> None:
    outcome = ask(raftkv, cluster, of="n2")

    leader = cluster.wait_for_leader()
    assert (outcome.code, outcome.err) == (0, b""), outcome
    assert outcome.out.decode() == f"healthy: {leader} leads 3 members, 1 more may fail\n"


def test_doctor_allows_stopping_one_node_of_a_healthy_cluster(raftkv: Command, cluster: LocalCluster) -> None:
    for name in cluster.names:
        outcome = ask(raftkv, cluster, "--may-stop", name)
        assert (outcome.code, outcome.err) == (0, b"")
        assert outcome.out.decode().startswith(f"{name} may be stopped: ")


def test_repeated_may_stop_checks_the_members_together(raftkv: Command, cluster: LocalCluster) -> None:
    both, same, unknown = (ask(raftkv, cluster, "--may-stop", name, "--may-stop=n2") for name in ("n1", "n2", "n9"))

    assert (both.code, same.code, unknown.code) == (1, 0, 2)
    assert both.out.startswith(b"n1 and n2 must not be stopped: only n3 would remain")
    assert same.out.startswith(b"n2 may be stopped")


def test_doctor_prints_the_reports_of_all_members_as_json(raftkv: Command, cluster: LocalCluster) -> None:
    outcome = ask(raftkv, cluster, "--json")

    found = json.loads(outcome.out)
    assert (found["healthy"], found["spare"], found["findings"]) == (True, 1, [])
    assert found["leader"] == cluster.wait_for_leader()
    assert {member["name"] for member in found["members"]} == {"n1", "n2", "n3"}
    for member in found["members"]:
        assert member["database_bytes"] > 0
        assert member["disk_free_bytes"] > 0
        assert [link["trouble"] for link in member["links"].values()] == [None, None]
        assert all(0 < link["round_trip_ms"] < 1000 * WAIT_S for link in member["links"].values())


def test_doctor_names_an_unknown_member(raftkv: Command, cluster: LocalCluster) -> None:
    outcome = ask(raftkv, cluster, "--may-stop", "n9")

    assert (outcome.code, outcome.out) == (2, b"")
    assert outcome.err == b'Error: invalid value for --may-stop: no member "n9"; allowed: n1, n2, n3\n'


def test_doctor_forbids_stopping_a_node_while_one_of_three_is_missing(raftkv: Command, cluster: LocalCluster) -> None:
    cluster.kill("n3")
    try:
        wait_for(lambda: checks(ask(raftkv, cluster, "--json")) == ["quorum"])
        outcome, n1, n3 = (ask(raftkv, cluster, *flags) for flags in ((), ("--may-stop=n1",), ("--may-stop=n3",)))
    finally:
        cluster.start(["n3"])

    assert outcome.code == 2
    assert outcome.out.decode().splitlines() == [
        "no other member may fail: n3 is already missing",
        "    the cluster stops if another member fails",
        "    start n3 again, or: raftkv member replace n3 --wait 10m",
    ]
    assert n1.code == 1
    assert n1.out.startswith(b"n1 must not be stopped: ")
    assert f"{cluster.endpoint('n3')}: connection refused" in n1.out.decode()
    assert n3.code == 0


def test_doctor_does_not_call_a_member_with_an_untrusted_certificate_missing(raftkv: Command, tmp_path: Path) -> None:
    certificate, key = tmp_path / "n3.pem", tmp_path / "n3.key"
    make_self_signed("n3", hosts=["127.0.0.1"], valid_for=timedelta(days=30)).write(certificate, key)
    script = f'exec "$@" --cert-file {certificate} --key-file {key}'
    with LocalCluster.temporary(
        command=COMMAND, proxy=False, tls=True, flags=LONG_TIMEOUT_FLAGS, parent=tmp_path
    ) as cluster:
        cluster.up()
        cluster.stop("n3")
        cluster.use_command("n3", ("sh", "-c", script, "sh", *COMMAND))
        cluster.start(["n3"], wait=False)
        files = cluster.certificates
        assert files is not None
        flags = (f"--cacert={files.ca}", f"--cert={files.client[0]}", f"--key={files.client[1]}")
        wait_for(lambda: checks(ask(raftkv, cluster, *flags, "--json")) == ["access"])
        outcome, n1 = (ask(raftkv, cluster, *flags, *more) for more in ((), ("--may-stop=n1",)))

    what, _, mend = outcome.out.decode().splitlines()
    assert outcome.code == 1
    assert what.startswith("n3 ")
    assert "certificate of n3" in mend
    assert n1.code == 0


def test_doctor_distinguishes_a_wrong_peer_url_and_a_member_never_started(
    raftkv: Command, tmp_path: Path, dead_endpoint: str
) -> None:
    with LocalCluster.temporary(command=COMMAND, proxy=False, flags=LONG_TIMEOUT_FLAGS, parent=tmp_path) as cluster:
        cluster.up()
        endpoints = f"--endpoints={','.join(cluster.endpoints.values())}"
        members = json.loads(raftkv(endpoints, "member", "list", "-w", "json").out)["members"]
        # The member with the lower id connects to the one with the higher id.
        last = max(members, key=lambda member: int(member["ID"]))
        name, node = last["name"], f"{last['ID']:x}"
        assert raftkv(endpoints, "member", "update", node, f"--peer-urls=http://{dead_endpoint}").code == 0
        cluster.stop(name)
        cluster.start([name], wait=False)
        wait_for(lambda: "member update" in ask(raftkv, cluster).out.decode())
        mistyped = ask(raftkv, cluster).out.decode()

        cluster.stop(name)
        raftkv(endpoints, "member", "replace", name, "--wait", "100ms")
        wait_for(lambda: "the new member" in ask(raftkv, cluster).out.decode())
        replaced = ask(raftkv, cluster).out.decode()

    assert f"http://{dead_endpoint}: connection refused" in mistyped
    assert f"raftkv member update {name} --peer-urls=" in mistyped
    assert "member replace" not in mistyped
    assert "with an empty data directory" in replaced
    assert "member add" not in replaced
    assert "again" not in replaced


def test_doctor_reports_members_on_the_same_host_and_in_the_same_zone(raftkv: Command, tmp_path: Path) -> None:
    with LocalCluster.temporary(
        proxy=False, flags=(*LONG_TIMEOUT_FLAGS, "--zone", "rack 1"), parent=tmp_path
    ) as cluster:
        cluster.up()
        # Members on one host are always in one zone, so that is no finding of its own.
        wait_for(lambda: checks(ask(raftkv, cluster, "--json")) == ["machine"])
        outcome = ask(raftkv, cluster)

    assert outcome.code == 2
    assert outcome.out.startswith(b"n1, n2 and n3 ")


def test_doctor_reports_hosts_in_the_same_zone(raftkv: Command, tmp_path: Path) -> None:
    flags = (*LONG_TIMEOUT_FLAGS, "--zone", "rack 1")
    with LocalCluster.temporary(command=COMMAND, proxy=False, flags=flags, parent=tmp_path) as cluster:
        cluster.up()
        wait_for(lambda: checks(ask(raftkv, cluster, "--json")) == ["zone"])
        outcome = ask(raftkv, cluster)

    assert b"rack 1" in outcome.out


def test_doctor_fails_with_exit_code_2_if_no_node_answers(raftkv: Command, dead_endpoint: str) -> None:
    outcome = raftkv("--endpoints", dead_endpoint, "doctor")

    assert (outcome.code, outcome.out) == (2, b"")
    assert outcome.err.decode().startswith(f"Error: no node answers: {dead_endpoint}: ")
