"""The named workloads, their key distributions, and the settings of a run.

The shares and distributions of `a` to `f` are those of YCSB: see its files `workloads/workloada` to `workloadf`, and its
classes ScrambledZipfianGenerator and SkewedLatestGenerator.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from random import Random
from typing import Final

SCAN_KEYS_MAX: Final = 100
_SKEW: Final = 0.99
_ZETA_OF_SKEW: Final = -99.42351
"""Riemann's zeta function at `_SKEW`."""
_SCRAMBLED_RANKS: Final = 10**10


def scramble(number: int) -> int:
    """Map numbers of 64 bits one-to-one, so that neighbours end far apart."""
    number = (number + 1) * 0x9E3779B97F4A7C15 % 2**64
    return number ^ (number >> 32)


def _zipf_rank(random: Random, count: int) -> int:
    """Draw a rank below `count`, where rank r has the weight 1 / (r + 1) ** _SKEW.

    The first n weights add up to about zeta + (n + 0.5) ** power / power. Solving this for n needs no table.
    """
    power = 1 - _SKEW
    weight = random.random() * (_ZETA_OF_SKEW + (count + 0.5) ** power / power)
    return min(count - 1, int(((weight - _ZETA_OF_SKEW) * power) ** (1 / power) - 0.5))


def uniform(random: Random, count: int) -> int:
    return int(random.random() * count)


def zipfian(random: Random, count: int) -> int:
    """A few scattered keys are popular. The first of them gets about 4 % of the calls, however many there are."""
    return scramble(_zipf_rank(random, _SCRAMBLED_RANKS)) % count


def latest(random: Random, count: int) -> int:
    """The newest keys are popular."""
    return count - 1 - _zipf_rank(random, count)


@dataclass(frozen=True, slots=True)
class Workload:
    """The percentage of each kind of call, and the function that draws one of a number of keys."""

    percents: Mapping[str, int]
    distribution: Callable[[Random, int], int]

    def __str__(self) -> str:
        shares = ", ".join(f"{percent} % {kind}" for kind, percent in self.percents.items())
        return f"{shares}; {self.distribution.__name__} keys"


WORKLOADS: Final = {
    "get": Workload({"get": 100}, uniform),
    "put": Workload({"put": 100}, uniform),
    "a": Workload({"get": 50, "put": 50}, zipfian),
    "b": Workload({"get": 95, "put": 5}, zipfian),
    "c": Workload({"get": 100}, zipfian),
    "d": Workload({"get": 95, "insert": 5}, latest),
    "e": Workload({"scan": 95, "insert": 5}, zipfian),
    "f": Workload({"get": 50, "get+put": 50}, zipfian),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """The settings of a run. `callers` and `rate` are totals of all processes, and a rate of 0 means full speed."""

    workload: str
    keys: int
    value_bytes: int
    callers: int
    processes: int
    duration_s: float
    rate: int
    batch: bool
    seed: int
