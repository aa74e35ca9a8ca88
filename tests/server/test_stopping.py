"""Stopping nodes: signals, a cluster without a leader, a node without a quorum, and a disk that fails.

A drill (`raftkv drill`) injects faults into a running cluster.
"""

from __future__ import annotations

import resource
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from raftkv.errors import STOPPED
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.pb.drill_pb2 import BreakRequest, Fault
from raftkv.system.process import family_of
from tests.needs import needs
from tests.server.grpc_api import Api, Failed
from tests.server.process import LOG_LINE, WAIT_S, ServerProcess, Servers
from tests.server.streaming import Stream
from tests.support import free_port, wait_for

pytestmark = pytest.mark.long

STOPS_WITHIN_S = 15.0
"""A stop takes two seconds at most, and longer on a busy host. Service managers wait longer than this."""


def assert_ends_cleanly(serving: ServerProcess, number: signal.Signals) -> None:
    began = time.monotonic()
    assert serving.stop(number) == 0
    assert time.monotonic() - began < STOPS_WITHIN_S
    assert not serving.strange_lines, serving.lines
    assert serving.lines[-1].endswith(" stopped")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_signal_stops_a_node_cleanly(servers: Servers, number: signal.Signals) -> None:
    assert_ends_cleanly(servers.start().ready(), number)


@needs("unshare")
def test_sigterm_ends_a_containers_first_process_while_it_waits_for_other_members(tmp_path: Path) -> None:
    container = ["unshare", "--map-root-user", "--pid", "--fork", "--kill-child"]
    if subprocess.run([*container, "true"], check=False).returncode:
        pytest.skip("this user cannot create namespaces")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(WAIT_S)
        own, other = (f"http://127.0.0.1:{port}" for port in (free_port(), silent.getsockname()[1]))
        flags = [f"--listen-peer-urls={own}", f"--listen-client-urls=http://127.0.0.1:{free_port()}", "--name=a"]
        flags += [f"--data-dir={tmp_path}", f"--initial-cluster=a={own},b={other}", "--initial-cluster-state=existing"]
        with subprocess.Popen([*container, sys.executable, "-m", "raftkv", "serve", *flags]) as process:
            silent.accept()[0].close()

            family_of(process.pid)[1].send(signal.SIGTERM)

            assert process.wait(WAIT_S) == 128 + signal.SIGTERM


def test_a_hung_disk_does_not_block_the_stop_of_a_node(servers: Servers) -> None:
    """Writes that wait for the disk were never acknowledged, so stopping loses nothing."""
    serving = servers.start("--enable-drills").ready()
    api = Api(serving.endpoint)
    assert not isinstance(api.put(b"k", b"saved"), Failed)
    stalled = BreakRequest(fault=Fault.DISK_STALL, duration_ms=60_000)
    assert not isinstance(api.call("raftkv.drill.Drill", "Break", stalled), Failed)
    assert isinstance(api.kv(rpc_pb2.PutRequest(key=b"k", value=b"unsaved"), timeout_s=0.5), Failed)
    api.close()

    assert serving.stop(signal.SIGTERM) == 0

    assert any("the disk of the log has not responded" in line for line in serving.lines)


def test_a_bus_error_is_named_on_stderr(servers: Servers) -> None:
    """The kernel sends SIGBUS for a page of the mapped database that the disk cannot read."""
    serving = servers.start().ready()

    assert serving.stop(signal.SIGBUS) == -signal.SIGBUS

    assert "Fatal Python error: Bus error" in serving.lines


def test_a_second_signal_does_not_interrupt_a_stop(servers: Servers) -> None:
    serving = servers.start().ready()

    serving.process.send_signal(signal.SIGTERM)

    assert_ends_cleanly(serving, signal.SIGINT)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_node_without_a_quorum_stops_cleanly(servers: Servers, number: signal.Signals) -> None:
    assert_ends_cleanly(servers.alone_of_three().ready(), number)


def test_requests_waiting_at_a_stopping_node_get_their_outcome(servers: Servers) -> None:
    serving = servers.alone_of_three("--election-timeout", "10000").ready()  # It has not given up on the others yet.
    api = Api(serving.endpoint)
    put = api.begin("etcdserverpb.KV", "Put", rpc_pb2.PutRequest(key=b"k", value=b"v"), timeout_s=30.0)
    get = api.begin("etcdserverpb.KV", "Range", rpc_pb2.RangeRequest(key=b"k"), timeout_s=30.0)
    # The answer to a later local read shows that the node has received them: calls of one channel arrive in order.
    assert not isinstance(api.kv(rpc_pb2.RangeRequest(key=b"k", serializable=True)), Failed)
    assert_ends_cleanly(serving, signal.SIGTERM)

    answers = [put(), get()]
    api.close()
    for answer in answers:
        assert answer.code == "UNAVAILABLE"
        assert (answer.text, answer.outcome) == ("etcdserver: server stopped", "not-applied"), answers


def test_a_stopping_node_serves_a_write_that_is_still_on_its_way(servers: Servers) -> None:
    serving = servers.start().ready()
    host, _, port = serving.endpoint.rpartition(":")
    body = b'{"key": "aw=="}'
    with socket.create_connection((host, int(port)), timeout=WAIT_S) as caller, caller.makefile("rb") as answers:
        caller.sendall(
            b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n" % len(body)
        )
        assert b" 100 " in answers.readline()

        serving.process.send_signal(signal.SIGTERM)
        time.sleep(0.3)  # An idle node must not stop before its connections have drained.
        caller.sendall(body)

        assert b"HTTP/1.1 200 OK" in answers.read()
    assert serving.process.wait(STOPS_WITHIN_S) == 0


def test_an_idle_batch_stream_ends_when_the_node_stops(servers: Servers) -> None:
    """Otherwise it would never end, and block the stop."""
    serving = servers.start().ready()
    api = Api(serving.endpoint)
    stream = Stream(api, paths.BATCHES, store_pb2.NumberedResponse)
    assert stream.next() == store_pb2.NumberedResponse()

    assert_ends_cleanly(serving, signal.SIGTERM)

    ended = stream.next()
    assert ended.code == "UNAVAILABLE"
    assert ended.text == STOPPED
    stream.close()
    api.close()


def test_a_leader_whose_followers_are_dead_stops_cleanly(tmp_path: Path) -> None:
    """It tries to transfer leadership, but there is no target."""
    with LocalCluster.temporary(nodes=3, proxy=False, parent=tmp_path) as cluster:
        leader = cluster.up()
        cluster.kill(*(name for name in cluster.names if name != leader))
        began = time.monotonic()

        cluster.stop(leader)

        assert time.monotonic() - began < STOPS_WITHIN_S
        lines = cluster.log_path(leader).read_text().splitlines()
        assert [line for line in lines if not LOG_LINE.match(line)] == []
        assert lines[-1].endswith(" stopped")


# Without a quorum


def test_a_node_without_a_quorum_logs_the_missing_members(servers: Servers) -> None:
    line = servers.alone_of_three().ready().wait_for("waiting for a leader")

    assert "WARNING" in line
    assert "n2 (127.0.0.1:" in line
    assert "n3 (127.0.0.1:" in line


def test_a_node_without_a_quorum_serves_no_linearizable_read_and_no_write(servers: Servers) -> None:
    serving = servers.alone_of_three("--election-timeout", "10000").ready()  # It has not given up on the others yet.
    api = Api(serving.endpoint)

    put = held(lambda: api.put(b"k", b"v", timeout_s=0.5))
    get = held(lambda: api.get(b"k", timeout_s=0.5))

    assert put == Failed("UNAVAILABLE", "etcdserver: request timed out")
    assert put.outcome == "not-applied"
    assert get == Failed("DEADLINE_EXCEEDED", "etcdserver: request timed out")
    local = api.kv(rpc_pb2.RangeRequest(key=b"k", serializable=True))
    assert (list(local.kvs), local.header.revision) == ([], 1)
    status = api.call("etcdserverpb.Maintenance", "Status", rpc_pb2.StatusRequest())
    assert (status.leader, list(status.errors)) == (0, ["etcdserver: no leader"])
    members = api.call("etcdserverpb.Cluster", "MemberList", rpc_pb2.MemberListRequest()).members
    assert {member.name for member in members} == {"n1", "n2", "n3"}
    api.close()


def held(ask: Callable[[], Any]) -> Any:
    """The node's answer to a request that waited as long as allowed. This is just before gRPC's own timeout, which can
    be first on a busy host.
    """
    while True:
        began = time.monotonic()
        answer = ask()
        assert time.monotonic() - began > 0.4, "not held"
        if answer.text.startswith("etcdserver: "):
            return answer
        assert answer.code == "DEADLINE_EXCEEDED", answer


@pytest.mark.long
def test_a_request_that_requires_a_leader_fails_after_some_seconds_without_one(servers: Servers) -> None:
    api = Api(servers.alone_of_three().ready().endpoint)

    for request in (rpc_pb2.PutRequest(key=b"k"), rpc_pb2.RangeRequest(key=b"k", serializable=True)):
        refused = api.kv(request, metadata=(("hasleader", "true"),), timeout_s=WAIT_S)
        assert refused == Failed("UNAVAILABLE", "etcdserver: no leader")
        assert refused.outcome == "not-applied"

    api.close()


# A disk that fails


def test_a_write_error_of_the_log_stops_the_node_with_one_line(servers: Servers) -> None:
    """A limit on file sizes replaces the failing disk: every write to the log is refused from now on.

    This includes writes by the clock: a commit of the state, or a clock entry. If one of them is due before the put,
    the put is never proposed, and its answer says so.
    """
    serving = servers.start().ready()
    api = Api(serving.endpoint)
    api.call("etcdserverpb.Maintenance", "HashKV", rpc_pb2.HashKVRequest())  # Commits the entries of the start.
    acknowledged = [b"k%d" % number for number in range(20) if not isinstance(api.put(b"k%d" % number, b"v"), Failed)]
    assert len(acknowledged) == 20
    resource.prlimit(serving.process.pid, resource.RLIMIT_FSIZE, (1024, resource.RLIM_INFINITY))

    refused = api.put(b"late", b"v")

    assert isinstance(refused, Failed)
    assert (refused.code, refused.outcome) in (("UNAVAILABLE", "unknown"), ("UNAVAILABLE", "not-applied"))
    line = serving.refusal()
    if not line.startswith("cannot commit: "):
        assert str(serving.data_dir / "wal") in line
        assert "File too large" in line
    api.close()
    api = Api(servers.start(data_dir=serving.data_dir).ready().endpoint)
    found = {kv.key for kv in api.kv(rpc_pb2.RangeRequest(key=b"k", range_end=b"l")).kvs}
    assert found == set(acknowledged)
    api.close()


def test_a_write_error_of_the_state_stops_the_node_with_one_line(servers: Servers) -> None:
    """The log is preallocated, so only the file of the state must grow."""
    serving = servers.start().ready()
    api = Api(serving.endpoint)
    limit = 32 << 20  # More than a segment of the log, and less than what follows.
    resource.prlimit(serving.process.pid, resource.RLIMIT_FSIZE, (limit, resource.RLIM_INFINITY))
    acknowledged = []

    def write() -> bool:
        key = b"k%05d" % len(acknowledged)
        if isinstance(api.put(key, b"v" * 1_000_000, timeout_s=5.0), Failed):
            return True
        acknowledged.append(key)
        return False

    wait_for(write, timeout_s=60.0)

    line = serving.refusal()
    assert line.startswith("cannot commit: "), line
    api.close()
    api = Api(servers.start(data_dir=serving.data_dir).ready().endpoint)
    found = {kv.key for kv in api.kv(rpc_pb2.RangeRequest(key=b"k", range_end=b"l", keys_only=True)).kvs}
    assert set(acknowledged) <= found
    assert len(acknowledged) > 20
    api.close()
