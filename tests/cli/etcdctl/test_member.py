"""`raftkv member` compared with etcdctl on a real etcd, and `member replace` on raftkv, which puts a new node in place
of a dead one.

`etcd_pair` has one empty etcd for each tool.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import grpc
import pytest

from raftkv import connect
from raftkv.cli.etcdctl.member import checked_urls, id_of
from raftkv.cli.exits import Failure
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import rpc_pb2
from raftkv.version import CLUSTER_VERSION
from tests.cli.conftest import Command, Etcd, Outcome, etcdctl
from tests.cli.etcdctl.test_differential import normalised
from tests.cli.test_rpc import listening
from tests.needs import needs
from tests.support import wait_for

URL, OTHER = "http://127.0.0.1:7001", "http://127.0.0.1:7002"

CHANGES: list[list[str]] = [
    ["member", "add", "n2", "--learner", f"--peer-urls={URL}"],
    ["member", "update", "NEW", f"--peer-urls={OTHER}"],
    ["member", "remove", "NEW"],
    ["member", "add", "n3", "--learner", "--peer-urls", f"{OTHER},{URL}", "-w", "json"],
    ["member", "remove", "NEW", "-w", "json"],
]

REFUSALS: list[list[str]] = [
    ["member", "add"],
    ["member", "add", "a", "b", f"--peer-urls={URL}"],
    ["member", "add", "n2"],
    ["member", "add", "n2", "--peer-urls=nonsense"],
    ["member", "add", "n2", "--peer-urls=ftp://127.0.0.1:1"],
    ["member", "add", "n2", "--peer-urls=http://127.0.0.1"],
    ["member", "add", "n2", "--peer-urls=http://127.0.0.1:1/path"],
    ["member", "remove"],
    ["member", "remove", "1", "2"],
    ["member", "remove", "1234"],
    ["member", "update"],
    ["member", "update", "1234"],
    ["member", "update", "1234", f"--peer-urls={URL}"],
    ["member", "promote"],
    ["member", "promote", "1234"],
]


def new_member(server: Etcd) -> str:
    """The id of the member that has not been started."""
    listed = etcdctl("--endpoints", server.endpoint, "member", "list").out.decode()
    return next((line.partition(",")[0] for line in listed.splitlines() if "unstarted" in line), "")


def comparable(outcome: Outcome, server: Etcd, new: str) -> bytes:
    """The output with words for parts that differ between servers, sorted because etcd returns members in any order."""
    text = normalised(outcome, server)
    names = sorted(re.findall(rb'[A-Za-z0-9]+=http[^,"]*', text))
    if names:
        return b"\n".join(names)
    text = text.replace(f"{new:>16}".encode(), b"NEW").replace(b"%d" % int(new, 16), b"NEW")
    head, separator, members = text.partition(b'"members":[')
    return head + separator + (b",".join(sorted(re.findall(rb"{[^{}]*}", members))) if separator else b"")


def test_membership_changes_print_the_same_as_with_etcdctl(etcd_pair: tuple[Etcd, Etcd], raftkv: Command) -> None:
    theirs, ours = etcd_pair
    news = {theirs.endpoint: "", ours.endpoint: ""}
    for words in CHANGES:
        found, expected = (
            run("--endpoints", server.endpoint, *[news[server.endpoint] if word == "NEW" else word for word in words])
            for run, server in ((raftkv, ours), (etcdctl, theirs))
        )
        assert (found.code, expected.code) == (0, 0), (words, found, expected)
        for server in (theirs, ours):
            news[server.endpoint] = new_member(server) or news[server.endpoint]
        assert comparable(found, ours, news[ours.endpoint]) == comparable(expected, theirs, news[theirs.endpoint])


def test_refused_membership_changes_print_the_same_as_with_etcdctl(etcd: Etcd, raftkv: Command) -> None:
    for words in REFUSALS:
        expected = etcdctl("--endpoints", etcd.endpoint, *words)
        found = raftkv("--endpoints", etcd.endpoint, *words)
        assert expected.code != 0, words
        assert (found.code, found.out) == (expected.code, expected.out), (words, found, expected)
        assert found.err.splitlines()[-1] == expected.err.splitlines()[-1], words


@pytest.mark.parametrize("write_out", ["table", "fields"])
def test_an_unsupported_format_of_member_add_adds_nothing(etcd: Etcd, raftkv: Command, write_out: str) -> None:
    """etcdctl reports the format only after the change."""
    done = raftkv("--endpoints", etcd.endpoint, "member", "add", "n2", f"--peer-urls={URL}", "-w", write_out)

    assert (done.code, done.err) == (4, f"Error: {write_out} not supported as output format\n".encode())
    assert not new_member(etcd)


def test_member_add_checks_urls_before_it_sends_them() -> None:
    assert checked_urls("http://b:1, http://a:1") == ["http://a:1", "http://b:1"]
    assert checked_urls("http://[::1]:1") == ["http://[::1]:1"]


def test_member_commands_accept_a_name_or_an_id() -> None:
    members = [rpc_pb2.Member(ID=0xA1, name="n1"), rpc_pb2.Member(ID=0xB2, name="b"), rpc_pb2.Member(ID=0xB)]

    assert (id_of("n1", members), id_of("a1", members), id_of("ffffffffffffffff", members)) == (0xA1, 0xA1, 2**64 - 1)
    for unclear, why in (("b", "ambiguous"), ("n9", "not a member"), ("10000000000000000", "not a member")):
        with pytest.raises(Failure, match=rf"'{unclear}' is {why}; the members are a1 \(n1\), b2 \(b\)"):
            id_of(unclear, members)


class Lagging(grpc.GenericRpcHandler):
    """A server that learns of the new member n4 only by asking a quorum."""

    def __init__(self) -> None:
        self.changed: list[int] = []

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler:
        if details.method.endswith("/Batches"):
            return grpc.stream_stream_rpc_method_handler(lambda *_: iter(()))
        return grpc.unary_unary_rpc_method_handler(lambda raw, _: self._answer(details.method, raw))

    def _answer(self, method: str, raw: bytes) -> bytes:
        if method.endswith("/Status"):
            return rpc_pb2.StatusResponse(header=rpc_pb2.ResponseHeader(member_id=1), leader=1).SerializeToString()
        if method.endswith("/MemberList"):
            count = 4 if rpc_pb2.MemberListRequest.FromString(raw).linearizable else 3
            answer = rpc_pb2.MemberListResponse()
            for number in range(1, count + 1):
                answer.members.add(ID=number, name=f"n{number}", clientURLs=["http://127.0.0.1:1"])
            return answer.SerializeToString()
        if not method.endswith(("/MemberAdd", "Report/Node")):
            self.changed.append(rpc_pb2.MemberRemoveRequest.FromString(raw).ID)  # The first field of all changes.
        return b""


@pytest.mark.long
@pytest.mark.parametrize(
    "words",
    [
        "member remove n4",
        "member promote n4",
        "member update n4 --peer-urls=http://127.0.0.1:1",
        "member replace n4",
        "move-leader n4",
    ],
)
def test_a_new_member_can_be_named_to_a_server_that_lags_behind(raftkv: Command, words: str) -> None:
    server = Lagging()

    with listening(server) as endpoint:
        done = raftkv("--endpoints", endpoint, *words.split())

    assert (done.code, server.changed) == (0, [4]), done


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    with ExitStack() as stack:
        cluster = stack.enter_context(LocalCluster.create(tmp_path / "cluster", proxy=False, with_reaper=True))
        cluster.up()
        yield cluster


@needs("etcdctl")
def test_member_replace_replaces_a_dead_member(cluster: LocalCluster, raftkv: Command) -> None:
    dead = next(name for name in cluster.names if name != cluster.wait_for_leader())
    cluster.kill(dead)
    endpoints = ",".join(cluster.endpoint(name) for name in cluster.names if name != dead)
    starting = threading.Thread(target=lambda: start_when_added(cluster, dead, endpoints))
    starting.start()

    done = raftkv("--endpoints", endpoints, "member", "replace", dead, "--wait", "60s")

    starting.join()
    assert done.code == 0, done
    lines = done.out.decode().splitlines()
    assert re.fullmatch(r"Member +[0-9a-f]+ removed from cluster +[0-9a-f]+", lines[0])
    assert re.fullmatch(r"Member +[0-9a-f]+ added as learner to cluster +[0-9a-f]+", lines[1])
    assert f'ETCD_NAME="{dead}"' in lines
    assert re.fullmatch(r"Member +[0-9a-f]+ promoted in cluster +[0-9a-f]+", lines[-1])
    members = listed(raftkv, cluster.endpoint(dead))
    assert sorted(line.split(", ")[1:3] for line in members) == [["started", name] for name in cluster.names]
    assert not any("true" in line for line in members)  # There is no learner any more.


def listed(raftkv: Command, endpoints: str) -> list[str]:
    """The members after all changes, even if the server lags behind."""
    return raftkv("--endpoints", endpoints, "member", "list", "--consistency=l").out.decode().splitlines()


def start_when_added(cluster: LocalCluster, name: str, endpoints: str) -> None:
    """Start the new node when the command has printed how, as an operator would."""
    url = cluster.state.nodes[name].peer_url

    def is_added() -> bool:
        listed = etcdctl("--endpoints", endpoints, "member", "list").out.decode()
        return any("unstarted" in line and url in line for line in listed.splitlines())

    wait_for(is_added)
    cluster.make_empty(name)
    cluster.start([name])


@pytest.mark.long
def test_member_replace_removes_nothing_if_the_new_member_is_refused(cluster: LocalCluster, raftkv: Command) -> None:
    one, two, _ = cluster.names
    endpoints = ",".join(cluster.endpoints.values())
    taken = cluster.state.nodes[two].peer_url

    for words, said in (
        (["member", "replace"], b"Error: member name or ID is not provided\n"),
        (["member", "replace", "nobody"], b"Error: 'nobody' is not a member; the members are "),
        (["member", "replace", one, f"--peer-urls={taken}"], f"Error: --peer-urls: {two} has one".encode()),
        (["member", "replace", one, "--peer-urls=nonsense"], b"Error: URL scheme must be"),
        (["member", "replace", one, "--peer-urls=http://:2380", "--wait", "1s"], b"Error: --peer-urls: 'http://:2380'"),
    ):
        done = raftkv("--endpoints", endpoints, *words)
        assert done.code != 0, words
        assert done.err.startswith(said), done.err

    assert len(listed(raftkv, endpoints)) == 3


@pytest.mark.long
@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="only Linux has a file that is always full")
def test_member_replace_finishes_although_its_output_cannot_be_written(cluster: LocalCluster, raftkv: Command) -> None:
    endpoints = ",".join(cluster.endpoints.values())
    follower = next(name for name in cluster.names if name != cluster.wait_for_leader())
    command = [sys.executable, "-m", "raftkv", "--endpoints", endpoints, "member", "replace", follower]

    with open("/dev/full", "wb") as full:
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, timeout=60)

    assert (done.returncode, done.stderr) == (1, b"Error: no space left on device\n")
    assert len(listed(raftkv, endpoints)) == 3


@pytest.mark.long
def test_member_replace_removes_nothing_if_there_are_too_many_learners(cluster: LocalCluster, raftkv: Command) -> None:
    endpoints = ",".join(cluster.endpoints.values())
    with connect(endpoints) as kv:
        raised = b'"clusterVersion":%d' % CLUSTER_VERSION
        wait_for(lambda: raised in raftkv("--endpoints", endpoints, "member", "list", "-w", "json").out)
        learners = [kv.add_member(f"http://127.0.0.1:{port}", learner=True) for port in range(1, 9)]
        before = kv.members()

        done = raftkv("--endpoints", endpoints, "member", "replace", cluster.names[0], "--wait", "1s")

        assert done.err.startswith(b"Error: --wait needs another learner, and "), done
        assert kv.members() == before
        assert raftkv("--endpoints", endpoints, "member", "replace", f"{learners[0].id:x}", "--learner").code == 0
        learners = [member for member in kv.members() if member.is_learner]
        assert len(learners) == 8
        for learner in learners:
            kv.remove_member(learner.id)


@pytest.mark.long
def test_member_replace_in_a_cluster_of_two_needs_a_learner(raftkv: Command) -> None:
    with LocalCluster.temporary(nodes=2, proxy=False) as pair:
        pair.up()
        endpoints = ",".join(pair.endpoints.values())

        done = raftkv("--endpoints", endpoints, "member", "replace", pair.names[0])

        assert done.err.startswith(b"Error: one voter would be left"), done
        assert len(listed(raftkv, endpoints)) == 2


@pytest.mark.long
@pytest.mark.parametrize("zones", ["a", ""])
def test_member_add_and_replace_ask_for_a_zone_only_in_a_cluster_with_zones(raftkv, tmp_path, zones):
    with LocalCluster.temporary(nodes=1, zones=zones, proxy=False, parent=tmp_path) as cluster:
        cluster.up()
        member = ("--endpoints", cluster.endpoint("n1"), "member")

        added = raftkv(*member, "add", "n2", "--learner", f"--peer-urls={URL}")
        replaced = raftkv(*member, "replace", added.out.split()[1].decode(), "--name", "n2", "--learner")

    for done in (added, replaced):
        assert (done.code, b"give n2 the --zone" in done.err) == (0, bool(zones))
