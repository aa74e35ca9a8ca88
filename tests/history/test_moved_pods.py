"""Pods get new addresses while DNS still has the old ones, which pods of another installation might have taken."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import pytest

from raftkv.server.lineage_guard import HOMELESS_S
from raftkv.transport import streams
from tests.history.scripts import by_id, simulate
from tests.sim.tier_three.cluster import Cluster
from tests.sim.tier_two.loop import PROCESS

pytestmark = pytest.mark.long


class Dns:
    """Gives each installation its own names. `stale` has the addresses to which names lead instead of their pods."""

    def __init__(self, network, monkeypatch):
        self.stale = {}
        connect, bind = network.create_connection, network.bound_sockets

        def address_of(name):
            return name + "".join(PROCESS.get().host.partition(".")[1:])

        def create_connection(factory, host, port, **_):
            return connect(factory, self.stale.get(address_of(host), address_of(host)), port)

        def bound_sockets(url, *, flag):
            return bind(f"http://{PROCESS.get().host}:{url.rpartition(':')[2]}", flag=flag)

        network.create_connection = create_connection
        monkeypatch.setattr("raftkv.net.listeners.listener.bound_sockets", bound_sockets)

    async def move(self, host, former_address="nowhere"):
        await host.stop()
        self.stale[host.address] = former_address
        urls = host.config.peer_urls
        host.config = replace(host.config, listen_peer_urls=("http://0.0.0.0:2380",), initial_advertise_peer_urls=urls)


def simulate_pods(script):
    async def with_dns(cluster):
        with pytest.MonkeyPatch.context() as monkeypatch:
            await script(cluster, Dns(cluster.network, monkeypatch))

    simulate(with_dns)


async def staging_of(production, directory):
    staging = Cluster(production.layout, production.network, directory, production.say)
    for host, model in zip(staging.hosts, production.hosts, strict=True):
        host.config, host.address = model.config, f"{model.address}.staging"
        host.start()
    await staging.heal("its start")
    return staging


@pytest.mark.rotated
@pytest.mark.parametrize("moved", range(3))
def test_a_moved_pod_connects_to_all_members_before_its_name_follows(moved):
    async def script(cluster, dns):
        hosts = by_id(cluster)
        cluster.network.without_power.add("nowhere")
        await dns.move(hosts[moved])

        hosts[moved].start()
        await asyncio.sleep(3)

        assert cluster.is_whole()
        await hosts[moved - 2].stop()
        await asyncio.sleep(2)
        program = hosts[moved].program
        assert await program.run(cluster.network.create_task, cluster.write(program))

    simulate_pods(script)


def test_streams_that_cross_cause_no_warning_about_a_clone(monkeypatch):
    warnings = []
    monkeypatch.setattr(streams.log, "warning", lambda *words: warnings.append(words))

    async def script(cluster, _dns):
        first, _, last = by_id(cluster)
        dialer = last.program.server._transport._streams
        warnings.clear()

        with pytest.raises(streams.StreamRefused):
            await last.program.run(cluster.network.create_task, dialer._dial(dialer._links[first.node.raft.node_id]))

        assert cluster.is_whole()
        assert not warnings

    simulate_pods(script)


@pytest.mark.rotated
@pytest.mark.parametrize(("moved", "stranger"), [(0, 0), (2, 2), (2, 0), (1, 1)])
@pytest.mark.parametrize("has_replaced_a_member", [False, True])
def test_a_pod_of_another_installation_stops_no_member(tmp_path, moved, stranger, has_replaced_a_member):
    async def script(cluster, dns):
        staging = await staging_of(cluster, tmp_path)
        ours, theirs = by_id(cluster), by_id(staging)
        if has_replaced_a_member:
            emptied = theirs[stranger - 1]
            emptied.crash()
            emptied.disk = staging.disks.empty()
            emptied.start()
            await staging.heal("the loss of a disk")
        await dns.move(theirs[stranger], ours[moved].address)
        await dns.move(ours[moved], theirs[stranger].address)
        ends = [len(host.ended) for host in ours + theirs]

        for host in theirs[stranger], ours[moved]:
            host.start()
            await asyncio.sleep(HOMELESS_S)

        assert await cluster.heals_within(1)
        assert await staging.heals_within(1)
        assert [len(host.ended) for host in ours + theirs] == ends
        for host in theirs:
            await host.stop()

    simulate_pods(script)
