"""Single faults in virtual time, as clients of the affected member see them.

`tests.sim.minority` describes this tier of the simulator (`tests.sim`).
"""

import asyncio
from contextlib import closing
from types import SimpleNamespace

import pytest

from raftkv.errors import PeerError
from raftkv.node.health.waits import UNANSWERED
from raftkv.node.membership.transfer import hand_over
from raftkv.node.requests.requests import HELD_READS_MAX
from raftkv.pb import paths, rpc_pb2, store_pb2
from raftkv.server.gateway.probes import Probes
from raftkv.state.auth import ANONYMOUS
from tests.sim.infrastructure.cluster import Layout
from tests.sim.minority.clients import Clients, dial_as_go_client
from tests.sim.minority.run import Run

pytestmark = pytest.mark.long


def play(script, members=3):
    class Script(Run):
        layouts = (Layout(members, members),)

        async def _script(self):
            cluster = self._cluster
            await self._start_with_default_timeouts()
            leader = cluster.leader()
            follower = next(host for host in cluster.hosts if host is not leader)
            clients = self._clients = Clients(cluster, [leader], 0)
            await clients.spawn(script(cluster.network, clients, leader, follower))

    Script(0).run()


@pytest.mark.rotated
@pytest.mark.parametrize(("members", "round_trip_s"), [(3, 0.2), (5, 0.07)])
def test_a_distant_leader_that_an_operator_has_chosen_stays_until_its_link_gets_worse(members, round_trip_s):
    async def script(network, clients, leader, far):
        async def leads_after_writes():
            for _ in range(15):
                await clients.ask(leader, paths.PUT, key=b"k")
                await asyncio.sleep(0.2)
            return leader.node.raft.leader == far.node.raft.node_id

        network.hardware[far.address].round_trip_s = round_trip_s
        await asyncio.sleep(5)
        await clients.ask(leader, paths.MOVE_LEADER, targetID=far.node.raft.node_id)
        assert await leads_after_writes()
        network.hardware[far.address].round_trip_s = 0.6
        assert not await leads_after_writes()

    play(script, members)


def test_a_quiet_watch_that_is_sent_away_can_resume_after_a_compaction():
    async def script(network, clients, leader, follower):
        with closing(await dial_as_go_client(follower, paths.WATCH)) as stream:
            stream.send(rpc_pb2.WatchRequest(create_request={"key": b"quiet"}).SerializeToString())
            await stream.receive()
            for _ in range(3):
                revision = (await clients.ask(leader, paths.PUT, key=b"k")).header.revision
            await clients.ask(follower, paths.COMPACT, revision=revision)
            network.cut.add(follower.address)
            began = network.time()

            assert rpc_pb2.WatchResponse.FromString(await stream.receive()).header.revision == revision
            with pytest.raises(PeerError, match="use another member"):
                await stream.receive()
            assert 4 < network.time() - began < 5

    play(script)


def test_the_first_watch_at_a_restarted_member_begins_after_the_writes_that_it_has_missed():
    async def script(network, clients, leader, follower):
        await follower.stop()
        for _ in range(3):
            revision = (await clients.ask(leader, paths.PUT, key=b"k")).header.revision
        network.hardware[follower.address].round_trip_s = 0.05
        follower.start()
        while (follower.address, 2379) not in network.ports:  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(0.001)

        with closing(await dial_as_go_client(follower, paths.WATCH)) as stream:
            stream.send(rpc_pb2.WatchRequest(create_request={"key": b"k"}).SerializeToString())
            assert rpc_pb2.WatchResponse.FromString(await stream.receive()).header.revision == revision

    play(script)


def test_a_member_that_is_cut_off_holds_a_bounded_number_of_requests():
    a_put = store_pb2.BatchRequest(commands=[{"put": {"key": b"k"}}]).SerializeToString()

    async def script(network, _clients, _leader, follower):
        node, refused, admitted = follower.node, [], 0
        network.cut.add(follower.address)
        await asyncio.sleep(1)
        for _ in range(20):
            for _ in range(1000):
                node.read_then(lambda _: None, refused.append, timeout_s=60)
                if node.admission.admit("flood"):
                    admitted += 1
                    node.submit_then(a_put, 1, lambda _: None, caller=ANONYMOUS, timeout_s=60, connection="flood")
            await asyncio.sleep(0.1)

        assert not node.serving.refusal
        assert len(refused) == 20_000 - HELD_READS_MAX
        assert admitted < 10_000

    play(script)


def test_all_members_serve_directly_after_an_election_on_stalled_disks():
    async def script(network, clients, leader, follower):
        for hardware in network.hardware.values():
            hardware.log_hangs_until = network.time() + 2
        leader.crash(is_silent=True)
        serving, reasons = follower.node.serving, set()
        serving.subscribe(lambda: reasons.add(serving.reason))

        await clients.ask(follower, paths.PUT, key=b"k")

        assert serving.is_serving
        assert UNANSWERED not in reasons

    play(script)


@pytest.mark.parametrize(("hangs", "status"), [(False, 200), (True, 503)])
def test_a_member_in_a_long_entry_is_alive_while_it_makes_steps(hangs, status):
    puts = [{"request_put": {"key": b"%d" % one, "prev_kv": True}} for one in range(100)]

    async def script(network, clients, leader, follower):
        hardware = network.hardware[follower.address]
        hardware.job_s = 0.1
        await clients.ask(leader, paths.TXN, success=puts)
        await asyncio.sleep(0.5)
        hardware.state_hangs_until = network.time() + 10 * hangs
        await asyncio.sleep(0.2)

        for _ in range(6):
            assert (await Probes(SimpleNamespace(node=follower.node)).paths()["/livez"]("")).status == status
            await asyncio.sleep(0.1 if hangs else 1.2)

    play(script)


def test_a_long_defragmentation_delays_requests_and_leaves_the_member_healthy():
    async def script(network, clients, leader, follower):
        node = follower.node
        node.load.set_defragmenting(True)
        network.hardware[follower.address].state_hangs_until = network.time() + 8
        network.call_later(8, node.load.set_defragmenting, False)
        await clients.ask(leader, paths.PUT, key=b"k")
        reading = clients.spawn(node.read(lambda _: None, timeout_s=20))

        await asyncio.sleep(7)
        assert not reading.done()
        assert (await Probes(SimpleNamespace(node=node)).paths()["/livez"]("")).status == 200
        await reading
        await asyncio.sleep(0.3)

        assert not node.health.severity

    play(script)


def test_a_leader_does_not_hand_over_to_a_member_that_has_begun_to_defragment():
    async def script(network, clients, leader, follower):
        followers = leader.node.raft.status().followers
        follower.node.load.set_defragmenting(True)
        await asyncio.sleep(0.3)
        slow = {node for node, one in leader.node.raft.status().followers.items() if one.severity}
        assert slow == {follower.node.raft.node_id}

        await hand_over(leader.node, timeout_s=2)

        assert leader.node.raft.leader in followers.keys() - slow

    play(script)


def test_a_member_without_a_processor_notices_that_it_is_cut_off():
    class Starved(Run):
        layouts = (Layout(3, 3),)

        def _plan(self, _rng, sick, _leader):
            return [(0.0, "slow_processor", sick[0]), (1.0, "cut_link", sick[0])]

    assert Starved(6).run().acknowledged > 10
