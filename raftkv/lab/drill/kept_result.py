"""Saves the result of a failure drill in the cluster.

The diagnostic command `raftkv doctor`, the nodes' web page, alerts and scheduled drills read it. There are two *kinds*
of drills, whose results are kept apart: those that hit the leader, and those that hit *zones* (failure domains).
"""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from dataclasses import replace
from itertools import product

from raftkv.aio import AsyncClient
from raftkv.diagnosis.drill_result import KEY, DrillResult, fault_and_zone, parse_result
from raftkv.lab.drill.options import FAULTS
from raftkv.lab.drill.report import figures_in_words
from raftkv.lab.drill.verdict import INTERRUPTED, Round, is_passed

SUMMARY_CHARACTERS_MAX = 300


async def keep_result(client: AsyncClient, rounds: Sequence[Round], planned: int, zones: Collection[str]) -> None:
    """Save the result, unless the drill was aborted. `zones` are all zones of the cluster. Raises RequestError."""
    if not rounds or INTERRUPTED in rounds[-1].problems or not all(one.problems or one.hashes for one in rounds):
        return
    found = await client.get(KEY)
    stored = None if found is None else parse_result(found.value)
    await client.put(KEY, updated(stored, rounds, planned, zones, now=time.time()).to_bytes())


def updated(
    stored: DrillResult | None, rounds: Sequence[Round], planned: int, zones: Collection[str], *, now: float
) -> DrillResult:
    """Replace the stored result of this drill's kind. A failure stays until its fault passes in the same zone."""
    new = _result_of(rounds, planned, now)
    if stored is None:
        return new
    same, other = stored.of_kind(hits_zones=new.hits_zones), stored.of_kind(hits_zones=not new.hits_zones)
    repeatable = set(product(FAULTS, ("", *zones)))
    if same is not None:
        untested = repeatable - {(one.fault, one.zone) for one in rounds}
        new = _with_earlier_failures(new, same, _failures_among(same, untested))
    if not new.passed:
        new = replace(new, passed_at=max(one.passed_at for one in (same, other) if one is not None))
    if other is None or (other.failures and not _failures_among(other, repeatable)):
        return new
    return replace(other, other=new) if new.passed and not other.passed else replace(new, other=other)


def _failures_among(result: DrillResult, faults_and_zones: Collection[tuple[str, str]]) -> tuple[str, ...]:
    return tuple(one for one in result.failures if fault_and_zone(one) in faults_and_zones)


def _with_earlier_failures(new: DrillResult, earlier: DrillResult, failures: tuple[str, ...]) -> DrillResult:
    if not failures:
        return new
    if not new.passed:
        return replace(new, failures=(*new.failures, *failures))
    return replace(earlier, at=new.at, failures=failures, summary=f"{failures[0]} (in an earlier drill)")


def _result_of(rounds: Sequence[Round], planned: int, now: float) -> DrillResult:
    passed = is_passed(rounds, planned)
    is_measured = all(None not in (one.write_outage_s, one.read_outage_s) for one in rounds)
    worst = max(rounds, key=lambda one: (bool(one.problems), _outage_s(one)))
    return DrillResult(
        at=now,
        passed=passed,
        passed_at=now if passed else 0.0,
        outage_s=max(map(_outage_s, rounds)) if is_measured else 0.0,
        summary=_in_words(worst),
        picture={
            "bins": [[one.at_s, one.reads, one.writes] for one in worst.bins],
            "marks": [[round(mark.at_s, 3), mark.text[:80]] for mark in worst.marks],
        },
        failures=tuple({one.title: _in_words(one) for one in rounds if one.problems}.values()),
    )


def _outage_s(found: Round) -> float:
    return max(found.write_outage_s or 0.0, found.read_outage_s or 0.0) - found.not_before_s


def _in_words(found: Round) -> str:
    what = "; ".join(found.problems) or figures_in_words(found)
    return f"{found.title}, {found.did or 'no fault was injected'}: {what}"[:SUMMARY_CHARACTERS_MAX]
