"""The faults of a seed that only tier two has: failing disks, broken streams, and sizes of real files."""

from __future__ import annotations

import random
from dataclasses import dataclass

from tests.sim.swarm import MS


@dataclass(frozen=True, kw_only=True, slots=True)
class Afflictions:
    power: float
    """Share of crashes that cut the power, so that data not synced may be lost. The others only kill the process."""
    torn: float
    """Share of crashes in the middle of the log's next write."""
    evidence: float
    """Share of crashes that the other nodes detect before they miss a heartbeat."""
    stream_breaks: float
    """Share of snapshots that do not arrive, or whose response is lost."""
    segment_bytes: int
    log_bytes_retained: int
    commit_interval_s: float
    commit_pages: int
    compact_records: int
    job_delay: int
    """Time that a job on another thread takes, such as copying a snapshot or hashing a state."""
    watchdog_s: float
    """A node considers itself unhealthy when its disk, state machine or event loop takes longer than this."""
    recovery_s: float
    """It stays unhealthy for this long after the problem has ended."""
    is_managed: bool
    """Whether members change through the member table as operators do it, or in any way that a core accepts."""
    client_pause: int
    clients: int


@dataclass(frozen=True, kw_only=True, slots=True)
class Leasing:
    """The lease owners of a seed. They have their own random numbers, so the rest of a seed is the same without
    leases.
    """

    seed: str
    owners: int
    """With 0 there are no leases, and the log's clock stands still."""
    has_keys: bool

    @property
    def makes_revisions(self) -> bool:
        """Whether there are revisions that no recorded client has requested."""
        return self.owners > 0 and self.has_keys


def draw_leasing(seed: int) -> Leasing:
    name = f"leases of {seed}"
    rng = random.Random(name)
    return Leasing(seed=name, owners=rng.choice((0, 0, 2, 4)), has_keys=rng.random() < 0.5)


EXTRA_FAULTS = {"disk_error": 1.0, "disk_hangs": 1.0, "compact_keys": 2.0, "crash_installing": 2.0}


def draw_afflictions(rng: random.Random) -> Afflictions:
    choice = rng.choice
    return Afflictions(
        power=choice((0.0, 0.5, 1.0)),
        torn=choice((0.0, 0.3, 0.8)),
        evidence=choice((0.0, 0.5, 1.0)),
        stream_breaks=choice((0.0, 0.0, 0.3, 0.6)),
        segment_bytes=choice((1024, 4096, 16384)),
        log_bytes_retained=choice((200, 1000, 5000, 1 << 20)),
        commit_interval_s=choice((0.02, 0.1, 0.5)),
        commit_pages=choice((5, 10_000)),
        compact_records=choice((3, 500)),
        job_delay=choice((1 * MS, 10 * MS, 80 * MS)),
        watchdog_s=choice((0.03, 0.1, 10.0)),
        recovery_s=choice((0.05, 0.5)),
        is_managed=choice((True, False)),
        client_pause=choice((2 * MS, 8 * MS, 20 * MS)),
        clients=choice((3, 5, 8)),
    )


def draw_extra_faults(rng: random.Random) -> tuple[tuple[str, float], ...]:
    return tuple((name, weight * rng.choice((0.5, 2))) for name, weight in EXTRA_FAULTS.items() if rng.random() < 0.5)
