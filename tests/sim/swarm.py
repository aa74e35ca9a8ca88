"""The faults of one seed. Rates differ by orders of magnitude between seeds, and many seeds leave out most kinds of
faults: some bugs show only where little else goes wrong (swarm testing, Groce et al. 2012).

Times are microseconds of virtual time.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import dataclass, field, replace

from raftkv.pb.settings_pb2 import ClusterSettings

MS = 1000
TICK = 10 * MS
ELECTION_TIMEOUT_TICKS = 10
ELECTION_TIMEOUT = ELECTION_TIMEOUT_TICKS * TICK
SAFETY_TIME = 200 * TICK
SHORT_LINK_SEEDS = range(100_000, 500_000)
"""In each million, these seeds have short links. The others keep their meaning, because tests name them."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Swarm:
    voters: int
    spares: int
    """Nodes outside the cluster that a membership change may add."""
    loss: float
    double: float
    delay: int
    late: float
    """Share of messages that arrive `late_delay` later, which changes their order."""
    late_delay: int
    save_delay: int
    apply_delay: int
    commit_interval: int
    """Time between two durable commits of a state machine."""
    skew: float
    """Clocks run up to this much slower than the fastest one."""
    fault_interval: int
    faults: tuple[tuple[str, float], ...]
    """Name of a fault to its weight."""
    put_interval: int
    read_interval: int
    retained: int
    """Applied entries that stay in the log for slow followers."""
    append_bytes_max: int
    inflight_appends_max: int
    committed_bytes_max: int
    uncommitted_bytes_max: int
    repropose_ticks: int
    zones: dict[int, str] = field(default_factory=dict)
    """The zone of each node; see `tests.sim.zones`."""
    short_links: float = 0.0
    """Share of the links that a node of tier one or two takes for short, whatever their delay."""

    def draw_short_links(self, rng: random.Random, nodes: Iterable[int]) -> frozenset[int]:
        return frozenset(node for node in nodes if self.short_links and rng.random() < self.short_links)


FAULTS = {
    "crash": 4.0,
    "crash_leader": 2.0,
    "isolate": 3.0,
    "isolate_leader": 2.0,
    "split": 2.0,
    "bridge": 1.0,
    "cut_one_way": 3.0,
    "heal": 4.0,
    "pause": 2.0,
    "pause_leader": 2.0,
    "member": 5.0,
    "transfer": 2.0,
    "unreachable": 1.0,
    "leader_gone": 1.0,
    "slow_disk": 1.0,
    "compact": 1.0,
}


@dataclass(frozen=True, kw_only=True, slots=True)
class TieBreaking:
    """The tie-breaker of a seed. It has its own random numbers, so seeds without one stay the same."""

    seed: str
    voters: int
    delay: int
    """Of a request to the record, and of its answer."""
    loss: float
    late: float
    """Share of requests that arrive `late_delay` later: after the node's deadline, and after later requests."""
    late_delay: int
    faults: tuple[tuple[str, float], ...]


TIE_BREAKING_SHARE = 0.3
RECORD_FAULTS = {"lose_half": 4.0, "record_away": 2.0, "peer_stopped": 1.0}


def draw_tie_breaking(seed: int) -> TieBreaking | None:
    name = f"tie-breaker of {seed}"
    rng = random.Random(name)
    if rng.random() >= TIE_BREAKING_SHARE:
        return None
    return TieBreaking(
        seed=name,
        voters=rng.choice((2, 2, 3, 4)),
        delay=rng.choice((1 * MS, 5 * MS, 50 * MS)),
        loss=rng.choice((0.0, 0.05, 0.3)),
        late=rng.choice((0.0, 0.1, 0.3)),
        late_delay=rng.choice((100 * MS, 400 * MS)),
        faults=tuple((kind, weight * rng.choice((0.5, 2))) for kind, weight in RECORD_FAULTS.items()),
    )


def draw(rng: random.Random) -> Swarm:
    """Draw the swarm of a seed."""
    choice = rng.choice
    has_changes = rng.random() < 0.5
    faults = {name: weight * choice((0.3, 1, 3)) for name, weight in FAULTS.items() if rng.random() < 0.6}
    if has_changes:
        faults["member"] = FAULTS["member"] * choice((0.5, 2))
    else:
        faults.pop("member", None)
    if any(name in faults for name in ("isolate", "isolate_leader", "split", "bridge", "cut_one_way")):
        faults["heal"] = FAULTS["heal"] * choice((0.5, 1, 3))
    swarm = Swarm(
        voters=choice((1, 2, 2, 3, 3, 3, 3, 4, 5)),
        spares=choice((1, 2)) if has_changes else 0,
        loss=choice((0.0, 0.0, 0.02, 0.1, 0.3)),
        double=choice((0.0, 0.0, 0.05, 0.2, 0.5)),
        delay=choice((200, 1 * MS, 5 * MS, 20 * MS)),
        late=choice((0.0, 0.0, 0.02, 0.2)),
        late_delay=choice((10 * MS, 100 * MS, 400 * MS)),
        save_delay=choice((100, 2 * MS, 10 * MS, 40 * MS)),
        apply_delay=choice((100, 1 * MS, 20 * MS)),
        commit_interval=choice((20 * MS, 100 * MS, 500 * MS)),
        skew=choice((0.0, 0.1, 0.4)),
        fault_interval=choice((20 * MS, 60 * MS, 60 * MS, 200 * MS)),
        faults=tuple(sorted(faults.items())),
        put_interval=choice((5 * MS, 12 * MS, 30 * MS)),
        read_interval=choice((10 * MS, 30 * MS, 100 * MS)),
        retained=choice((0, 5, 30, 1000)),
        append_bytes_max=choice((150, 400, 1 << 20)),
        inflight_appends_max=choice((1, 3, 8)),
        committed_bytes_max=choice((100, 1 << 20)),
        uncommitted_bytes_max=choice((600, 1 << 20, 1 << 20)),
        repropose_ticks=choice((30, 60)),
    )
    if rng.random() < 0.4:  # Drawn last, so that the rest of a seed's swarm stays the same.
        swarm = replace(swarm, faults=(*swarm.faults, ("sicken", choice((0.5, 2.0, 6.0)))))
    return swarm


def with_short_links(seed: int, swarm: Swarm) -> Swarm:
    """Draw on how many links new entries wait for the sent ones."""
    if seed % 1_000_000 not in SHORT_LINK_SEEDS:
        return swarm
    return replace(swarm, short_links=random.Random(f"links of {seed}").choice((0.5, 1.0, 1.0)))


def draw_settings(seed: int, swarm: Swarm, *, has_tie_breaker: bool) -> ClusterSettings:
    """Draw whether the cluster keeps its number of voters and replaces lost ones by spares. With a tie-breaker, this is
    useful without spares, too.

    It has its own random numbers, so the rest of a seed is the same without it.
    """
    rng = random.Random(f"spares of {seed}")
    if not (swarm.spares or has_tie_breaker) or rng.random() < 0.5:
        return ClusterSettings()
    return ClusterSettings(voters=swarm.voters, replace_after_ms=rng.choice((100, 300, 800)))
