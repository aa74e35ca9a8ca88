"""The options of a drill, which injects faults into a live cluster and measures the outages."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv.lab.errors import LabError

FAULTS: dict[str, str] = {
    "crash": "the leader's process is killed",
    "hang": "the leader's process is paused with its sockets open",
    "stop": "the leader is stopped, as for maintenance",
    "transfer": "the leader transfers leadership",
    "partition": "the leader is cut off from its peers, but not from clients",
    "partition-oneway": "like partition, but only one direction is cut; the direction alternates between rounds",
    "disk-stall": "writes to the leader's log hang",
    "disk-full": "the leader's disk has no space for its log",
    "lose-disk": "the leader's process is killed and its data directory emptied",
    "restart-all": "all processes are killed at once, then started",
}
"""Descriptions of all faults, in the order in which a drill with the fault ``all`` injects them."""
ZONE_FAULTS: dict[str, str] = {
    "crash": "the zone's processes are killed",
    "hang": "the zone's processes are paused with their sockets open",
    "partition": "the zone's members are cut off from all peers, but not from clients",
}
"""The faults that can hit a whole zone (failure domain). None touches a disk, so none can destroy copies of a write."""

DEFAULT_PREFIX = "raftkv-drill/"
IDLE, HALF = "idle", "half"


class DrillError(LabError):
    """A drill cannot start or continue. Its faults are already healed, and the message has one line."""


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of one drill.

    Attributes:
        faults: names of the faults from ``FAULTS``, in the order in which they are injected.
        rounds: number of rounds for each fault.
        max_outage_s: maximum time without a successful read or write, in seconds. With the fault ``restart-all``, an
            outage is measured from the time when all nodes serve clients again, because starting processes takes time.
        load: number of writes per second in the background; ``idle`` for no writes, or ``half`` for half of what the
            cluster accepts.
        prefix: prefix of all keys that the drill writes, except its lock.
        zones: zones, in canonical form, that each fault hits one after another. Without any, it hits the leader.
    """

    faults: tuple[str, ...]
    rounds: int = 1
    max_outage_s: float = 2.0
    load: str | float = IDLE
    prefix: str = DEFAULT_PREFIX
    zones: tuple[str, ...] = ()
