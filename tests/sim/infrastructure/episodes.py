"""Episodes: the things that the infrastructure does to a cluster."""

from __future__ import annotations

import asyncio
from pathlib import Path

from raftkv.offline.stored_data import read_stored_data
from raftkv.storage.set_aside import set_aside
from tests.sim.infrastructure.checks import NOTICE_S
from tests.sim.infrastructure.cluster import Cluster
from tests.sim.infrastructure.host import Host


async def pause(cluster: Cluster, seconds_max: float = 3.0) -> None:
    await asyncio.sleep(seconds_max * cluster.rng.random() ** 2)


def crash(cluster: Cluster, *hosts: Host) -> None:
    is_silent = cluster.rng.random() < 0.4
    for host in hosts:
        host.crash(is_silent=is_silent)


async def write(cluster: Cluster, host: Host) -> None:
    """Wait for an acknowledged write at this host, and until its members have recorded the commit."""
    while host.program is None or not await host.program.run(cluster.network.create_task, cluster.write(host.program)):  # noqa: ASYNC110
        await asyncio.sleep(0.2)
    await asyncio.sleep(0.3)


# Mild episodes. Each begins with a whole cluster, which must lose no write, and be whole again afterwards.


async def a_disk_is_emptied(cluster: Cluster) -> None:
    host = cluster.rng.choice(cluster.hosts)
    crash(cluster, host)
    await pause(cluster)
    host.disk = cluster.disks.empty()
    host.start()


async def a_volume_is_mounted_late(cluster: Cluster) -> None:
    host = cluster.rng.choice(cluster.hosts)
    crash(cluster, host)
    volume, host.disk = host.disk, cluster.disks.empty()
    host.start()
    await (pause(cluster) if len(cluster.hosts) > 2 else cluster.heal("an empty disk"))
    await host.stop()
    host.disk = volume
    host.start()


async def all_volumes_are_mounted_late(cluster: Cluster) -> None:
    cluster.is_writing = False
    crash(cluster, *cluster.hosts)
    volumes = {host: host.disk for host in cluster.hosts}
    for host in cluster.hosts:
        host.disk = cluster.disks.empty()
        host.start()
    await pause(cluster, 8.0)
    for host in cluster.rng.sample(cluster.hosts, len(cluster.hosts)):
        await host.stop()
        host.disk = volumes[host]
        host.start()
        await pause(cluster)
    cluster.is_writing = True


async def an_older_copy_is_put_back(cluster: Cluster) -> None:
    host = cluster.rng.choice(cluster.hosts)
    if cluster.rng.random() < 0.5:
        await host.stop()
    copy = cluster.disks.copy(host.disk)
    host.start()
    await cluster.heal("a restart")
    await pause(cluster)
    crash(cluster, host)
    await pause(cluster)
    host.disk = copy
    host.start()


async def an_older_copy_meets_a_member_that_is_behind(cluster: Cluster) -> None:
    """Together they are a majority, and lack a write. The copy is started several times."""
    if cluster.layout.members != 3:
        return await the_only_voter_is_restored(cluster)
    current, restored, behind = cluster.rng.sample(cluster.hosts, 3)
    await restored.stop()
    copy = cluster.disks.copy(restored.disk)
    restored.start()
    await cluster.heal("a restart")
    await behind.stop()
    await write(cluster, current)
    crash(cluster, current, restored)
    restored.disk = copy
    for _ in range(cluster.rng.randrange(3)):
        restored.start()
        await pause(cluster, 1.0)
        crash(cluster, restored)
    restored.start()
    behind.start()
    await asyncio.sleep(cluster.rng.uniform(1.0, 9.0))
    return current.start()


async def the_only_voter_is_restored(cluster: Cluster) -> None:
    """The copy is from a time when the other member of a pair was down. The link between the members is cut."""
    if not cluster.layout.has_tie_breaker:
        return await a_disk_is_emptied(cluster)
    restored, other = cluster.rng.sample(cluster.hosts, 2)
    await other.stop()
    await write(cluster, restored)
    await restored.stop()
    copy = cluster.disks.copy(restored.disk)
    restored.start()
    other.start()
    await cluster.heal("a cold backup")
    crash(cluster, restored)
    await write(cluster, other)
    cluster.cut(restored)
    restored.disk = copy
    restored.start()
    await asyncio.sleep(3.0)
    return cluster.cut()


async def a_clone_runs_for_a_while(cluster: Cluster) -> None:
    clone = cluster.clone(cluster.rng.choice(cluster.hosts))
    await pause(cluster, 6.0)
    clone.crash()


MILD = (
    a_disk_is_emptied,
    a_volume_is_mounted_late,
    all_volumes_are_mounted_late,
    an_older_copy_is_put_back,
    an_older_copy_meets_a_member_that_is_behind,
    the_only_voter_is_restored,
    a_clone_runs_for_a_while,
)


class Havoc:
    """Faults of any number of members, which do not wait until the cluster has healed."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._copies: dict[Host, list[Path]] = {host: [cluster.disks.copy(host.disk)] for host in cluster.hosts}
        self._records = [dict(cluster.records)]
        self._volumes: dict[Host, Path] = {}
        self.faults = (
            *(self.take_copies, self.restore_copies, self.start_without_volumes) * 3,
            *(self.mount_volumes, self.restart, self.cut_off) * 2,
            *(self.start_a_clone, self.roll_back_the_record, self.delete_the_record, self.toggle_writes),
            *(self.let_a_snapshot_continue, self.let_both_halves_take_over),
        )

    def _some(self) -> list[Host]:
        hosts, rng = self._cluster.hosts, self._cluster.rng
        chosen = rng.sample(hosts, rng.randint(1, len(hosts)))
        self._cluster.say(f"  of {', '.join(host.name for host in chosen)}")
        return chosen

    async def _restart(self, disks: dict[Host, Path | None]) -> None:
        """Crash these hosts, and perhaps the others, too. Start them with these disks; None keeps the disk."""
        cluster = self._cluster
        down = cluster.hosts if cluster.rng.random() < 0.4 else list(disks)
        crash(cluster, *down)
        for host in [*disks, *(host for host in down if host not in disks)]:
            if disks.get(host) is not None and not disks[host].exists():
                self._volumes.setdefault(host, host.disk)
            host.disk = disks.get(host) or host.disk
            host.start()
            await pause(cluster)

    async def take_copies(self) -> None:
        for host in self._some():
            if self._cluster.rng.random() < 0.3:
                await host.stop()
            self._copies[host].append(self._cluster.disks.copy(host.disk))
            host.start()
        self._records.append(dict(self._cluster.records))

    async def restore_copies(self) -> None:
        cluster = self._cluster
        await self._restart({host: cluster.disks.copy(cluster.rng.choice(self._copies[host])) for host in self._some()})

    async def start_without_volumes(self) -> None:
        await self._restart({host: self._cluster.disks.empty() for host in self._some()})

    async def let_a_snapshot_continue(self) -> None:
        """After a power cut, half of the hosts or more start first, from snapshots of the running machines."""
        cluster = self._cluster
        first = cluster.rng.sample(cluster.hosts, (len(cluster.hosts) + 1) // 2)
        copies = {host: cluster.disks.copy(host.disk) for host in first}
        await asyncio.sleep(2.0)
        crash(cluster, *cluster.hosts)
        for host in first:
            host.disk = copies[host]
            host.start()
        await asyncio.sleep(8.0)
        for host in cluster.hosts:
            host.start()

    async def let_both_halves_take_over(self) -> None:
        """The record is rolled back while the link between the halves is cut."""
        cluster, records = self._cluster, dict(self._cluster.records)
        cluster.cut(cluster.rng.choice(cluster.hosts))
        await asyncio.sleep(4.0)
        cluster.records.update(records)
        for host in cluster.hosts:
            if host is not cluster.leader():  # A running member remembers the later record.
                host.crash()
                host.start()
        await asyncio.sleep(9.0)
        cluster.cut()
        await asyncio.sleep(2 * NOTICE_S)

    async def mount_volumes(self) -> None:
        for host in list(self._volumes):
            await host.stop()
            host.disk = self._volumes.pop(host)
            host.start()
            await pause(self._cluster, 1.0)

    async def restart(self) -> None:
        await self._restart(dict.fromkeys(self._some()))

    async def cut_off(self) -> None:
        self._cluster.cut(*(() if self._cluster.network.cut else self._some()[:1]))

    async def start_a_clone(self) -> None:
        self._cluster.clone(self._some()[0])

    async def roll_back_the_record(self) -> None:
        self._cluster.records.update(self._cluster.rng.choice(self._records))

    async def delete_the_record(self) -> None:
        self._cluster.records.clear()

    async def toggle_writes(self) -> None:
        self._cluster.is_writing = not self._cluster.is_writing

    async def end(self) -> None:
        cluster = self._cluster
        cluster.cut()
        cluster.is_writing = True
        for clone in cluster.clones:
            clone.crash()
        await self.mount_volumes()


async def follow_the_manual(cluster: Cluster) -> None:
    """Continue with the latest data, set the data of the other members aside, and let them join."""
    crash(cluster, *cluster.hosts)
    with_data = [host for host in cluster.hosts if (host.disk / "state" / "data.mdb").exists()]
    survivor = max(with_data, key=lambda host: read_stored_data(host.disk).summary.commit_index)
    cluster.say(f"the operator continues with {survivor.name}")
    (survivor.disk / "force-new-cluster.done").unlink(missing_ok=True)
    survivor.start(force_new_cluster=True)
    for host in cluster.hosts:
        if host is not survivor:
            set_aside(host.disk, kind="by-hand", reason="")
            host.join_instead(survivor)
            host.start()
