"""`raftkv why`: explains changes of the leadership from the nodes' flight records.

The command requests the flight records of all endpoints, and then of all other members of the cluster. The output names
the members that do not answer. With --data-dir, records are read from disk, which also works for nodes that are
permanently down.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from raftkv.cli.answers import ask_each
from raftkv.cli.diagnosis.reports import impatient, text_of, urls_of, without_scheme
from raftkv.cli.exits import Failure, bad_arguments
from raftkv.cli.lazy import command
from raftkv.cli.options import ENVIRONMENT_PREFIXES, Integer, Settings, flag, given, settings_of
from raftkv.cli.units import parse_time
from raftkv.errors import RequestError, Unimplemented

if TYPE_CHECKING:
    from raftkv.cli.rpc import Connection

LAST_DEFAULT = 5

EXAMPLES = """
raftkv why                                      explain the last failovers
raftkv why --since 10m                          explain the failovers of the last ten minutes
raftkv why --last 1 --all                       show every event since the beginning of the last failover
raftkv why -w table
raftkv why --data-dir n1.raftkv --data-dir n2.raftkv      read the records from disk; the nodes may be down
"""


class Since(click.ParamType):  # type: ignore[type-arg]  # Not generic in older clicks.
    """Type of the flag --since, which is converted to seconds since 1970. The flag accepts a duration before now, a
    date with or without a time, or a time of day. The time of day `14:02` means the most recent 14:02.
    """

    name = "since"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        seconds = value if isinstance(value, float) else _moment(value)
        if seconds is None:
            self.fail(f'"{value}" is none of 10m, 14:02, 14:02:03, 2026-01-31, 2026-01-31T14:02:03', param, ctx)
        return seconds


def _moment(text: str) -> float | None:
    with suppress(ValueError):
        return time.time() - parse_time(text)
    with suppress(ValueError):
        return datetime.fromisoformat(text).astimezone().timestamp()
    now = datetime.now()
    with suppress(ValueError):
        today = datetime.fromisoformat(f"{now.date().isoformat()}T{text}")
        is_to_come = today.astimezone() > now.astimezone()
        return (today - timedelta(days=is_to_come)).astimezone().timestamp()
    return None


@dataclass(slots=True)
class Gathered:
    """The flight records that were read, and the errors of the members that did not answer."""

    records: dict[str, Any] = field(default_factory=dict)
    """Flight records (`raftkv.diagnosis.why.timeline.Record`) by member ID."""
    members: dict[str, tuple[str, tuple[str, ...]]] = field(default_factory=dict)
    """Names and client addresses of all members by ID, according to the members that have answered."""
    refusals: dict[str, RequestError] = field(default_factory=dict)
    """By endpoint."""


@command("why", "", examples=EXAMPLES)
@click.option(
    "--since",
    type=Since(),
    metavar="TIME",
    help="Show only events after this time, such as 10m (ten minutes ago), 14:02 or 2026-01-31T14:02:03.",
)
@click.option(
    "--last",
    type=Integer(minimum=1),
    metavar="N",
    help=f"Show only the last N failovers.  [default: {LAST_DEFAULT}; with --since: all]",
)
@flag("--all", "every_event", help="Show every event on its own line.")
@click.option(
    "--data-dir",
    "data_dirs",
    multiple=True,
    type=click.Path(path_type=Path),
    help="Read the flight record of a node from its data directory; repeatable. With --data-dir, running "
    "nodes are contacted only if --endpoints is given, too.",
)
@flag("--json", "as_json", help="Print JSON, as with -w json.")
def why(
    ctx: click.Context,
    arguments: tuple[str, ...],
    since: float | None,
    last: int | None,
    every_event: bool,
    data_dirs: tuple[Path, ...],
    as_json: bool,
) -> None:
    """Explain why the leader changed: the cause, the evidence, the votes and the outage.

    Every node records elections and failures with their evidence. The command merges the records of all members into
    one timeline. The command also works while some nodes are down, and lists them.
    """
    settings = settings_of(ctx)
    if arguments:
        raise bad_arguments("why command does not accept argument")

    from raftkv.cli.diagnosis.why_report import Report, printer
    from raftkv.diagnosis.why.incidents import absences, failovers
    from raftkv.diagnosis.why.narration import REPAIRS
    from raftkv.diagnosis.why.timeline import merge

    show = printer("json" if as_json else settings.write_out)
    gathered = Gathered()
    for path in data_dirs:
        _read(path, gathered)
    if not data_dirs or _wants_endpoints(ctx):
        _ask_everybody(settings, gathered)
    records = _checked(gathered)
    timeline = merge(records)
    found = failovers(timeline)
    away = absences(timeline, found)
    chosen = [one for one in found if since is None or (one.led_at or time.time()) >= since]
    kept = chosen[-(last or len(chosen) or 1) :] if since is not None or last else chosen[-LAST_DEFAULT:]
    begin = since if since is not None else 0.0
    if len(kept) < len(chosen):
        begin = max(begin, kept[0].began_at)
    show(
        Report(
            timeline=timeline,
            records=records,
            silent=_silent(gathered),
            failovers=kept,
            absences=[one for one in away if (one.back_at or one.began_at) >= begin],
            exchanges=[event for event in timeline.events if event.kind in REPAIRS and event.at >= begin],
            left_out=len(chosen) - len(kept),
            events=[event for event in timeline.events if event.at >= begin] if every_event else None,
        )
    )


def _wants_endpoints(ctx: click.Context) -> bool:
    """Return whether the user has given endpoints, by flag or environment variable."""
    return "endpoints" in given(ctx) or any(os.environ.get(f"{prefix}ENDPOINTS") for prefix in ENVIRONMENT_PREFIXES)


def _read(path: Path, gathered: Gathered) -> None:
    """Read the flight record of a node from its data directory.

    Raises:
        StorageError: the directory has no record.
        Failure: two directories have records of the same member.
    """
    from raftkv.diagnosis.why.timeline import parse_record
    from raftkv.storage.flight_file import read_lines

    record = parse_record(read_lines(path), source=str(path))
    member = record.member_id or str(path)
    if member in gathered.records:
        raise Failure(f"{gathered.records[member].source} and {path} both hold the record of {record.node}")
    gathered.records[member] = record


def _ask_everybody(settings: Settings, gathered: Gathered) -> None:
    """Request the flight records of the given endpoints, and then of all other members of the cluster."""
    settings = impatient(settings)
    asked = set(map(without_scheme, settings.endpoints))
    _ask(settings, settings.endpoints, gathered)
    others = [
        address
        for member, (_, addresses) in sorted(gathered.members.items())
        if member not in gathered.records
        for address in addresses
        if without_scheme(address) not in asked
    ]
    _ask(settings, others, gathered)


def _ask(settings: Settings, endpoints: Sequence[str], gathered: Gathered) -> None:
    """Request the flight records of several endpoints in parallel. If a member's record was already read from disk, the
    member's response replaces this record.
    """
    from raftkv.diagnosis.why.timeline import Bounds, parse_record

    def ask(connection: Connection) -> tuple[Any, float, float]:
        # The times before and after the next request show how much the member's clock can differ from this host's
        # clock. An earlier request opens the connection, so that the measured request takes less time. The shorter the
        # measured request, the more precise is the measured difference between the clocks.
        connection.member_list()
        sent = time.time()
        return connection.flight_record(), sent, time.time()

    for endpoint, outcome in zip(endpoints, ask_each(settings, endpoints, ask), strict=True):
        if isinstance(outcome, RequestError):
            gathered.refusals[endpoint] = outcome
            continue
        answer, sent, received = outcome
        member = f"{answer.header.member_id:x}"
        bounds = Bounds(at=answer.clock, low=answer.clock - received, high=answer.clock - sent)
        record = parse_record(answer.lines, source=endpoint, node=answer.name, is_cut=answer.is_cut, reader=bounds)
        gathered.records[member] = replace(record, member_id=member, cluster_id=f"{answer.header.cluster_id:x}")
        for one in answer.members:
            addresses = tuple(url.removeprefix("http://") for url in urls_of(one))
            gathered.members[f"{one.ID:x}"] = (one.name or f"{one.ID:x}", addresses)


def _checked(gathered: Gathered) -> list[Any]:
    """Return all flight records, after checking that there is at least one and that all belong to the same cluster.

    Raises:
        Failure: no node has answered, or the flight records belong to different clusters.
    """
    records = sorted(gathered.records.values(), key=lambda record: record.node)
    if not records:
        foreign = [at for at, error in gathered.refusals.items() if isinstance(error, Unimplemented)]
        if foreign:
            raise Failure(f"{', '.join(foreign)}: not a raftkv server, or an old one: it keeps no flight record")
        raise Failure("no node answers: " + "; ".join(f"{at}: {_text(e)}" for at, e in gathered.refusals.items()))
    clusters = {record.cluster_id: record.node for record in records if record.cluster_id}
    if len(clusters) > 1:
        told = ", ".join(f"{node} is of cluster {cluster}" for cluster, node in clusters.items())
        raise Failure(f"these nodes are of different clusters: {told}")
    return records


def _silent(gathered: Gathered) -> dict[str, str]:
    """Return the members without a flight record, and the reason for each. Endpoints that belong to no known member are
    included.
    """
    silent: dict[str, str] = {}
    told: set[str] = set()
    refusals = {without_scheme(endpoint): error for endpoint, error in gathered.refusals.items()}
    for member, (name, addresses) in sorted(gathered.members.items()):
        told.update(map(without_scheme, addresses))
        if member not in gathered.records:
            reasons = [
                f"{at}: {_text(refusals[without_scheme(at)])}" for at in addresses if without_scheme(at) in refusals
            ]
            silent[name] = "; ".join(reasons) or "its address is not known"
    for endpoint, error in gathered.refusals.items():
        if without_scheme(endpoint) not in told:
            silent[endpoint] = _text(error)
    return silent


def _text(error: RequestError) -> str:
    return "it keeps no flight record" if isinstance(error, Unimplemented) else text_of(error)
