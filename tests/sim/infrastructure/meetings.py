"""Episodes in which a second cluster appears at an address in the list of members. Each is the last one of its run."""

from __future__ import annotations

import asyncio
from dataclasses import replace

from raftkv.offline.restoring import restore
from raftkv.server.history_conflicts import LEADERLESS_MAX_S
from raftkv.server.lineage_guard import ANNOUNCE_S
from tests.sim.checkers import Violation
from tests.sim.infrastructure.checks import NOTICE_S, committed_keys
from tests.sim.infrastructure.cluster import Cluster
from tests.sim.infrastructure.episodes import a_disk_is_emptied, crash, pause, write


async def a_stale_name_leads_to_a_copy_of_the_cluster(cluster: Cluster) -> None:
    """A member stops, and a pod of the copy gets its address. Either cluster might have no write since the copy."""
    rng, stale = cluster.rng, cluster.network.stale
    is_pair = len(cluster.hosts) == 2  # Two members that have both taken over look like the halves of one pair.
    cluster.is_writing = rng.random() < 0.5
    staging = cluster.add_staging(is_copy=True)
    staging.rng = rng
    await staging.heal("the start of the copy")
    if not is_pair and rng.random() < 0.3:
        await a_disk_is_emptied(staging)
        await staging.heal("the loss of a disk of the copy")
        await asyncio.sleep(2.0)  # Until then, the copy accepts a stream from the member that it has removed.
    if rng.random() < 0.7:
        await write(staging, rng.choice(staging.hosts))
    position = rng.randrange(len(cluster.hosts))
    gone, pod = cluster.hosts[position], rng.choice((staging.hosts[position], rng.choice(staging.hosts)))
    await gone.stop()
    if not is_pair and rng.random() < 0.5:
        await pod.stop()
    stale[gone.address] = pod.address
    pod.start()
    running = {host: host.program for host in (*cluster.hosts, *staging.hosts) if host is not gone}

    await asyncio.sleep(LEADERLESS_MAX_S + 2.0)

    if ended := [host.address for host, program in running.items() if host.program is not program]:
        raise Violation("a quorum never stops for another quorum", ", ".join(ended))
    await write(cluster, next(iter(running)))
    await write(staging, pod)
    if staging.checks.violation is not None:
        raise staging.checks.violation
    stale.clear()
    crash(staging, *staging.hosts)
    gone.start()
    cluster.is_writing = True


async def one_host_is_restored_and_the_others_start_empty(cluster: Cluster) -> None:
    """The others keep their flags until the operator lets them join. The restored member might restart meanwhile."""
    restored = cluster.hosts[0]
    others = cluster.hosts[1:]
    listed = [host for host in others if host.config.initial_cluster]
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
    await pause(cluster)
    cluster.is_writing = True
    for host in listed:
        host.start()
    await asyncio.sleep(3.0)
    if cluster.rng.random() < 0.5:
        crash(cluster, restored)
    await asyncio.sleep(4.0)

    if created := [host.name for host in listed if (host.disk / "state").exists()]:
        raise Violation("no second cluster is created", ", ".join(created))
    restored.start()
    await write(cluster, restored)
    while cluster.layout.voters and not cluster.knows_its_size():  # noqa: ASYNC110 - see `Run._start`
        await asyncio.sleep(0.5)
    for host in others:
        host.crash()
        host.join_instead(restored)
        host.start()


async def the_removed_members_return_after_a_recovery(cluster: Cluster) -> None:
    """A survivor is forced, and new hosts join it. The old hosts serve until their link to it returns."""
    rng, checks = cluster.rng, cluster.checks
    survivor = rng.choice(cluster.hosts)
    removed = [host for host in cluster.hosts if host is not survivor]
    checks.may_lose = True
    cluster.is_writing = rng.random() < 0.7
    await asyncio.sleep(1.0)  # The survivor stores what it has reported as committed.
    with cluster.apart(*removed):
        crash(cluster, survivor, *(removed if rng.random() < 0.7 else ()))
        cluster.hosts, cluster.removed = [survivor], removed
        survivor.start(force_new_cluster=True)
        await write(cluster, survivor)
        for _ in removed:
            cluster.add_host(survivor)
        await cluster.heal("--force-new-cluster")
        for host in removed:
            host.start()
        if len(removed) > 1 and rng.random() < 0.8:
            while not any(host.node and host.node.raft.leader for host in removed):  # noqa: ASYNC110
                await asyncio.sleep(0.5)
        await pause(cluster, LEADERLESS_MAX_S)
        keys = {host: committed_keys(cluster.disks.copy(host.disk)) for host in removed}

    await asyncio.sleep(NOTICE_S)
    crash(cluster, *(cluster.hosts if rng.random() < 0.5 else ()))
    await asyncio.sleep(NOTICE_S)

    if serving := [host.name for host in removed if host.node]:
        raise Violation("removed members stop", ", ".join(serving))
    crash(cluster, *removed)
    if emptied := [host.name for host in removed if not keys[host] <= committed_keys(cluster.disks.copy(host.disk))]:
        raise Violation("removed members keep their data", ", ".join(emptied))
    for host in cluster.hosts:
        host.start()
    cluster.is_writing = True


async def a_stale_name_leads_to_a_forced_copy(cluster: Cluster) -> None:
    """A copy of one member has grown into a cluster. It gets the name of that member, which stops or restarts."""
    rng, stale = cluster.rng, cluster.network.stale
    if len(cluster.hosts) == 2:  # The half of a pair that remains is a single voter, and has no quorum of its own.
        return await a_stale_name_leads_to_a_copy_of_the_cluster(cluster)
    copied = rng.choice(cluster.hosts)
    staging = cluster.add_staging(is_copy=True, forced=copied)
    await write(cluster, copied)
    await staging.heal("the start of the copy")
    await asyncio.sleep(2 * ANNOUNCE_S)
    stale[copied.address] = f"{copied.address}.staging"
    await copied.stop()
    running = {host: host.program for host in (*cluster.hosts, *staging.hosts) if host is not copied}
    if rng.random() < 0.5:
        await pause(cluster)
        copied.start()

    await asyncio.sleep(LEADERLESS_MAX_S + 2.0)

    if ended := [host.address for host, program in running.items() if host.program is not program]:
        raise Violation("a quorum never stops for a copy", ", ".join(ended))
    await write(cluster, next(iter(running)))
    stale.clear()
    crash(staging, *staging.hosts)
    return copied.start()


MEETINGS = (
    the_removed_members_return_after_a_recovery,
    a_stale_name_leads_to_a_forced_copy,
    a_stale_name_leads_to_a_copy_of_the_cluster,
    one_host_is_restored_and_the_others_start_empty,
)
