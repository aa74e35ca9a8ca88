"""The moves of leadership to a better member: whole nodes in virtual time, beside a client whose writes must not fail.

A drill (`raftkv drill`) injects faults into a running cluster. `tests.sim.minority` describes this tier of the
simulator (`tests.sim`). docs/glossary.md explains *tie-breaker* and *spare*.
"""

import asyncio
import itertools
import math
from dataclasses import replace

import pytest

from raftkv.diagnosis import drill_result
from raftkv.node.membership.transfer import hand_over
from raftkv.pb import paths
from tests.sim.hiccups.run import BackoffNetwork
from tests.sim.infrastructure.cluster import Layout
from tests.sim.minority.clients import Clients
from tests.sim.minority.hardware import ShapedSocket
from tests.sim.minority.run import BALLAST, Run

pytestmark = [pytest.mark.long, pytest.mark.rotated]

SETTLED_S = 17


class BreakableNetwork(BackoffNetwork):
    broken = ()

    def is_cut(self, one, other):
        return {one, other} in self.broken or super().is_cut(one, other)


class Scene:
    def __init__(self, cluster, clients, trace):
        self.cluster, self.network, self.clients, self._trace = cluster, cluster.network, clients, trace
        self.hosts = {host.name: host for host in cluster.hosts}

    @property
    def reasons(self):
        return [reason for line in self._trace if (reason := line.partition("transferring leadership: ")[2])]

    async def move_to(self, name, *, temporary=True):
        target = self.hosts[name].node.raft.node_id
        await self.clients.ask(self.cluster.leader(), paths.MOVE_LEADER, targetID=target, temporary=temporary)

    async def step_down(self):
        """Let the leader step down, and return the next one."""
        leader = self.cluster.leader()
        await leader.program.run(self.network.create_task, hand_over(leader.node, timeout_s=2))
        return self.cluster.leader().name

    async def leaders(self, seconds, at="n1"):
        """Write for this time, and return the leader of each term."""
        found, end, node = {}, self.network.time() + seconds, self.hosts[at].node
        while self.network.time() < end:
            if node.raft.leader:
                found[node.raft.term] = node.name_of(node.raft.leader)
            await self.clients.ask(self.hosts[at], paths.PUT, key=b"k")
            await asyncio.sleep(0.3)
        return list(found.values())


def play(script, layout=None, *, priorities=(), distances_ms=()):
    """Run a script, at whose start n1 leads. A link is as long as the greater distance of its two members."""
    trace = []

    class Script(Run):
        network_type = BreakableNetwork
        layouts = (layout or Layout(3, 3),)

        async def _script(self):
            cluster = self._cluster
            for host, priority in zip(cluster.hosts, priorities, strict=False):
                host.config = replace(host.config, leader_priority=priority)
            for host, distance_ms in zip(cluster.hosts, distances_ms, strict=False):
                cluster.network.hardware[host.address].round_trip_s = distance_ms / 1000
            await self._start_with_default_timeouts()
            clients = self._clients = Clients(cluster, cluster.hosts, 0)
            scene = Scene(cluster, clients, trace)
            await clients.spawn(scene.move_to("n1"))
            await clients.spawn(script(scene))

    Script(0, trace=trace).run()


def test_leadership_leaves_a_distant_member():
    async def script(scene):
        assert await scene.leaders(30) in (["n1", "n2"], ["n1", "n3"])
        assert scene.reasons[0].endswith("and n1 in 30.0 ms")

    play(script, distances_ms=(30, 2, 2))


@pytest.mark.parametrize("distances_ms", [(4, 0, 0), (40, 20, 20)], ids=str)
def test_similar_distances_cause_no_transfer(distances_ms):
    async def script(scene):
        assert await scene.leaders(SETTLED_S) == ["n1"]

    play(script, distances_ms=distances_ms)


def test_members_behind_proxies_do_not_seem_nearer(monkeypatch):
    async def script(scene):
        assert await scene.leaders(SETTLED_S) == ["n1"]

    def info(socket, real=ShapedSocket.info):
        return (
            real(socket)
            if socket.other.get_extra_info("peername")[0] == "n1"
            else replace(real(socket), round_trip_s=0)
        )

    monkeypatch.setattr(ShapedSocket, "info", info)
    play(script, distances_ms=(30, 30, 30))


def test_a_leader_on_a_saturated_host_does_not_seem_distant():
    async def script(scene):
        leading, program = scene.clients.spawn(scene.leaders(SETTLED_S)), scene.hosts["n1"].program
        while not leading.done():
            program.is_paused = True
            await asyncio.sleep(0.04)
            scene.network.resume(program)
            await asyncio.sleep(0.04)
        assert await leading == ["n1"]

    play(script)


@pytest.mark.parametrize("layout", [Layout(3, 3), Layout(2, 2, has_tie_breaker=True)], ids=["three", "pair"])
def test_the_preferred_voter_leads_again_after_a_crash(layout):
    async def script(scene):
        assert await scene.leaders(SETTLED_S) == ["n1", "n2"]
        scene.hosts["n2"].crash()
        await asyncio.sleep(2)
        scene.hosts["n2"].start()
        assert (await scene.leaders(25))[-1] == "n2"
        assert scene.reasons[0] == "n2 has leader priority 2, and n1 has 1"

    play(script, layout, priorities=(1, 2))


def test_followers_do_not_object_to_the_distance_of_a_preferred_leader():
    async def script(scene):
        assert await scene.leaders(25) == ["n1", "n2"]

    play(script, priorities=(0, 1), distances_ms=(0, 100))


def test_a_priority_gives_no_spare_a_vote():
    async def script(scene):
        assert await scene.leaders(SETTLED_S) == ["n1"]
        assert not scene.reasons

    play(script, Layout(4, 3, voters=3), priorities=(0, 0, 0, 9))


@pytest.mark.parametrize(("members", "distances_ms", "heirs"), [(3, (2, 2, 30), "n3"), (5, (2, 2, 2, 2, 30), "n3 n4")])
def test_a_voter_that_has_lost_only_the_leader_serves_again(members, distances_ms, heirs):
    async def script(scene):
        await asyncio.sleep(11)
        scene.network.broken = [{"n1", "n2"}]
        _, heir = await scene.leaders(8)
        assert heir in heirs.split()
        assert await scene.leaders(8, at="n2") == [heir]
        assert scene.reasons == [f"{heir} reaches n2, and n1 does not"]

    play(script, Layout(members, members), distances_ms=distances_ms)


def test_cuts_of_two_seconds_move_nothing():
    async def script(scene):
        await asyncio.sleep(12)
        for _ in range(4):
            scene.network.broken = [{"n1", "n2"}]
            await asyncio.sleep(2)
            scene.network.broken = []
            await asyncio.sleep(5.25)
        assert not scene.reasons

    play(script)


def test_a_member_that_only_the_distant_zone_reaches_moves_nothing():
    async def script(scene):
        scene.network.broken = [{"n2", other} for other in ("n1", "n3", "n4")]
        assert await scene.leaders(SETTLED_S) == ["n1"]

    play(script, Layout(5, 5), distances_ms=(2, 2, 2, 2, 30))


@pytest.mark.parametrize("chosen", ["n1", "n3"])
def test_the_choice_of_an_operator_holds_until_the_next_election(chosen):
    async def script(scene):
        await scene.move_to(chosen, temporary=False)
        other = scene.hosts["n3" if chosen == "n1" else "n1"]
        await other.stop()
        other.start()
        assert await scene.leaders(SETTLED_S, at=chosen) == [chosen]
        await scene.move_to(other.name)
        assert await scene.leaders(6, at=other.name) == [other.name, "n2"]

    play(script, priorities=(0, 1), distances_ms=(2, 2, 30))


@pytest.mark.parametrize(("distances_ms", "near"), [((2, 2, 30), "n2"), ((2, 30, 2), "n3")])
def test_a_leader_that_steps_down_passes_over_the_distant_member(distances_ms, near):
    async def script(scene):
        await asyncio.sleep(13)
        assert await scene.step_down() == near

    play(script, distances_ms=distances_ms)


@pytest.mark.parametrize("is_removed", [False, True], ids=["move-leader", "member remove"])
@pytest.mark.parametrize(("priorities", "best", "other"), [((1, 1, 0), "n2", "n3"), ((1, 0, 1), "n3", "n2")])
def test_a_command_that_names_no_successor_reaches_the_best_one_in_one_election(is_removed, priorities, best, other):
    async def script(scene):
        await asyncio.sleep(13)
        ids = {name: host.node.raft.node_id for name, host in scene.hosts.items()}
        raft = scene.hosts[best].node.raft
        term = raft.term
        if is_removed:
            await scene.clients.ask(scene.hosts[best], paths.MEMBER_REMOVE, ID=ids["n1"])
        else:
            await scene.clients.ask(scene.hosts["n1"], paths.MOVE_LEADER, targetID=ids[other], anySuccessor=True)
        assert (raft.leader, raft.term) == (ids[best], term + 1)

    play(script, priorities=priorities)


def test_a_leader_whose_only_follower_is_distant_can_be_removed():
    async def script(scene):
        await asyncio.sleep(13)
        await scene.clients.ask(scene.hosts["n2"], paths.MEMBER_REMOVE, ID=scene.hosts["n1"].node.raft.node_id)
        assert await scene.leaders(1, at="n2") == ["n2"]

    play(script, Layout(2, 2), priorities=(1,), distances_ms=(2, 30))


def test_leadership_does_not_go_to_a_member_that_is_stopping():
    async def script(scene):
        await asyncio.sleep(13)
        await scene.move_to("n2")
        await asyncio.sleep(2)
        stopping = scene.hosts["n1"].program
        stopping.run(scene.network.create_task, stopping.server.stop())
        await asyncio.sleep(0.01)
        assert await scene.leaders(5, at="n2") == ["n2"]
        assert not scene.reasons

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("raftkv.server.server.step_down", lambda *_, **__: asyncio.sleep(6))
        play(script, priorities=(1,))


@pytest.mark.parametrize(("leaving", "staying"), [("n2", "n3"), ("n3", "n2")])
def test_a_leader_that_steps_down_passes_over_a_member_that_is_stopping(leaving, staying):
    async def script(scene):
        await asyncio.sleep(13)
        scene.hosts[leaving].node.serving.is_leaving = True
        await asyncio.sleep(1.5)
        assert await scene.step_down() == staying

    play(script)


def test_a_leader_that_steps_down_passes_over_a_preferred_member_that_has_just_hung():
    async def script(scene):
        await asyncio.sleep(13)
        await scene.leaders(0.1)
        scene.hosts["n2"].program.is_paused = True
        await scene.clients.ask(scene.hosts["n1"], paths.PUT, key=b"k")
        assert await scene.step_down() == "n3"
        scene.network.resume(scene.hosts["n2"].program)

    play(script, priorities=(1, 1))


def test_a_drill_does_not_use_up_the_transfers_to_the_preferred_member(monkeypatch):
    async def complete_drill(scene, at):
        result = drill_result.DrillResult(at=at, passed=True)
        await scene.clients.ask(scene.hosts["n1"], paths.PUT, key=drill_result.KEY, value=result.to_bytes())

    async def script(scene):
        await complete_drill(scene, at=1)
        assert await scene.leaders(SETTLED_S) == ["n1", "n2"]
        for at in (2, 3, 4):
            await scene.move_to("n3")
            assert await scene.leaders(SETTLED_S, at="n3") == ["n3"]
            await complete_drill(scene, at=at)
            assert await scene.leaders(SETTLED_S) == ["n3", "n2"]

    monkeypatch.setattr("raftkv.node.membership.placement.WAITS_S", (10, math.inf))
    play(script, priorities=(0, 1))


def test_a_transfer_waits_for_the_end_of_a_snapshot():
    async def script(scene):
        behind = scene.hosts["n3"]
        behind.crash()
        await scene.clients.ask(scene.hosts["n1"], paths.PUT, key=b"ballast", value=BALLAST)
        await asyncio.sleep(2)
        scene.network.hardware["n3"].incoming.bytes_per_s = len(BALLAST) / 20
        behind.start()
        assert await scene.leaders(SETTLED_S) == ["n1"]
        assert await scene.leaders(SETTLED_S) == ["n1", "n2"]

    play(script, priorities=(0, 1))


@pytest.mark.before_release
@pytest.mark.parametrize("fault", ["disk", "link"])
def test_a_preferred_member_that_is_too_slow_to_lead_is_tried_less_and_less_often(fault):
    """It is slow only while it leads, so nothing warns the others. Tier eight plays whole hours."""

    async def script(scene):
        hardware, times_s = scene.network.hardware["n2"], {}
        while len(times_s) < 6:
            leads = scene.cluster.leader() is scene.hosts["n2"]
            if leads:
                times_s.setdefault(scene.hosts["n2"].node.raft.term, scene.network.time())
            hardware.sync_s = 1.0 if leads and fault == "disk" else 0.002
            hardware.outgoing.bytes_per_s = 30e3 if leads and fault == "link" else math.inf
            await scene.clients.ask(scene.hosts["n1"], paths.PUT, key=b"k", value=bytes(20_000 * leads))
            await asyncio.sleep(0 if leads else 1)
        pauses_s = [later - earlier for earlier, later in itertools.pairwise(times_s.values())]
        assert pauses_s[-1] > pauses_s[0] + 20

    play(script, priorities=(0, 1))
