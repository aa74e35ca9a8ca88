"""The result of a benchmark run. Its fields are those of `raftkv bench -w json`."""

from __future__ import annotations

import json
from dataclasses import MISSING, asdict, dataclass, field, fields, is_dataclass
from typing import Any, Final, get_args, get_origin, get_type_hints

from raftkv.lab.bench.tally import Period, Tally
from raftkv.lab.bench.workloads import Plan

ALL: Final = "all"
"""The name under which all kinds of calls are counted together."""
_PERCENTS: Final = (10, 25, 50, 65, 75, 85, 90, 93, 95, 97, 98, 99, 99.3, 99.5, 99.7, 99.8, 99.9, 99.95, 99.97, 99.99)


@dataclass(frozen=True, slots=True)
class Server:
    """An endpoint. Its name and version are empty if it did not answer."""

    endpoint: str
    name: str
    version: str


@dataclass(frozen=True, slots=True)
class LeaderChange:
    at_s: float
    leader: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Figures:
    """The figures of some calls. `count` and the latencies include errors and late answers, but `per_s` does not."""

    count: int
    per_s: float
    p50_ms: float
    p99_ms: float
    p999_ms: float
    longest_ms: float
    failed: int
    unknown: int
    wrong: int

    @classmethod
    def of(cls, tally: Tally, seconds: float) -> Figures:
        return cls(
            count=tally.count,
            per_s=round(tally.succeeded_in_time / seconds, 1),
            p50_ms=_in_ms(tally.percentile_s(50)),
            p99_ms=_in_ms(tally.percentile_s(99)),
            p999_ms=_in_ms(tally.percentile_s(99.9)),
            longest_ms=_in_ms(tally.longest_s),
            failed=tally.count_of("failed"),
            unknown=tally.count_of("unknown"),
            wrong=tally.count_of("wrong"),
        )


@dataclass(frozen=True, slots=True)
class PeriodFigures:
    """The calls that ended in the period whose middle is `at_s`."""

    at_s: float
    calls: Figures

    @classmethod
    def of(cls, period: Period) -> PeriodFigures:
        seconds = period.end_s - period.start_s
        return cls(round(period.start_s + seconds / 2, 3), Figures.of(period.tally, seconds))


@dataclass(frozen=True, slots=True)
class Percentile:
    percent: float
    ms: float


@dataclass(frozen=True, slots=True)
class GeneratorCpu:
    """The share of the time in which the busiest process of the generator worked, and the cores that all have used."""

    busy_share: float
    cores: float
    was_limit: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """A finished run.

    Attributes:
        version: that of the command.
        batched: whether several calls really shared one request. etcd does not support that.
        stopped_early: the reason; empty after the whole duration.
        calls: by kind, and under `ALL`.
        errors: the number of calls for each error.
        timeline: the figures over time.
        members: of the cluster, including learners; 0 in older results.
        calls_by_endpoint: without calls that began while there was no connection; empty in older results.
    """

    version: str
    started_at: str
    settings: Plan
    tls: bool
    batched: bool
    servers: list[Server]
    seconds: float
    stopped_early: str
    calls: dict[str, Figures]
    errors: dict[str, int]
    warnings: list[str]
    generator: GeneratorCpu
    leader_changes: list[LeaderChange]
    percentiles: list[Percentile]
    timeline: list[PeriodFigures]
    members: int = 0
    calls_by_endpoint: dict[str, int] = field(default_factory=dict)

    def to_json(self) -> str:
        return json.dumps(asdict(self))

    @classmethod
    def from_json(cls, data: bytes) -> Result:
        """Read a saved result, and ignore unknown fields. Raises ValueError if it is none."""
        result: Result = _checked(cls, json.loads(data), "the content")
        if ALL not in result.calls:
            raise ValueError(f"calls has no {ALL}")
        return result


def percentiles_of(tally: Tally) -> list[Percentile]:
    return [Percentile(percent, _in_ms(tally.percentile_s(percent))) for percent in _PERCENTS if tally.count]


def _in_ms(seconds: float) -> float:
    return round(1000 * seconds, 3)


def _checked(wanted: Any, value: Any, name: str) -> Any:
    """Convert a JSON value to the type `wanted`."""
    if isinstance(wanted, type) and is_dataclass(wanted) and isinstance(value, dict):
        required = {one.name for one in fields(wanted) if one.default is MISSING and one.default_factory is MISSING}
        kinds = {key: kind for key, kind in get_type_hints(wanted).items() if key in value or key in required}
        return wanted(**{key: _checked(kind, value.get(key), key) for key, kind in kinds.items()})
    if get_origin(wanted) is list and isinstance(value, list):
        return [_checked(get_args(wanted)[0], item, name) for item in value]
    if get_origin(wanted) is dict and isinstance(value, dict):
        return {key: _checked(get_args(wanted)[1], item, name) for key, item in value.items()}
    is_number = wanted in (int, float) and isinstance(value, int | float) and 0 <= value < 2**63
    if is_number or (wanted in (str, bool) and isinstance(value, wanted)):
        return value
    raise ValueError(f"{name} is missing or invalid")
