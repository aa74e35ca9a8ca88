"""`raftkv tie-breaker` on a running cluster of two members.

The tie-breaker is a *record* outside the cluster that lets half of the voters continue. The doctor is the health check
`raftkv doctor`.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.cli.diagnosis.reports import Reports
from raftkv.lab.cluster import LocalCluster
from tests.cli.conftest import Command
from tests.diagnosis.doctor.reports import cluster_of
from tests.diagnosis.doctor.test_tie_breaker import ADDRESS
from tests.diagnosis.doctor.test_tie_breaker import pair as reports_of_pair
from tests.server.process import ServerProcess, servers_in
from tests.support import wait_for


@pytest.fixture(scope="module")
def pair() -> Iterator[LocalCluster]:
    with LocalCluster.temporary(nodes=2, proxy=False) as cluster:
        cluster.up()
        yield cluster


@pytest.mark.long
def test_a_record_is_set_read_by_all_members_and_removed(pair: LocalCluster, raftkv: Command, tmp_path: Path) -> None:
    at = ("--endpoints", pair.endpoint("n1"), "tie-breaker")

    done = raftkv(*at, "set", f"file://{tmp_path}")
    assert (done.code, done.out) == (0, f"the tie-breaker record is at file://{tmp_path}\n".encode())

    def shown() -> dict[str, object]:
        state: dict[str, object] = json.loads(raftkv(*at, "show", "-w", "json").out)
        return state

    wait_for(lambda: shown()["successors"] == ["n1", "n2"], "record that both members read")
    assert (shown()["address"], shown()["troubles"]) == (f"file://{tmp_path}", {})

    assert raftkv(*at, "remove").code == 0
    wait_for(lambda: shown()["address"] == "", "cluster without a record")


@pytest.mark.long
def test_a_record_that_another_voter_cannot_read_does_not_replace_the_present_one(
    raftkv: Command, tmp_path: Path
) -> None:
    """The same path is another directory on each node."""
    with ExitStack() as stack:
        nodes: list[ServerProcess] = []
        for name, flags in (("n1", ("--voters", "2")), ("n2", ("--join",))):
            (tmp_path / name / "ties").mkdir(parents=True)
            servers = stack.enter_context(servers_in(tmp_path / name))
            client, peer = (f"http://127.0.0.1:{port}" for port in servers.ports(2))
            urls = ("--listen-client-urls", client, "--listen-peer-urls", peer)
            nodes.append(servers.run("--name", name, *urls, *flags, *(one.endpoint for one in nodes)).ready())
        at = ("--endpoints", nodes[0].endpoint, "tie-breaker")

        def are_voters() -> bool:
            """Whether both members vote, and n1 knows their names."""
            members = raftkv(*at[:2], "member", "list").out
            return members.count(b"started, n") == members.count(b"false") == 2

        wait_for(are_voters, "voters")
        wait_for(lambda: raftkv(*at, "set", f"file://{tmp_path}").code == 0, "record")

        done = raftkv(*at, "set", "file:///proc/self/cwd/ties")

        text = "raftkv: the tie-breaker was not changed: n2 cannot read the new record: the record does not exist"
        assert (done.code, done.out, done.err.decode()) == (1, b"", f"Error: {text}\n")
        assert raftkv(*at, "show").out.startswith(f"file://{tmp_path}\n".encode())


def test_show_fails_if_the_record_has_a_later_term_than_the_cluster(
    monkeypatch: pytest.MonkeyPatch, raftkv: Command
) -> None:
    reports = reports_of_pair(term=9)
    monkeypatch.setattr(Reports, "ask", lambda _: cluster_of(reports))

    done = raftkv("tie-breaker", "show")

    assert (done.code, done.out.decode().splitlines()[-1]) == (1, f"raftkv tie-breaker set {ADDRESS}")


@pytest.mark.long
def test_doctor_and_show_say_why_the_flag_has_no_effect_until_the_record_can_be_created(
    raftkv: Command, tmp_path: Path
) -> None:
    address = f"file://{tmp_path}/missing"
    reason = f"--tie-breaker {address} is not in use: the tie-breaker record cannot be created: {tmp_path}/missing: "
    with LocalCluster.temporary(nodes=2, proxy=False, tie_breaker=address) as cluster:
        cluster.up()
        at = ("--endpoints", cluster.endpoint("n1"))

        def shown() -> str:
            return raftkv(*at, "tie-breaker", "show").out.decode()

        wait_for(lambda: shown() == f"{reason}No such file or directory\n", "reason")
        assert reason in raftkv(*at, "doctor").out.decode()

        (tmp_path / "missing").mkdir()
        wait_for(lambda: shown().startswith(f"{address}\n"), "record")
        assert reason not in raftkv(*at, "doctor").out.decode()


@pytest.mark.long
@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        (["set"], 128, b"Error: tie-breaker set needs one URL"),
        (["set", "ftp://x"], 2, b"Error: URL: 'ftp://x' is not the address of a tie-breaker record; allowed: http"),
        (["set", "file:///no/such"], 1, b"Error: raftkv: the tie-breaker record cannot be created: /no/such"),
        (["show", "-w", "fields"], 4, b"Error: fields not supported as output format"),
    ],
    ids=["no address", "an unknown scheme", "no directory", "a format"],
)
def test_errors_are_one_line(pair: LocalCluster, raftkv: Command, arguments: list[str], code: int, said: bytes) -> None:
    done = raftkv("--endpoints", pair.endpoint("n1"), "tie-breaker", *arguments)

    assert (done.code, done.out, done.err.count(b"\n")) == (code, b"", 1)
    assert done.err.startswith(said)
