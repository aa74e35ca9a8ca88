"""Episodes in which members start with empty disks while the data is out of reach. Nobody changes their flags."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace

from raftkv.errors import RequestError
from raftkv.offline.restoring import restore
from raftkv.startup.join import client_to_join
from tests.sim.checkers import Violation
from tests.sim.infrastructure.cluster import Cluster
from tests.sim.infrastructure.episodes import a_disk_is_emptied, crash, pause, write
from tests.sim.infrastructure.host import Host

CREATION_S = 4.0
"""Time in which empty disks would create a cluster, and elect a leader."""
CALL_S = 2.5
"""Time in which a running member calls a node that has started."""


def _listed(cluster: Cluster) -> list[Host]:
    return [host for host in cluster.hosts if host.config.initial_cluster]


async def _start_late(cluster: Cluster, hosts: Sequence[Host]) -> None:
    for host in cluster.rng.sample(hosts, len(hosts)):
        host.start()
        await pause(cluster, 2.0)


async def start_in_any_order(cluster: Cluster) -> None:
    """The first start. One host might be cut off for a while, and one might restart."""
    rng, listed = cluster.rng, _listed(cluster)
    cluster.cut(*rng.sample(listed, rng.randrange(2)))
    await _start_late(cluster, listed)
    cluster.cut()
    if rng.random() < 0.3:
        await pause(cluster, 1.0)
        crash(cluster, rng.choice(listed))
        await _start_late(cluster, listed)


async def _start_empty(cluster: Cluster, keeper: Host, emptied: Sequence[Host]) -> None:
    """Start hosts without data, while `keeper` is down, cut off or running. It runs afterwards."""
    absence = cluster.rng.choice(("down", "cut off", "running"))
    cluster.say(f"  {keeper.name} is {absence}; empty: {', '.join(host.name for host in emptied)}")
    with ExitStack() as links:
        if absence == "down":
            crash(cluster, keeper)
        elif absence == "cut off":
            links.enter_context(cluster.apart(keeper))
        await _start_late(cluster, emptied)
        await asyncio.sleep(CREATION_S)
    keeper.start()
    running = keeper.program
    await asyncio.sleep(CREATION_S)
    if created := [host.name for host in emptied if (host.disk / "state").exists()]:
        raise Violation("no second cluster is created", ", ".join(created))
    if keeper.program is not running:
        raise Violation("the member with data stays up", keeper.name)


async def _add_again(cluster: Cluster, survivor: Host) -> None:
    """Run `raftkv member add` for one waiting host after the other. Those with `--join` add themselves."""

    async def add(host: Host) -> None:
        async with client_to_join(survivor.config, f"http://{survivor.address}:2379") as client:
            while not any(one.peerURLs == list(host.config.peer_urls) for one in survivor.node.members):
                with suppress(RequestError):  # The previous member has not started yet.
                    await client.add_member(*host.config.peer_urls)
                await asyncio.sleep(0.5)

    await write(cluster, survivor)
    while cluster.layout.voters and not cluster.knows_its_size():  # noqa: ASYNC110 - see `Run._start`
        await asyncio.sleep(0.5)
    for host in _listed(cluster):
        await survivor.program.run(cluster.network.create_task, add(host))
    for host in cluster.hosts:
        host.start()


async def a_majority_of_disks_is_emptied(cluster: Cluster) -> None:
    """In the end, the volumes are mounted after all, or the operator follows the advice in the log."""
    if len(cluster.hosts) == 2:
        return await a_disk_is_emptied_while_another_member_is_down(cluster)
    rng, listed = cluster.rng, _listed(cluster)
    keeper, *emptied = rng.sample(listed, rng.randint(len(listed) // 2 + 2, len(listed)))
    await write(cluster, keeper)
    others = [host for host in cluster.hosts if host is not keeper]
    crash(cluster, *others)
    volumes = {host: host.disk for host in emptied}
    for host in emptied:
        host.disk = cluster.disks.empty()

    await _start_empty(cluster, keeper, emptied)

    if rng.random() < 0.5:
        for host in emptied:
            host.crash()
            host.disk = volumes[host]
        return await _start_late(cluster, others)
    cluster.checks.may_lose = True
    await keeper.stop()
    (keeper.disk / "force-new-cluster.done").unlink(missing_ok=True)
    keeper.start(force_new_cluster=True)
    await write(cluster, keeper)
    for host in others:
        if host not in emptied:
            host.disk = cluster.disks.empty()
    await _start_late(cluster, listed)
    return await _add_again(cluster, keeper)


async def a_disk_is_emptied_while_another_member_is_down(cluster: Cluster) -> None:
    """Of five members, the other three fill the disk. Fewer need the member that is down."""
    emptied, down = cluster.rng.sample(cluster.hosts, 2)
    crash(cluster, emptied, down)
    emptied.disk = cluster.disks.empty()
    emptied.start()
    if len(cluster.hosts) == 5:
        await write(cluster, emptied)
    else:
        await pause(cluster, CREATION_S)
    down.start()


async def one_host_is_restored_and_the_others_keep_their_flags(cluster: Cluster) -> None:
    """The cluster has a new ID afterwards, which the flags do not give. A disk that is lost later is still filled."""
    restored = cluster.rng.choice(_listed(cluster))
    cluster.is_writing = False
    await write(cluster, restored)
    await asyncio.sleep(1.0)
    crash(cluster, *cluster.hosts)
    backup = restored.disk / "state" / "data.mdb"
    for host in cluster.hosts:
        host.disk = cluster.disks.empty()
    restore(backup, replace(restored.config, data_dir=restored.disk, initial_cluster={}), skip_hash_check=True)
    if cluster.rng.random() < 0.5:
        cluster.records.clear()
    restored.start()
    cluster.is_writing = True

    await _start_empty(cluster, restored, [host for host in _listed(cluster) if host is not restored])

    await _add_again(cluster, restored)
    await cluster.heal("a restore")
    await a_disk_is_emptied(cluster)


async def only_added_members_keep_their_data(cluster: Cluster) -> None:
    """They call some of the listed members, and are stopped before the others start."""
    rng, listed = cluster.rng, _listed(cluster)
    added = [host for host in cluster.hosts if host not in listed]
    await write(cluster, rng.choice(added))
    crash(cluster, *listed)
    volumes = {host: host.disk for host in listed}
    for host in listed:
        host.disk = cluster.disks.empty()

    await _start_late(cluster, rng.sample(listed, rng.randint(1, len(listed))))
    await asyncio.sleep(CALL_S)
    for host in added:
        await host.stop()
        await pause(cluster, 6.0)
    await _start_late(cluster, listed)
    await asyncio.sleep(CREATION_S)

    if created := [host.name for host in listed if (host.disk / "state").exists()]:
        raise Violation("no second cluster is created", ", ".join(created))
    for host in listed:
        host.crash()
        host.disk = volumes[host]
    await _start_late(cluster, cluster.hosts)


EMPTY_DISKS = (
    *[a_majority_of_disks_is_emptied] * 2,
    a_disk_is_emptied_while_another_member_is_down,
    one_host_is_restored_and_the_others_keep_their_flags,
)
