"""The command line of the benchmark of counted work."""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import click

from benchmarks.figures.parts import NoResult, each, run
from benchmarks.harness import measure
from benchmarks.harness.release import LAST_RELEASE, release_environment
from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import note, running
from benchmarks.ordinary.costs import Figures, table
from benchmarks.work.profiled_node import COUNTERS, PACKAGES, TOTALS, counters_of
from benchmarks.work.requests import KINDS, Caller
from tests.rigs.strace import missing_for_tracing

PAUSE_S: Final = 0.03
"""Time after a response in which the other members finish their part of the request."""
RARE_HEARTBEATS: Final = ("--heartbeat-interval=500", "--election-timeout=2500")
"""With the defaults, a heartbeat would fall into every other request."""
WARMUP: Final = 3
IDLE_S: Final = 3.0
RUN_S_MAX: Final = 600.0
IDLE: Final = "an idle second"
NAMES: Final = {kind.replace(" ", "-").lower(): kind for kind in KINDS}


class Meter:
    """Reads the work of all members since its previous reading."""

    def __init__(self, stack: ExitStack, directory: Path, pids: Sequence[int]) -> None:
        self._counters = [counters_of(directory, pid) for pid in pids]
        self._before = [0] * 2 * len(COUNTERS)
        (path := directory / "trace").touch()
        self._trace = stack.enter_context(path.open("rb"))
        command = ["strace", "-f", "-qq", "-e", "raw=all", "-o", str(path), *(f"--attach={pid}" for pid in pids)]
        stack.callback(stack.enter_context(subprocess.Popen(command)).terminate)

    def take(self, *, with_ticks: bool = False) -> Counter[str]:
        before, self._before = self._before, list(map(sum, zip(*self._counters, strict=True)))
        work: Counter[str] = Counter()
        for name, now, then in zip(COUNTERS * (2 if with_ticks else 1), self._before, before, strict=False):
            work[name] += now - then
        work["calls"] = sum(work[package] for package in PACKAGES)
        lines = self._trace.read()
        work["system_calls"] = lines.count(b"\n") - lines.count(
            b" resumed>"
        )  # An interrupted line continues in another.
        return work

    def of_request(self, request: Callable[[], object], count: int) -> Counter[str]:
        """Return the work of the request at the first quartile. Up to half of them also have a heartbeat or a commit."""
        found = []
        for _ in range(WARMUP + count):
            request()
            time.sleep(PAUSE_S)
            found.append(self.take())
        return sorted(found[WARMUP:], key=lambda work: work["calls"])[(count - 1) // 4]

    def of_idle_second(self) -> Figures:
        self.take()
        began = time.monotonic()
        time.sleep(IDLE_S)
        return {name: count / (time.monotonic() - began) for name, count in self.take(with_ticks=True).items()}


@contextmanager
def _metered(*flags: str) -> Iterator[tuple[list[str], Meter]]:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftkv-work-")))
        command = (sys.executable, "-m", "benchmarks.work.profiled_node", str(directory), "serve", *flags)
        cluster = stack.enter_context(running("raftkv", command=command))
        pids = [cluster.pid(name) or 0 for name in cluster.names]
        yield measure.endpoints_leader_first(cluster), Meter(stack, directory, pids)


def count_work(kinds: Sequence[str], count: int) -> dict[str, Figures]:
    """Return the mean work of each kind of request at the three members, without users and with them."""
    with _metered() as (_, meter):
        time.sleep(IDLE_S)  # A new cluster still stores its version and its members' profiles.
        rows = {IDLE: meter.of_idle_second()}
    with _metered(*RARE_HEARTBEATS) as (endpoints, meter):
        for user in ("", "worker"):
            with ExitStack() as clients:
                callers = [Caller(clients, endpoint, user=user) for endpoint in endpoints]
                for kind in kinds:
                    found = [meter.of_request(caller.request(kind), count) for caller in callers]
                    title = f"{kind}, with users" if user else kind
                    rows[title] = {name: statistics.fmean(one[name] for one in found) for name in rows[IDLE]}
                    note(f"{title}: {rows[title]['calls']:,.0f} Python calls")
                if not user:
                    callers[0].enable_users("worker")
    return rows


@benchmark("work")
@option("--kind", "names", multiple=True, type=click.Choice(list(NAMES)), help="Repeatable.  [default: all kinds]")
@option(
    "--requests", "count", type=click.IntRange(1), default=20, help="Number of requests of each kind at each member."
)
@option("--against", type=click.Choice(["release"]), help=f"Also count the work of the last release ({LAST_RELEASE}).")
def main(names: Sequence[str], count: int, against: str | None) -> Result:
    """Count the Python calls, passes through the node, system calls and Raft messages of three members, each with a
    watch: for each kind of lone request, and for an idle second.

    \b
    python -m benchmarks.work --against release
    python -m benchmarks.work --kind get --kind compare-and-put
    """  # noqa: D301 - click reads the \b
    if missing := missing_for_tracing():
        raise click.ClickException(f"this benchmark needs {missing}")
    rows = count_work([NAMES[name] for name in names or NAMES], count)
    shown, figures = rows, {"rows": rows}
    if against:
        with release_environment() as release:
            try:
                result = run(
                    f"benchmarks.work --requests={count} {each('--kind', ' '.join(names))}", RUN_S_MAX, release
                )
            except NoResult as error:
                raise click.ClickException(f"release {LAST_RELEASE}: {error}") from None
        theirs = figures["release"] = result["rows"]
        shown = {}
        for title, row in rows.items():
            shown |= {title: row, f"{title}: release {LAST_RELEASE}": theirs[title]}
    return Result(figures, table("all three members", TOTALS | {package: package for package in PACKAGES}, shown))


if __name__ == "__main__":
    main()
