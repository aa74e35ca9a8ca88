"""Selects the faults of a seed that really happen: all of them, or fewer while a failing run is reduced.

All random numbers are drawn whatever is left out, so that the rest of the run changes as little as possible.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

from tests.sim.swarm import Swarm

NETWORK_FAULTS = ("loss", "double", "late")


@dataclass(frozen=True, slots=True)
class Schedule:
    """Includes every fault by default."""

    without: frozenset[str] = frozenset()
    """Kinds of faults to leave out: names of the nemesis's methods, `loss`, `double` and `late`."""
    faults_max: int | None = None
    """Only this many faults take effect."""
    skipped: frozenset[int] = frozenset()
    """Faults that are left out, counted from 1."""
    is_small: bool = False
    """Whether the run uses `tests.small_limits`."""

    def allows(self, name: str, number: int) -> bool:
        """Whether this fault happens."""
        if name in self.without or number in self.skipped:
            return False
        return self.faults_max is None or number <= self.faults_max

    def spare(self, swarm: Swarm) -> Swarm:
        """The swarm without the network faults that are left out."""
        return replace(swarm, **{name: 0.0 for name in NETWORK_FAULTS if name in self.without})

    def options(self) -> str:
        """The schedule as command-line options."""
        parts = [f"--without {','.join(sorted(self.without))}"] if self.without else []
        if self.faults_max is not None:
            parts.append(f"--faults {self.faults_max}")
        if self.skipped:
            parts.append(f"--skip {','.join(map(str, sorted(self.skipped)))}")
        if self.is_small:
            parts.append("--small")
        return " ".join(parts)
