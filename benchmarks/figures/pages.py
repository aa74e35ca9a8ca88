"""Put the tables and charts between the markers of the manual, each with its commands, commit and host."""

from __future__ import annotations

import json
import re
import textwrap
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks.figures import tables
from benchmarks.figures.parts import DISTANCES, PARTS
from benchmarks.figures.tables import Json
from benchmarks.zones import report as zones

PAGES: Final = ("README.md", "docs/benchmarks.md")
MARKED: Final = re.compile(r"^<!-- figures: (\S+) -->\n.*?^<!-- end -->$", re.MULTILINE | re.DOTALL)


@dataclass(frozen=True)
class Block:
    """The text between two markers.

    Attributes:
        rows: makes the table, beginning with its heading, from one run of one of the `parts`.
        draw: writes a chart of all runs, and returns its description.
    """

    parts: tuple[str, ...]
    rows: Callable[[Json], tables.Rows] | None = None
    draw: Callable[[Json, Path], str] | None = None
    shows_commands: bool = True


BLOCKS: Final = {
    "fleet-summary": Block(("fleet",), tables.fleet_summary, shows_commands=False),
    "fleet": Block(("fleet",), tables.fleet),
    "fleet-faults": Block(("fleet-faults",), tables.fleet),
    "mix-ratios": Block(("mixes",), draw=tables.draw_mixes, shows_commands=False),
    "outages": Block(("outages",), tables.outages, tables.draw_outages),
    "hiccups": Block(("hiccups",), tables.hiccups),
    "lasting": Block(("lasting",), tables.lasting),
    "zone-outage": Block(("zone-outage",), lambda results: zones.outage_rows(results["zone-outage"])),
    "latency": Block(DISTANCES, tables.latency),
    "cpu-time": Block(DISTANCES, tables.cpu_time, shows_commands=False),
    "workers": Block(("workers",), tables.workers),
    "sustained": Block(("sustained",), tables.sustained),
    "throughput": Block(("throughput",), tables.throughput),
    "mixes": Block(("mixes",), tables.mixes),
    "interpreters": Block(("interpreters",), tables.interpreters),
    "keys": Block(("keys",), tables.keys),
    "usable-space": Block(("usable-space",), tables.usable_space),
    "jobs": Block(("jobs",), tables.jobs),
    "fires": Block(("fires",), tables.fires),
    "service": Block(("service",), tables.service),
    "backlog": Block(("backlog",), tables.backlog),
    "memory": Block(("memory",), tables.memory),
    "history": Block(("history", "sizing"), tables.history),
}


def saved_results(directory: Path) -> Json:
    """Return the runs of each part."""
    return {name: json.loads(path.read_text()) for name in PARTS if (path := directory / f"{name}.json").exists()}


def write(results: Json, source: Path, target: Path, parts: Collection[str] = PARTS) -> list[Path]:
    """Write the pages below `source` to `target`, with new tables of `parts`. One without any result stays as it is."""
    (target / "docs").mkdir(exist_ok=True)

    def replace(page: Path, marked: re.Match[str]) -> str:
        name = marked[1]
        own = {part: results[part] for part in BLOCKS[name].parts if part in results}
        if own.keys().isdisjoint(parts):
            return marked[0]
        paragraphs = _paragraphs(name, own, page, target / "docs" / f"{name}.svg")
        return "\n\n".join([f"<!-- figures: {name} -->", *paragraphs, "<!-- end -->"])

    for page in PAGES:
        (target / page).write_text(MARKED.sub(partial(replace, target / page), (source / page).read_text()))
    return [target / page for page in PAGES]


def _paragraphs(name: str, results: Json, page: Path, chart: Path) -> Iterator[str]:
    block = BLOCKS[name]
    if block.rows is not None:
        heading, *rows = tables.merged(block.rows({part: run}) for part, runs in results.items() for run in runs)
        first, *others = (f"| {' | '.join(row)} |" for row in (heading, *rows))
        yield "\n".join([first, "|---|" + "---:|" * (len(heading) - 1), *others])
    if block.draw is not None:
        yield f"![{block.draw(results, chart)}]({chart.relative_to(page.parent)})"
    notes = list(dict.fromkeys(map(_setting, results.values())))
    notes += [f"The part `{part}` was not measured." for part in block.parts if part not in results]
    notes += [_failures(part, runs) for part, runs in results.items() if any(run["status"] for run in runs)]
    for limit in _known_limits(results):
        notes.append(f"A check failed at a [known limit]({(chart.parents[1] / limit).relative_to(page.parent)}).")
    yield f"<sub>{' '.join(notes)}</sub>"
    if block.shows_commands:
        commands = (textwrap.wrap(runs[0]["command"], 110, break_on_hyphens=False) for runs in results.values())
        yield "\n".join(["```sh", *(" \\\n    ".join(lines) for lines in commands), "```"])


def _known_limits(results: Json) -> list[str]:
    """Return the places in the manual that state the known failures of these runs."""
    checks = (check for runs in results.values() for run in runs for check in run.get("failed_checks", ()))
    return sorted({check["limit"] for check in checks if check["limit"]})


def _failures(part: str, runs: Sequence[Json]) -> str:
    """Count the runs that have failed a check. Those of `sustained` are named, because its table does not show them."""
    failed = [run for run in runs if run["status"]]
    text = f"The part `{part}` failed a check in {len(failed)} of {len(runs)} runs"
    if part != "sustained":
        return f"{text}."
    ours = (load for run in failed for load in run["runs"] if load["system"] == "raftkv")
    return f"{text}: {'; '.join(complaint for load in ours for complaint in load['complaints'])}."


def _setting(runs: Sequence[Json]) -> str:
    result, count = runs[0], "One run" if len(runs) == 1 else f"Median (min-max) of {len(runs)} runs"
    host, versions = result["machine"], result["versions"]
    build = re.sub(r".*\+g", "at ", versions["raftkv"])
    etcd = f", etcd {versions['etcd']}" if "=etcd" in result["command"] else ""
    processor = re.sub(r"\((R|TM)\)| Processor| CPU| @", "", host["cpu"])
    return f"{count}: raftkv {build}{etcd}, Python {host['python']}; {host['cores']} cores, {processor}."
