"""Decide whether a figure, such as memory or latency, stays constant during a long run.

Only the second half of the samples is checked, because caches, logs and the database file first have to reach their
final size. The check fits a straight line to the samples by least squares. The figure is constant if the fitted line
rises by only a small share of the figure's mean. A figure that falls also counts as constant.
"""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import dataclass

SHARE_MAX = 0.10
"""Maximum rise of a constant figure, as a share of the figure's mean in the second half of the samples."""
SAMPLES_MIN = 6


@dataclass(frozen=True, kw_only=True)
class Verdict:
    """The result of the check whether one figure stays constant.

    Attributes:
        rise: rise of the straight line through the second half of the samples.
        allowed: maximum rise at which the figure counts as constant.
    """

    name: str
    unit: str
    mean: float
    rise: float
    allowed: float

    @property
    def flat(self) -> bool:
        return self.rise <= self.allowed

    def __str__(self) -> str:
        return (
            f"{'flat' if self.flat else 'NOT FLAT':<8}  {self.name}: {self.mean:,.1f} {self.unit} in the second half, "
            f"{self.rise:+,.1f} along it (allowed {self.allowed:,.1f})"
        )


def judge(
    name: str, times: Sequence[float], values: Sequence[float], *, unit: str, floor: float, share: float = SHARE_MAX
) -> Verdict:
    """Check whether one figure stays constant. A rise of at most `floor` is always allowed, even if it is a large share
    of a small figure.

    Raises:
        ValueError: the number of samples is too small.
    """
    assert len(times) == len(values), f"{len(times)} times for {len(values)} values"
    half = list(zip(times, values, strict=True))[len(times) // 2 :]
    if len(half) < SAMPLES_MIN:
        raise ValueError(f"{len(half)} samples in the second half are too few for a verdict: {SAMPLES_MIN} are needed")
    later, found = [at for at, _ in half], [value for _, value in half]
    slope, _ = statistics.linear_regression(later, found)
    mean = statistics.fmean(found)
    return Verdict(
        name=name,
        unit=unit,
        mean=mean,
        rise=slope * (later[-1] - later[0]),
        allowed=max(floor, share * mean),
    )
