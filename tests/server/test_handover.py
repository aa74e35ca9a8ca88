"""A stopping member moves many clients gradually, and few at once.

docs/glossary.md explains *tie-breaker*. A `Group` (made by `cluster`) has Raft cores without I/O, whose messages and
ticks the test controls.
"""

from __future__ import annotations

import asyncio
import re
import socket
import threading
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

import raftkv
from raftkv.embedded import process, supervisor
from raftkv.lab.cluster import LocalCluster
from raftkv.net.http2 import frames
from raftkv.net.listeners.listener import CUT_OFF_S
from raftkv.node.health.flight_record import FlightRecord
from raftkv.node.health.health import Severity, Watchdogs
from raftkv.node.health.watchdogs import HealthMonitor
from raftkv.node.load import Load
from raftkv.server import handover, server
from raftkv.server.handover import FEW_CONNECTIONS, HANDOVER_MAX_S, hand_over_clients
from tests.raft.cluster import cluster as raft_group
from tests.server.grpc_api import Api, Failed
from tests.server.leasing import granted, keeping_alive
from tests.server.watching import watching
from tests.support import PROGRAM_S, wait_for

CLUSTER_FILES = Path(__file__).parents[2] / "cluster"
DOCKER_DEFAULT_S = 10


@pytest.fixture
async def now(monkeypatch):
    """A clock that only the handover's sleeps advance."""
    times = [0.0]

    async def sleep(seconds):
        times[0] += seconds

    monkeypatch.setattr(asyncio.get_running_loop(), "time", lambda: times[0])
    monkeypatch.setattr(handover.asyncio, "sleep", sleep)
    return lambda: times[0]


async def times_of_handover(now, count, *, useful_s=PROGRAM_S, reopened=None):
    goaways, ends = [], []

    def note(times):
        times.append(now())

    async def reopen():
        if reopened is not None:
            note(reopened)

    await hand_over_clients(
        [partial(note, goaways)] * count,
        lambda: [partial(note, ends)] * 2 * count,
        reopen=reopen,
        is_useful=lambda: now() < useful_s,
        within_s=HANDOVER_MAX_S,
    )
    return goaways, ends


@pytest.mark.parametrize(("count", "duration_s"), [(100, 0.7), (500, 3.5), (10_000, HANDOVER_MAX_S)])
async def test_a_handover_spreads_all_goaways_and_then_the_ends_of_all_streams(now, count, duration_s):
    goaways, ends = await times_of_handover(now, count)

    assert (len(goaways), len(ends)) == (count, 2 * count)
    assert goaways[count // 2] == pytest.approx(goaways[-1] / 2, rel=0.1)
    assert ends[0] - goaways[-1] >= duration_s / 10
    assert ends[-1] - ends[0] >= duration_s / 5
    assert now() == pytest.approx(duration_s, abs=0.07)


async def test_a_handover_ends_when_it_is_no_longer_useful(now):
    goaways, ends = await times_of_handover(now, 1000, useful_s=1.0)

    assert 0 < len(goaways) < 500
    assert not ends
    assert now() < 1.1


@pytest.mark.parametrize("is_useful", [True, False])
async def test_the_ports_open_again_after_the_last_goaway_unless_the_handover_ends_early(now, is_useful):
    reopened = []

    goaways, _ = await times_of_handover(now, 1000, useful_s=PROGRAM_S if is_useful else 1.0, reopened=reopened)

    assert reopened == ([goaways[-1]] if is_useful else [])


def test_the_longest_stop_fits_the_time_limits_of_service_managers():
    def seconds(file, before):
        return int(re.search(before + r"(\d+)", (CLUSTER_FILES / file).read_text())[1])

    stop_s = server.STOP_WITH_HANDOVER_S + server.ANSWER_S + CUT_OFF_S
    with_hung_disk_s = stop_s + 2 * server.DISK_WAIT_S
    pod = partial(seconds, "kubernetes/raftkv.yaml")

    assert stop_s + 1 < DOCKER_DEFAULT_S
    assert with_hung_disk_s < seconds("container/compose.yaml", "stop_grace_period: ")
    assert with_hung_disk_s < seconds("../raftkv/install/systemd/raftkv.service", "TimeoutStopSec=")
    assert with_hung_disk_s < pod("terminationGracePeriodSeconds: ") - pod('sleep, "')
    assert with_hung_disk_s < supervisor.END_S
    assert process.HAND_OVER_S + process.RELEASE_S + with_hung_disk_s < 30


# Real members


@pytest.fixture(scope="module")
def members(tmp_path_factory):
    with LocalCluster.temporary(nodes=3, proxy=False, parent=tmp_path_factory.mktemp("handover")) as cluster:
        cluster.up()
        yield cluster


@pytest.fixture
def cluster(members):
    yield members
    members.start()


def idle_connections(stack, endpoint, count):
    """Open HTTP/2 connections that answer no GOAWAY."""
    host, _, port = endpoint.rpartition(":")
    opened = [stack.enter_context(socket.create_connection((host, int(port)), PROGRAM_S)) for _ in range(count)]
    for connection in opened:
        connection.sendall(frames.PREFACE + frames.settings({}))
    for connection in opened:
        assert connection.recv(1)
    return opened


def goaway_count(connection):
    """Read until the server closes the connection."""
    data = b"".join(iter(partial(connection.recv, 4096), b""))
    return data.count(frames.goaway(2**31 - 1, 0))


def handovers(cluster, name):
    return cluster.log_path(name).read_text().count("connections over to other members")


@pytest.mark.long
def test_a_leader_with_many_clients_serves_its_streams_while_it_hands_them_over(cluster):
    name = cluster.wait_for_leader()
    api, before = Api(cluster.endpoint(name)), handovers(cluster, name)
    lease_id = granted(api, 3600)
    stopping = threading.Thread(target=cluster.stop, args=(name,))
    with ExitStack() as stack:
        watch, renewals = stack.enter_context(watching(api)), stack.enter_context(keeping_alive(api))
        watch.created(b"k")
        kv = stack.enter_context(raftkv.connect(list(cluster.endpoints.values()), timeout=PROGRAM_S))
        kv.put("other", "")
        idle = idle_connections(stack, cluster.endpoint(name), 700)

        stopping.start()
        wait_for(lambda: handovers(cluster, name) > before)

        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(idle[0].getpeername())
        kv.put("k", "v")
        renewals.renew(lease_id)
        assert len(watch.events(1)) == 1
        assert renewals.next().TTL == 3600
        while stopping.is_alive():
            kv.put("other", "")
            stopping.join(0.05)
        assert renewals.next() == Failed("UNAVAILABLE", "etcdserver: server stopped")
        assert {goaway_count(connection) for connection in idle} == {1}
    api.close()
    assert cluster.log_tail(name)[-1].endswith(" stopped")


@pytest.mark.long
@pytest.mark.parametrize("why", ["few clients", "no quorum without it"])
def test_a_member_stops_without_a_handover(cluster, why):
    name, other, _ = cluster.names
    before = handovers(cluster, name)
    if why == "no quorum without it":
        cluster.stop(other)
    with ExitStack() as stack:
        idle_connections(stack, cluster.endpoint(name), FEW_CONNECTIONS // 2 if why == "few clients" else 200)

        cluster.stop(name)

    assert handovers(cluster, name) == before


@pytest.mark.long
def test_members_that_stop_together_do_not_hand_clients_to_each_other(cluster):
    def lines_with(text):
        return sum(cluster.log_path(name).read_text().count(text) for name in cluster.names)

    begun, ended = lines_with("over to other members"), lines_with("handover ends early")
    with ExitStack() as stack:
        for name in cluster.names:
            idle_connections(stack, cluster.endpoint(name), 300)

        cluster.stop(*cluster.names)

    assert lines_with("handover ends early") - ended == lines_with("over to other members") - begun > 0


@pytest.mark.parametrize(("is_handing_over", "leader"), [(True, 1), (False, 3)])
async def test_a_slow_leader_does_not_choose_a_member_that_hands_its_clients_over(is_handing_over, leader):
    group = raft_group(3).elect(1)
    monitor = HealthMonitor(Watchdogs(), clock=lambda: 0.0, log_write_since=lambda: None)
    load = Load(group[3], monitor, FlightRecord(run=1), tick_s=0.01, has_tie_breaker=lambda: False)
    load.serving.is_handing_over = is_handing_over
    load.check_health(done_index=0, apply_queued_index=0, loop_lag_s=0.0)
    group[2].set_severity(Severity.SLOW)
    group.tick(30)

    group[1].set_severity(Severity.SLOW)

    assert group.tick(100).leader.node_id == leader
