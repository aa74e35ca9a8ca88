"""`raftkv bench`: measures the rate and latency of a running cluster. `raftkv.lab.bench` does the work.

A run has *callers*, which each make one call at a time. It first inspects the store, and gets an *allowance*: how much
it may write (`raftkv.lab.bench.allowance`).
"""

from __future__ import annotations

import asyncio
import os
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

import click

from raftkv.cli.backup.common import confirm
from raftkv.cli.clients import addresses_of, target_of
from raftkv.cli.exits import AlreadyReported, Exit, Failure, bad_arguments
from raftkv.cli.lazy import command
from raftkv.cli.options import Duration, Integer, OneOf, Settings, flag, wants_json
from raftkv.cli.progress import Progress, bar
from raftkv.cli.signals import stopping_gracefully
from raftkv.cli.tables import printable
from raftkv.cli.units import parse_size
from raftkv.errors import PermissionDenied, RequestError
from raftkv.lab.bench import html_report, summary
from raftkv.lab.bench.allowance import revisions_warning
from raftkv.lab.bench.caveats import usable_cores
from raftkv.lab.bench.inspection import Inspection, inspect
from raftkv.lab.bench.keyspace import ROOT, remove_keys
from raftkv.lab.bench.measurement import Measurement
from raftkv.lab.bench.result import ALL, Figures, Result
from raftkv.lab.bench.target import Target
from raftkv.lab.bench.workloads import WORKLOADS, Plan
from raftkv.net.login_file import LOGIN_IN_VARIABLE
from raftkv.wording import size_text

EXAMPLES = """
raftkv bench
raftkv bench --workload put --callers 1000 --batch
raftkv bench --workload b --rate 500 --duration 5m
raftkv bench --endpoints etcd-1:2379 -w json > etcd.json
raftkv bench --compare etcd.json --report bench.html
"""
DEFAULT_PROCESSES_MAX: Final = 4
VALUE_BYTES_MAX: Final = 64 << 20


def _size(_ctx: click.Context, _option: click.Parameter, text: str | None) -> int | None:
    if text is None:
        return None
    try:
        return int(text) if text.isdigit() else parse_size(text)
    except ValueError:
        raise click.BadParameter(f'"{text}" is not a size, such as 256, 4KB or 200MB') from None


def _writable(_ctx: click.Context, _option: click.Parameter, path: Path | None) -> Path | None:
    """Refuse a wrong path now, and not after the run."""
    if path is not None and (path.is_dir() or not (path.parent.is_dir() and os.access(path.parent, os.W_OK))):
        raise click.BadParameter(f'"{path}" is not a file in a writable directory')
    if path is not None and path.suffix == ".json":  # It might be a saved result.
        raise click.BadParameter(f'"{path}" would get HTML; name it FILE.html, or use -w json')
    return path


def _saved_run(_ctx: click.Context, _option: click.Parameter, path: Path | None) -> summary.Runs:
    try:
        return {} if path is None else {click.format_filename(path.name): Result.from_json(path.read_bytes())}
    except ValueError as error:
        raise click.BadParameter(f'"{path}" is not the output of raftkv bench -w json: {error}') from None


@command("bench", examples=EXAMPLES)
@click.option(
    "--workload",
    type=OneOf(*WORKLOADS),
    default="a",
    metavar="NAME",
    help="get, put, or one of YCSB's: a (half puts), b (5 % puts), c (only gets), d (gets of new keys), e (scans), "
    "f (read-modify-write).  [default: a]",
)
@click.option("--duration", "duration_s", type=Duration(), default="20s", help="Time to measure.  [default: 20s]")
@click.option(
    "--rate",
    type=Integer(),
    default=0,
    help="Calls per second. Latency then counts from the time at which a call was due.  [default: full speed]",
)
@click.option("--keys", type=Integer(minimum=1), default=10_000, help="Number of keys.  [default: 10000]")
@click.option(
    "--value-size",
    "value_bytes",
    callback=_size,
    default="256",
    metavar="SIZE",
    help="Size of a value, in bytes or as in 4KB.  [default: 256]",
)
@click.option(
    "--callers", type=click.IntRange(1, 10_000), default=64, metavar="INTEGER", help="Concurrent calls.  [default: 64]"
)
@click.option(
    "--processes",
    type=click.IntRange(1, 64),
    metavar="INTEGER",
    help=f"Processes that share the callers.  [default: half of the cores, up to {DEFAULT_PROCESSES_MAX}]",
)
@click.option("--seed", type=Integer(), default=1, help="Determines the sequence of calls and keys.  [default: 1]")
@flag("--batch", help="Send concurrent calls in batches, as the Python client does. etcd takes none.")
@click.option(
    "--space",
    callback=_size,
    metavar="SIZE",
    help="Stop before the run's keys and history exceed this size.  [default: a safe share of the quota]",
)
@click.option(
    "--report",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    callback=_writable,
    help="Write an HTML page with charts to this file.",
)
@click.option(
    "--compare",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    callback=_saved_run,
    help="Show a result that was saved with -w json beside this one.",
)
@flag("--yes", "-y", help="Do not ask before running at full speed beside other keys, or displacing old history.")
def bench(
    settings: Settings, space: int | None, report: Path | None, compare: summary.Runs, yes: bool, **options: Any
) -> None:
    """Measure the rate and latency of a running cluster of raftkv or etcd.

    It writes below a new prefix in raftkv-bench/, and removes its keys, also after Ctrl-C. It never compacts, and
    stops early if its history would take too much space. Its user needs read and write access to that prefix.
    --command-timeout applies to each call.

    The exit code is 1 if an answer was wrong, no call succeeded, or the keys could not be removed.
    """
    is_json = wants_json(settings)
    plan = _plan_of(**options)
    target = target_of(settings)
    inspection = _inspect(settings, target, plan, space)
    progress = Progress()
    measurement = Measurement(
        target, plan, inspection, lambda step, done, total, unit: progress.show(bar(step, done, total, unit=unit))
    )
    _get_consent(target, plan, inspection, is_confirmed=yes)

    with stopping_gracefully(lambda: measurement.stop("it was interrupted")):
        progress.tell(f"If this run is killed, remove its keys with: {_removal(settings, measurement.prefix)}")
        with progress:
            try:
                result = asyncio.run(measurement.run())
            finally:
                progress.show("removing the keys")
                is_clean = asyncio.run(_clean_up(settings, target, measurement.prefix, progress))
        if result is None:
            raise click.Abort
        _present(result, compare, report, is_json=is_json)
        _check_calls(result.calls[ALL])
        if not is_clean:
            raise AlreadyReported


def _get_consent(target: Target, plan: Plan, inspection: Inspection, *, is_confirmed: bool) -> None:
    risks = []
    if inspection.allowance.displaces_history:
        risks.append(
            f"The store is almost full, so this run displaces up to {size_text(inspection.allowance.budget_bytes)} of "
            "its oldest history. The store drops history in steps of about 5 % of its limit."
        )
    if inspection.might_have_other_keys and not (plan.rate or is_confirmed):
        risks.append("An application might use this store, and full speed would slow it down. --rate limits the load.")
    if inspection.allowance.retained_revisions:
        # The retention still holds, so only warn. A question would stop a script that runs in a terminal.
        click.echo(revisions_warning(inspection.allowance.retained_revisions), err=True)
    if risks:
        cluster = summary.cluster_text(len(inspection.member_names), target.endpoints)
        click.echo("\n".join([f"This is {printable(cluster)}.", *risks]), err=True)
        confirm("Run anyway?" if plan.rate else "Run at full speed?", is_confirmed=is_confirmed)


def _check_calls(calls: Figures) -> None:
    if calls.wrong:
        raise Failure(f"{calls.wrong:,} of {calls.count:,} answers were wrong")
    if calls.failed + calls.unknown == calls.count:
        raise Failure("no call succeeded")


def _plan_of(processes: int | None, callers: int, **options: Any) -> Plan:
    processes = processes or max(1, min(len(usable_cores()) // 2, DEFAULT_PROCESSES_MAX, callers))
    plan = Plan(processes=processes, callers=callers, **options)
    if processes > callers:
        raise bad_arguments(f"--processes is {processes}; allowed: at most --callers, which is {callers}")
    if plan.value_bytes > VALUE_BYTES_MAX:
        raise Failure(f"--value-size is {plan.value_bytes}; allowed: up to {VALUE_BYTES_MAX >> 20}MB", Exit.USAGE)
    return plan


def _inspect(settings: Settings, target: Target, plan: Plan, space_bytes: int | None) -> Inspection:
    try:
        inspection = asyncio.run(inspect(target, plan, space_bytes))
    except PermissionDenied as error:
        needs = f"a run needs read and write access to {settings.namespace}{ROOT.decode()}"
        advice = "grant that, or else pass the user's prefix as --namespace, where its application sees the run's keys"
        raise Failure(f"{error.message}; {needs}; {advice}") from None
    for prefix in inspection.other_runs:
        click.echo(f"Another run has keys. If it has ended, remove them with: {_removal(settings, prefix)}", err=True)
    return inspection


async def _clean_up(settings: Settings, target: Target, prefix: bytes, progress: Progress) -> bool:
    """Remove the keys of a run, and return whether that has worked."""
    try:
        async with target.client() as kv:
            await remove_keys(kv, prefix)
    except RequestError as error:
        progress.tell(f"Error: keys might be left ({error}); remove them with: {_removal(settings, prefix)}")
        return False
    return True


def _removal(settings: Settings, prefix: bytes) -> str:
    """Return the command line that deletes the keys of a run. It contains no password or token."""
    values = {
        "--endpoints": ",".join(addresses_of(settings)),
        "--login": "" if settings.login == LOGIN_IN_VARIABLE else settings.login,
        "--secret-file": "" if settings.login else settings.secret_file,
        "--cacert": settings.cacert,
        "--cert": settings.cert,
        "--key": settings.key,
        "--insecure-skip-tls-verify": "true" if settings.insecure_skip_tls_verify else "",
        "--user": settings.user.partition(":")[0],
    }
    flags = shlex.join(f"{name}={value}" for name, value in values.items() if value)
    # The prefix is quoted, so that a line that was copied only in part cannot delete a shorter one.
    return f"{settings.program} {flags} del --prefix '{prefix.decode()}'"


def _present(result: Result, saved: summary.Runs, report: Path | None, *, is_json: bool) -> None:
    runs = {"this run": result, **saved}
    try:
        click.echo(result.to_json() if is_json else "\n".join(map(printable, _lines(runs))))
        for warning in summary.warnings(runs):
            click.echo(f"warning: {printable(warning)}", err=True)
    finally:  # Ctrl-C also ends the reader of a pipe.
        if report is not None:
            report.write_text(html_report.page(runs), encoding="utf-8")
            click.echo(f"The report is in {click.format_filename(report)}", err=True)


def _lines(runs: summary.Runs) -> Iterator[str]:
    for label, result in runs.items():
        if len(runs) > 1:
            yield f"{label}:"
        yield from summary.description(result)
        yield ""
    rows = summary.table(runs)
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    first_figure = len(widths) - len(summary.FIGURE_HEADINGS)
    for row in rows:
        names = map(str.ljust, row[:first_figure], widths)
        yield "  ".join([*names, *map(str.rjust, row[first_figure:], widths[first_figure:])])
    if events := list(summary.events(runs)):
        yield from ("", *events)
