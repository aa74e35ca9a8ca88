"""The tiers by number, and functions that run a seed of any of them for the command line and the tests."""

from __future__ import annotations

import random
import traceback
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass

from tests.sim.application.run import Run as ApplicationRun
from tests.sim.checkers import Violation
from tests.sim.core.run import Run as CoreRun
from tests.sim.hiccups.run import Run as HiccupRun
from tests.sim.infrastructure.run import Run as InfrastructureRun
from tests.sim.infrastructure.run import run_of as infrastructure_run
from tests.sim.minority.run import Run as MinorityRun
from tests.sim.nodes.run import Run as NodeRun
from tests.sim.placement.run import Run as PlacementRun
from tests.sim.renewals.run import Run as RenewalRun
from tests.sim.scenario import Result, Scenario
from tests.sim.schedule import Schedule
from tests.sim.ttls.run import Run as TimeRun
from tests.sim.verdict.run import Run as VerdictRun
from tests.small_limits import SIZES, small_limits

TIERS: dict[int, Callable[..., Scenario | InfrastructureRun | PlacementRun | VerdictRun]] = {
    1: CoreRun,
    2: NodeRun,
    3: infrastructure_run,
    4: MinorityRun,
    5: TimeRun,
    6: HiccupRun,
    7: ApplicationRun,
    8: PlacementRun,
    9: VerdictRun,
    10: RenewalRun,
}
EVERYTHING = Schedule()
SMALL = Schedule(is_small=True)


@dataclass(frozen=True, slots=True)
class Failure:
    tier: int
    seed: int
    name: str
    """The violated property, or the text of the assertion."""
    what: str
    strikes: int = 0
    """The number of faults before the failure."""
    schedule: Schedule = EVERYTHING
    where: str = ""

    @property
    def replay(self) -> str:
        """The command that runs it again."""
        parts = [f"python -m tests.sim --tier {self.tier} --replay {self.seed}", self.schedule.options(), "--trace"]
        return " ".join(filter(None, parts))


def run_with_drawn_limits(tier: int, seed: int) -> Result | Failure:
    """Run a seed; half of them with the small thresholds, of which the cores of tiers one, eight and nine have none."""
    is_small = tier not in (1, 8, 9) and random.Random(f"limits {seed}").random() < 0.5
    return run_seed(tier, seed, schedule=Schedule(is_small=is_small))


def run_seed(
    tier: int, seed: int, *, schedule: Schedule = EVERYTHING, trace: list[str] | None = None
) -> Result | Failure:
    """Run a seed. A failed run is returned as a value, so that it can come from another process."""
    run = TIERS[tier](seed, trace=trace, schedule=schedule)
    try:
        with small_limits(SIZES) if schedule.is_small else nullcontext():
            return run.run()
    except Exception as error:
        name = error.name if isinstance(error, Violation) else f"{type(error).__name__}: {str(error)[:60]}"
        what, where = f"{type(error).__name__}: {error}", traceback.format_exc()
        return Failure(tier, seed, name, what, run.strikes, schedule, where)
