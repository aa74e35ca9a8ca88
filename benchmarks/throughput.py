"""Measure operations per second and their latency on three nodes of this host, on raftkv and etcd in turns.

The benchmark has two load generators:

- `client` is one Python program with many concurrent callers. For raftkv, the callers use raftkv's own client. etcd is
  measured with the same client, which makes unary calls to etcd, and with a plain grpc.aio client. The ratio compares
  raftkv with the faster of these two clients.
- `h2load` is a load generator in C, which makes unary calls. h2load sends the same bytes to both systems.

The load generator and the three nodes share this host, so compare only figures of the same run. Both systems run with
their default settings, and sync each acknowledged write to the disks of a majority.
"""

from __future__ import annotations

import re
import statistics
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

import click
import uvloop

from benchmarks.harness import measure
from benchmarks.harness.runner import Result, against_option, benchmark, numbers, option
from benchmarks.harness.systems import note, running, turns
from benchmarks.loads import h2load
from benchmarks.loads.load import KEYS, OPERATIONS, VALUE_BYTES, Load, Seen, compact_cluster, fill_cluster, load_cluster
from raftkv.cli.options import FiniteRange
from raftkv.lab.cluster import LocalCluster
from raftkv.net.client_tls import ClientTls

WRITES = ("put", "mixed", "txn")
CLIENT_NAMES = {"client": "raftkv's client", "grpc": "grpc.aio", "h2load": "h2load"}


@dataclass(frozen=True, kw_only=True)
class Case:
    """A load to measure. For h2load, `callers` counts connections, and `streams` the streams of each."""

    operation: str
    generator: str
    callers: int
    streams: int = 1

    @property
    def size(self) -> str:
        return f"{self.callers}x{self.streams}" if self.generator == "h2load" else str(self.callers)


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The settings that all runs share."""

    seconds: float
    warmup_s: float
    spread: bool
    tls: bool


def cases_of(
    operations: Sequence[str],
    generators: Sequence[str],
    callers: Sequence[int],
    combinations: Sequence[tuple[int, int]],
) -> list[Case]:
    """Return every supported combination of operation, generator and size."""
    found = []
    for operation in operations:
        if "client" in generators:
            found += [Case(operation=operation, generator="client", callers=number) for number in callers]
        if "h2load" in generators and operation in h2load.OPERATIONS:
            found += [
                Case(operation=operation, generator="h2load", callers=connections, streams=streams)
                for connections, streams in combinations
            ]
    return found


def clients_of(system: str, case: Case) -> list[str]:
    """Return the clients with which to measure a system."""
    if case.generator == "h2load":
        return ["h2load"]
    return ["client"] if system == "raftkv" else ["grpc", "client"]


def one_run(cluster: LocalCluster, case: Case, client: str, settings: Settings) -> dict[str, Any]:
    """Run one load, and return its results with the nodes' memory, processor time and disk space."""
    endpoints = measure.endpoints_leader_first(cluster)
    measure.wait_until_quiet(cluster)
    before, nodes_before = measure.leadership(cluster), measure.figures(cluster)
    seen = _loaded(endpoints, case, client, settings, cluster.tls)
    after, nodes = measure.leadership(cluster), measure.figures(cluster)
    if case.operation in WRITES:
        uvloop.run(compact_cluster(endpoints, cluster.tls))
    missing = measure.missing_revisions(before, after, acknowledged=seen.writes_in_all, failed=seen.failed_in_all)
    cpu_s = sum(node.cpu_s for node in nodes) - sum(node.cpu_s for node in nodes_before)
    return {
        **{name: round(value, 2) if isinstance(value, float) else value for name, value in asdict(seen).items()},
        "per_s": round(seen.per_s, 1),
        "elections": after.term - before.term,
        "missing_revisions": missing,
        "nodes_cpu_s": round(cpu_s, 1),
        "nodes": [asdict(node) for node in nodes],
    }


def _loaded(endpoints: list[str], case: Case, client: str, settings: Settings, tls: ClientTls | None) -> Seen:
    seconds, warmup_s = settings.seconds, settings.warmup_s
    if client == "h2load":
        generator = h2load.H2load(
            operation=case.operation,
            connections=case.callers,
            streams=case.streams,
            seconds=seconds,
            warmup_s=warmup_s,
            tls=tls,
        )
        try:
            return generator.run(endpoints if settings.spread else endpoints[:1])
        except h2load.H2loadError as error:
            raise click.ClickException(str(error)) from None
    load = Load(operation=case.operation, callers=case.callers, seconds=seconds, warmup_s=warmup_s)
    return uvloop.run(load_cluster(client, endpoints, load, spread=settings.spread))


def measure_all(
    systems: Sequence[str], cases: Sequence[Case], repeats: int, settings: Settings
) -> dict[tuple[Case, str, str], list[dict[str, Any]]]:
    """Measure every case `repeats` times on each system in turn, each time on newly filled nodes."""
    found: dict[tuple[Case, str, str], list[dict[str, Any]]] = {}
    for turn, system in turns(systems, repeats):
        with running(system, tls=settings.tls) as cluster:
            uvloop.run(fill_cluster(measure.endpoints_leader_first(cluster), KEYS, tls=cluster.tls))
            for case in cases:
                for client in clients_of(system, case):
                    run = one_run(cluster, case, client, settings)
                    found.setdefault((case, system, client), []).append(run)
                    note(f"{turn + 1}/{repeats} {row_line(summary((case, system, client), [run]))}")
    return found


def summary(key: tuple[Case, str, str], runs: list[dict[str, Any]]) -> dict[str, Any]:
    """Return one row of the result, with the median and spread of the runs."""
    case, system, client = key
    errors: dict[str, int] = {}
    for run in runs:
        for text, count in run["errors"].items():
            errors[text] = errors.get(text, 0) + count
    return {
        "operation": case.operation,
        "generator": case.generator,
        "size": case.size,
        "system": system,
        "client": client,
        **{name: _spread([run[name] for run in runs]) for name in ("per_s", "p50_ms", "p99_ms", "longest_gap_ms")},
        "errors": errors,
        "elections": sum(run["elections"] for run in runs),
        "missing_revisions": sum(run["missing_revisions"] for run in runs),
        "runs": runs,
    }


def _spread(values: Sequence[float]) -> dict[str, float]:
    return {"median": statistics.median(values), "min": min(values), "max": max(values)}


def ratios(rows: Sequence[dict[str, Any]]) -> dict[str, float]:
    """For each load, return raftkv's median rate divided by that of the other system's faster client."""
    found = {}
    for mine in rows:
        if mine["system"] != "raftkv":
            continue
        load = tuple(mine[name] for name in ("operation", "generator", "size"))
        others = [
            row["per_s"]["median"]
            for row in rows
            if row["system"] != "raftkv" and tuple(row[name] for name in ("operation", "generator", "size")) == load
        ]
        if others and max(others):
            found[" ".join(load)] = round(mine["per_s"]["median"] / max(others), 2)
    return found


def row_line(row: dict[str, Any]) -> str:
    """Return one row of the result as text."""
    rate, spread = row["per_s"], f"({row['per_s']['min']:,.0f} to {row['per_s']['max']:,.0f})"
    return (
        f"{row['operation']:<16} {row['size']:>7}  {row['system']:<7} {CLIENT_NAMES[row['client']]:<16}"
        f"{rate['median']:>9,.0f}/s {spread:<20} p50 {row['p50_ms']['median']:>8.2f} ms  p99 {row['p99_ms']['median']:>8.2f} ms"
        f"  longest gap {row['longest_gap_ms']['max']:>6.0f} ms  errors {sum(row['errors'].values())}"
        f"  elections {row['elections']}  missing {row['missing_revisions']}"
    )


def report(result: dict[str, Any]) -> list[str]:
    lines = [f"load: {result['load']}", ""]
    for row in result["rows"]:
        lines.append(row_line(row))
        lines += [f"    {count} x {text}" for text, count in row["errors"].items()]
    if result["ratios"]:
        lines += ["", "raftkv / etcd, operations a second, medians (etcd by its faster client):"]
        lines += [f"  {load:<32} {ratio:>6.2f}" for load, ratio in result["ratios"].items()]
    lines += ["", "nodes after the last run:"]
    last = {row["system"]: row["runs"][-1]["nodes"] for row in result["rows"]}
    lines += [f"  {system} {measure.node_line(node)}" for system, nodes in last.items() for node in nodes]
    return lines


def combinations_of(_ctx: click.Context, _parameter: click.Parameter, value: str) -> list[tuple[int, int]]:
    """Read ``1x1,64x4``."""
    if re.fullmatch(r"[1-9]\d*x[1-9]\d*(,[1-9]\d*x[1-9]\d*)*", value) is None:
        raise click.BadParameter(f"{value!r} is not a list of connections and streams such as 1x1,64x4")
    pairs = (word.split("x") for word in value.split(","))
    return [(int(connections), int(streams)) for connections, streams in pairs]


@benchmark("throughput")
@against_option
@option(
    "--operation",
    "operations",
    multiple=True,
    type=click.Choice(OPERATIONS),
    default=["put"],
    help="Operation to measure; you can repeat this flag. mixed makes nine gets for each put, and txn is a compare-and-swap of one key.",
)
@option(
    "--generator",
    "generators",
    multiple=True,
    type=click.Choice(["client", "h2load"]),
    default=["client"],
    help="Load generator; you can repeat this flag. client is a Python program, and h2load supports only put, get and get-serializable.",
)
@option("--callers", callback=numbers, default="1000", help="Numbers of concurrent callers in the Python program.")
@option(
    "--connections",
    callback=combinations_of,
    default=",".join(f"{c}x{s}" for c, s in h2load.COMBINATIONS),
    help="Numbers of h2load's connections, and of streams on each connection.",
)
@option("--seconds", type=FiniteRange(1), default=5, help="Duration of each run without its warm-up, in seconds.")
@option("--warm-up", type=FiniteRange(0), default=1, help="Duration of the warm-up before each run, in seconds.")
@option("--repeats", type=click.IntRange(1), default=3, help="Number of runs of each load on each system.")
@option(
    "--target",
    type=click.Choice(["leader", "any"]),
    default="leader",
    help="Send requests to the leader only, or distribute them over all nodes.",
)
@option("--tls", is_flag=True, help="Use TLS between h2load and the nodes.")
def main(
    systems: list[str],
    operations: Sequence[str],
    generators: Sequence[str],
    callers: list[int],
    connections: list[tuple[int, int]],
    seconds: float,
    warm_up: float,
    repeats: int,
    target: str,
    tls: bool,
) -> Result:
    """Measure the operations per second on three nodes, and their latency.

    The exit status is 1 if raftkv had an error, an election, or an acknowledged write without a revision.

    \b
    python -m benchmarks.throughput --against etcd --callers 1,16,64,256,1000
    python -m benchmarks.throughput --against etcd --generator h2load --operation put --operation get
    python -m benchmarks.throughput --operation mixed --operation txn --callers 64 --target any
    """  # noqa: D301 - click reads the \b
    if tls and "client" in generators:
        raise click.BadParameter("only with --generator h2load", param_hint="--tls")
    cases = cases_of(operations, generators, callers, connections)
    if not cases:
        raise click.ClickException(f"h2load does only {', '.join(h2load.OPERATIONS)}")
    settings = Settings(seconds=seconds, warmup_s=warm_up, spread=target == "any", tls=tls)
    load = (
        f"16-byte keys, {VALUE_BYTES}-byte values, {KEYS:,} keys (h2load: one), 3 nodes, to {target}{', with TLS' if tls else ''}; "
        f"medians of {repeats} runs of {seconds:g} s"
    )
    found = measure_all(systems, cases, repeats, settings)
    rows = [summary(key, found[key]) for key in sorted(found, key=lambda key: cases.index(key[0]))]
    figures = {"load": load, "rows": rows, "ratios": ratios(rows)}
    mine = [row for row in rows if row["system"] == "raftkv"]
    is_good = not any(row["errors"] or row["elections"] or row["missing_revisions"] for row in mine)
    return Result(figures, report(figures), is_good)


if __name__ == "__main__":
    main()
