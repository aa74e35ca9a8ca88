"""The rows of the benchmark's tables, and its checks."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from benchmarks.harness.release import name_of
from benchmarks.zones.latency import EVENTS
from benchmarks.zones.layouts import LAYOUTS

Json = Mapping[str, Any]
Rows = Iterator[Sequence[str | float | None]]

OUTAGES: Final = {
    "get": "get",
    "put": "put",
    "go": "Go: put",
    "watch": "watch",
    "worker": "worker",
    "new": "new client",
}
LATENCIES: Final = {"get": "get", "put": "put", "go_get": "Go: get", "go_put": "Go: put"}
SLOWER_SHARE: Final = 0.2
_FAILED: Final = "round failed"


def _cells(result: Json, kind: str) -> Iterator[tuple[str, Json]]:
    for cell in result["cells"]:
        if cell["kind"] == kind:
            system = name_of(result["release"]) if cell["system"] == "release" else cell["system"]
            yield f"{LAYOUTS[cell['layout']].title}: {system}", cell


def outage_rows(result: Json) -> Rows:
    """With etcd, the Python client cannot repeat a write. The figures that depend on this are left out."""
    yield "seconds without a result", *OUTAGES.values(), "errors", "lost locks"
    for title, cell in _cells(result, "outage"):
        if "failure" in cell:
            yield title, _FAILED, *[None] * (len(OUTAGES) + 1)
        elif cell["system"] == "etcd":
            seconds = {name: cell["seconds"].get(name) for name in ("get", "go", "new")}
            yield title, *map(seconds.get, OUTAGES), None, None
        else:
            yield title, *map(cell["seconds"].get, OUTAGES), cell["errors"], cell["lost_locks"]


def latency_rows(result: Json) -> Rows:
    """All events share a row, whose range shows the worst one."""
    yield "median, ms", *LATENCIES.values()
    for title, cell in _cells(result, "latency"):
        if "failure" in cell:
            yield f"{title}, after", _FAILED, *[None] * (len(LATENCIES) - 1)
        for name, phase in cell.get("phases", {}).items():
            when = "before" if name == "before" else "after"
            yield f"{title}, {when}", *(phase["ms"].get(call, "errors") for call in LATENCIES)


def slower_calls(cell: Json) -> Iterator[str]:
    """Describe the Python calls that have lost more than `SLOWER_SHARE`, and more than a near round trip."""
    for name, phase in cell.get("phases", {}).items():
        before, after = cell["phases"]["before"]["ms"], phase["ms"]
        for call in sorted({"get", "put"} & before.keys() & after.keys()):
            if after[call] - before[call] > max(SLOWER_SHARE * before[call], LAYOUTS[cell["layout"]].near_ms):
                yield f"{EVENTS[name].title}, a {call} takes {after[call]} ms instead of {before[call]}"


def faults(cell: Json) -> Iterator[str]:
    """Describe what must not happen to raftkv. Unlike times, this does not depend on the speed of the host."""
    yield from (f"{name}: {cell[name]}" for name in ("failure", "errors", "lost_locks") if cell.get(name))
    for name, phase in cell.get("phases", {}).items():
        when = EVENTS[name].title if name in EVENTS else name
        if phase["errors"]:
            yield f"{when}, errors: {phase['errors']}"
        for role, member in phase["members"].items():
            if LAYOUTS[cell["layout"]].is_distant(member):
                yield f"{when}, the {role} is in the distant zone"
