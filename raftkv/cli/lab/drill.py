"""``raftkv drill``: flags, output, exit code and Ctrl-C. The drill itself is in ``raftkv.lab.drill``.

A *drill* injects faults into a running cluster, and checks how it recovers. The `Target` is that cluster, and a
`Breaker` injects and heals the faults. A *zone* is an availability zone.
"""

from __future__ import annotations

import asyncio
import json
import signal
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from raftkv.cli.exits import Exit, Failure
from raftkv.cli.lab.drill_schedule import Every, SignIn, Windows, keep_drilling
from raftkv.cli.lazy import command
from raftkv.cli.options import Duration, Settings, flag, settings_of
from raftkv.errors import RaftkvError
from raftkv.lab.drill.options import DEFAULT_PREFIX, FAULTS, HALF, IDLE, ZONE_FAULTS, Options
from raftkv.lab.drill.schedule import EXPECTED, Window

if TYPE_CHECKING:
    from raftkv.lab.cluster import LocalCluster
    from raftkv.lab.drill.faults import Breaker
    from raftkv.lab.drill.run import Drill
    from raftkv.lab.drill.target import Target

DEFAULT_LOCAL = Path(".raftkv/local")
ALL = "all"

EXAMPLES = """
raftkv cluster up && raftkv drill                                 kill the leader of a local cluster
raftkv drill --fault crash --fault hang --rounds 3 --max-outage 1s
raftkv cluster up -- --enable-drills
raftkv drill --fault all --load half --report drill.html          inject all faults under load, and write a report
raftkv cluster up --nodes 6 --zones a,b,c -- --voters 3
raftkv drill --each-zone --fault all                              crash, hang and cut off each zone in turn
raftkv --endpoints 10.0.0.1:2379,10.0.0.2:2379 drill --fault transfer --json
    test a cluster on other hosts; crash, hang, partition and disk faults need nodes that run with --enable-drills
raftkv --endpoints 10.0.0.1:2379,10.0.0.2:2379 drill --every 30d --window 'Sat,Sun 02:00-04:00'
    repeat the drill until Ctrl-C; if several hosts run this command, one of them is elected to run the drills

Faults: """ + "".join(f"\n  {name:<18}{what}" for name, what in FAULTS.items())


class Load(click.ParamType):  # type: ignore[type-arg]  # Not generic in older clicks.
    """Type of the flag --load, which is `idle`, `half` or a number of writes per second."""

    name = "load"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str | float:
        if value in (IDLE, HALF):
            return str(value)
        try:
            rate = float(value)
        except ValueError:
            rate = 0.0
        if not 0 < rate <= 1_000_000:
            self.fail(
                f'"{value}" is not a load; allowed: {IDLE}, {HALF}, or up to 1000000 writes per second', param, ctx
            )
        return rate


class Prefix(click.ParamType):  # type: ignore[type-arg]
    """Type of the flag --prefix: a key prefix of 1 to 256 bytes."""

    name = "prefix"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        if not value or len(value.encode()) > 256:
            self.fail("the prefix must have 1 to 256 bytes, because the drill deletes all keys under it", param, ctx)
        return str(value)


@command("drill", examples=EXAMPLES)
@click.option(
    "--fault",
    "faults",
    multiple=True,
    type=click.Choice([*FAULTS, ALL]),
    help="Fault to inject into the leader or the zone; repeatable.  [default: crash; with --every: transfer, or partition of a zone]",
)
@click.option(
    "--zone",
    "zones",
    multiple=True,
    metavar="NAME",
    help=f"Hit all members of this zone at once, instead of the leader; repeatable, for one zone after another. Faults: {', '.join(ZONE_FAULTS)}.",
)
@flag("--each-zone", help="Hit each zone of the cluster, one after another.")
@click.option(
    "--rounds",
    type=click.IntRange(1, 1000),
    default=1,
    show_default=True,
    help="Number of times that each fault is injected.",
)
@click.option(
    "--max-outage",
    type=Duration(),
    default="2s",
    show_default=True,
    help="Maximum time without a successful write or read, or an event of a resumed watch; the drill fails if an outage is longer.",
)
@click.option(
    "--load",
    type=Load(),
    default=IDLE,
    show_default=True,
    help="Background load: idle (none), half (of the maximum write rate), or a number of writes per second.",
)
@click.option(
    "--prefix",
    type=Prefix(),
    default=DEFAULT_PREFIX,
    show_default=True,
    help="Prefix of the test keys, which are deleted at the end.",
)
@click.option(
    "--local",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    envvar="RAFTKV_LOCAL_DIR",
    help=f"Directory of a local cluster of `raftkv cluster`.  [default: {DEFAULT_LOCAL} if it exists, without --endpoints]",
)
@click.option(
    "--every", type=Every(), metavar="TIME", help="Repeat the drill at this interval, such as 30d, 2w or 12h."
)
@click.option(
    "--window",
    type=Windows(),
    metavar="TIMES",
    help=f"With --every: time window in which drills may start, such as {EXPECTED}.",
)
@flag("--json", "as_json", help="Print JSON, as with -w json.")
@click.option(
    "--report", type=click.Path(dir_okay=False, writable=True, path_type=Path), help="Write a report to this HTML file."
)
def drill(
    ctx: click.Context,
    faults: tuple[str, ...],
    zones: tuple[str, ...],
    each_zone: bool,
    rounds: int,
    max_outage: float,
    load: str | float,
    prefix: str,
    directory: Path | None,
    every: float | None,
    window: Window | None,
    as_json: bool,
    report: Path | None,
) -> None:
    """Inject faults into the leader or a whole zone, and check how the cluster recovers.

    In each round, the command injects a fault into the leader and then ends the fault, while test clients read and
    write keys with a separate prefix. The result shows how long clients could not read or write, how long a watch was
    silent that resumed from the oldest kept revision, whether a lease survived, whether acknowledged writes were lost,
    whether the history of the clients is linearizable, and whether all nodes have the same data. The exit code is
    0 only if every round passed all checks, the other members took over during the fault, and no outage was longer than
    --max-outage.

    A zone is hit only if the other members keep a quorum, and have caught up. Otherwise the drill fails without a fault.
    """
    if report is not None and not report.absolute().parent.is_dir():
        raise Failure(f"--report: there is no directory {report.absolute().parent}", Exit.USAGE)
    if window is not None and every is None:
        raise Failure("--window requires --every", Exit.USAGE)
    if zones and each_zone:
        raise Failure("--zone and --each-zone exclude each other", Exit.USAGE)
    hits_zones = bool(zones) or each_zone
    faults = _requested(faults, hits_zones=hits_zones, is_scheduled=every is not None)
    settings = settings_of(ctx)
    as_json |= settings.write_out == "json"
    cluster = _local_cluster(settings, directory)
    sign_in = _sign_in(settings, cluster)

    def once() -> int:
        with sign_in():
            # The members might have changed since the last drill.
            target, breaker = _target(settings, cluster, max_outage)
            hit = _zones(target, zones, each_zone=each_zone)
            options = Options(
                faults=_chosen(faults, target, hit, breaker),
                zones=hit,
                rounds=rounds,
                max_outage_s=max_outage,
                load=load,
                prefix=prefix,
            )
            return _run(options, target, breaker, cluster, as_json=as_json, report=report)

    if every is not None:
        with sign_in():
            target, _ = _target(settings, cluster, max_outage)
            _zones(target, zones, each_zone=each_zone)  # Refuse an unknown zone now, and not when a drill is due.
        keep_drilling(target, once, sign_in, every_s=every, window=window, hits_zones=hits_zones)
    if status := once():
        ctx.exit(status)


def _sign_in(settings: Settings, cluster: LocalCluster | None) -> SignIn:
    """Return a function that logs in as the user given by --user. Each drill logs in again, because a login can expire
    between two drills.
    """
    from raftkv.cli.clients import addresses_of, login_of_settings, tls_of_settings
    from raftkv.lab.cluster.access import signed_in

    login = login_of_settings(settings)
    if cluster is not None:
        endpoints, tls = list(cluster.endpoints.values()), cluster.tls
    else:
        endpoints, tls = list(addresses_of(settings)), tls_of_settings(settings)
    return lambda: signed_in(endpoints, tls, login, settings.order)


def _local_cluster(settings: Settings, directory: Path | None) -> LocalCluster | None:
    """Return the local cluster in `directory`. Without a directory, return the default local cluster if it exists and
    --endpoints does not name another cluster.
    """
    from raftkv.cli.clients import addresses_of
    from raftkv.lab.cluster import LocalCluster, state

    if directory is not None:
        return LocalCluster.load(directory)
    if not state.exists(DEFAULT_LOCAL):
        return None
    cluster = LocalCluster.load(DEFAULT_LOCAL)
    is_default = settings.endpoints == Settings().endpoints
    return cluster if is_default or set(addresses_of(settings)) <= set(cluster.endpoints.values()) else None


def _target(settings: Settings, cluster: LocalCluster | None, max_outage_s: float) -> tuple[Target, Breaker]:
    from raftkv.cli.clients import addresses_of, tls_of_settings
    from raftkv.lab.drill.faults import LocalBreaker, RemoteBreaker
    from raftkv.lab.drill.target import discover

    if cluster is not None:
        target = discover(list(cluster.endpoints.values()), cluster.tls, settings.order)
        return target, LocalBreaker(cluster, target)
    target = discover(addresses_of(settings), tls_of_settings(settings), settings.order)
    return target, RemoteBreaker(target, max_outage_s=max_outage_s)


def _zones(target: Target, names: Sequence[str], *, each_zone: bool) -> tuple[str, ...]:
    from raftkv.lab.drill.target import require_state
    from raftkv.lab.drill.zone_check import chosen_zones

    return chosen_zones(require_state(target), names) if names or each_zone else ()


def _requested(faults: tuple[str, ...], *, hits_zones: bool, is_scheduled: bool) -> tuple[str, ...]:
    """Check the values of --fault, or return the default. That of a scheduled drill needs no restart of a member."""
    for fault in faults:
        if hits_zones and fault not in (*ZONE_FAULTS, ALL):
            raise Failure(f"--fault {fault} cannot hit a zone; allowed: {', '.join(ZONE_FAULTS)}, {ALL}", Exit.USAGE)
    mildest = "partition" if hits_zones else "transfer"
    return faults or (mildest if is_scheduled else "crash",)


def _chosen(faults: Sequence[str], target: Target, zones: Sequence[str], breaker: Breaker) -> tuple[str, ...]:
    """Return the faults to inject. For `all`, skip those that this cluster does not support, and print why."""
    from raftkv.lab.drill.run import possible_victims

    if ALL not in faults:
        return tuple(dict.fromkeys(faults))
    found = []
    names = possible_victims(target, zones)
    for fault in ZONE_FAULTS if zones else FAULTS:
        obstacle = breaker.obstacle(fault, names)
        if obstacle is None:
            found.append(fault)
        else:
            click.echo(f"skipping {fault}: {obstacle}", err=True)
    if not found:
        raise Failure("no fault can be injected", Exit.FAILED)
    return tuple(found)


def _run(
    options: Options,
    target: Target,
    breaker: Breaker,
    cluster: LocalCluster | None,
    *,
    as_json: bool,
    report: Path | None,
) -> int:
    """Run the drill, print the result, and return the exit code."""
    from rich.console import Console

    from raftkv.lab.drill import report as pages
    from raftkv.lab.drill.guard import start_guard
    from raftkv.lab.drill.run import Drill
    from raftkv.lab.drill.verdict import is_passed
    from raftkv.lab.drill.view import Progress, open_view, table

    # The guard is a process that heals the local cluster if this one dies.
    guard = start_guard(cluster.directory) if cluster is not None else None
    drill_error: RaftkvError | None = None
    signalled = threading.Event()
    console = Console(stderr=True)
    try:
        with open_view(console, is_live=console.is_terminal) as view:
            drill = Drill(options, target, breaker, Progress(view))
            try:
                with suppress(asyncio.CancelledError):
                    asyncio.run(_until_signalled(drill, signalled))
            except RaftkvError as error:
                drill_error = error
    finally:
        if guard is not None:
            guard.dismiss()
    if as_json:
        click.echo(json.dumps(pages.as_json(options, target, drill.rounds, drill.planned, drill.warnings), indent=1))
    elif drill.rounds:
        Console(width=None if sys.stdout.isatty() else 180).print(table(drill.rounds))
    if report is not None and drill.rounds:
        report.write_text(pages.as_html(options, target, drill.rounds, drill.planned, drill.warnings), encoding="utf-8")
    for warning in drill.warnings:
        click.echo(f"Warning: {warning}", err=True)
    for left in drill.left_behind:
        click.echo(left, err=True)
    if signalled.is_set():
        click.echo("interrupted: the drill has stopped", err=True)
        return Exit.INTERRUPTED
    if drill_error is not None:
        raise drill_error
    return Exit.OK if is_passed(drill.rounds, drill.planned) else Exit.FAILED


async def _until_signalled(drill: Drill, signalled: threading.Event) -> None:
    """Run the drill. The first Ctrl-C or SIGTERM ends the drill cleanly; later signals have no effect.

    A signal can still arrive after the drill has ended, as long as the event loop is open. The caller must therefore
    read `signalled` only after the event loop is closed.

    Raises:
        asyncio.CancelledError: a signal has ended the drill.
    """
    work = asyncio.ensure_future(drill.run())
    loop = asyncio.get_running_loop()

    def end() -> None:
        if not signalled.is_set():
            signalled.set()
            click.echo("healing all faults, please wait", err=True)
            work.cancel()

    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, end)
    await work
