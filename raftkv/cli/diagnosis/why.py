"""`raftkv why`: explains changes of the leadership from the nodes' flight records.

A *flight record* is a node's log of elections and failures. All records are merged into one *timeline*. An *absence* is
a period in which a member was down, and an *exchange* is an automatic repair, such as the replacement of a voter.

The output names the members that do not answer. With --data-dir, records are read from disk, which also works for
nodes that are down.
"""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import click

from raftkv.cli.diagnosis.reports import Reports, Survey, listed, text_of, urls_of, without_scheme
from raftkv.cli.exits import Failure
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import ENVIRONMENT_PREFIXES, Integer, Settings, flag, given
from raftkv.diagnosis.why.timeline import Record, merge, parse_record
from raftkv.durations import parse_time
from raftkv.errors import RequestError, Unimplemented
from raftkv.pb import rpc_pb2

LAST_DEFAULT = 5

EXAMPLES = """
raftkv why                                      explain the last failovers
raftkv why --since 10m                          explain the failovers of the last ten minutes
raftkv why --last 1 --all                       show every event since the beginning of the last failover
raftkv why -w table
raftkv why --data-dir n1.raftkv --data-dir n2.raftkv      read the records from disk; the nodes may be down
"""


class Since(click.ParamType):  # type: ignore[type-arg]  # Not generic in older clicks.
    """Parses a duration ago, a date with or without a time, or a time of day (its most recent occurrence). The result
    is in seconds since 1970.
    """

    name = "since"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        seconds = value if isinstance(value, float) else _moment(value)
        if seconds is None:
            self.fail(
                f'"{value}" is not a time such as 10m, 14:02, 14:02:03, 2026-01-31, 2026-01-31T14:02:03', param, ctx
            )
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


@command("why", examples=EXAMPLES)
@positional_args("", "why command does not accept argument")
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
    settings: Settings,
    since: float | None,
    last: int | None,
    every_event: bool,
    data_dirs: tuple[Path, ...],
    as_json: bool,
) -> None:
    """Explain why the leader changed: the cause, the evidence, the votes and the outage.

    Every node records elections and failures. This command merges the records into one timeline, and lists the nodes
    that are down.
    """
    from raftkv.cli.diagnosis.why_report import Report, printer
    from raftkv.diagnosis.why.incidents import absences, failovers
    from raftkv.diagnosis.why.narration import REPAIRS

    show = printer("json" if as_json else settings.write_out)
    by_member = _from_disks(data_dirs)
    survey = Survey()
    with Reports(settings) as reports:
        if not data_dirs or _wants_endpoints(ctx):
            sent, survey = reports.records_and_refusals(known=by_member)
            by_member |= {record.member_id: record for record in sent}
    records = sorted(by_member.values(), key=lambda record: record.node)
    _check(records, survey)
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
            silent=_silent(reports.members, by_member, survey),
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


def _from_disks(data_dirs: Sequence[Path]) -> dict[str, Record]:
    """Return the flight records in these data directories, by hexadecimal member ID."""
    found: dict[str, Record] = {}
    for path in data_dirs:
        from raftkv.storage.flight_file import read_lines

        record = parse_record(read_lines(path), source=str(path))
        member = record.member_id or str(path)
        if member in found:
            raise Failure(f"{found[member].source} and {path} both hold the record of {record.node}")
        found[member] = record
    return found


def _check(records: Sequence[Record], survey: Survey) -> None:
    """Fail unless there is a record, and all records belong to one cluster."""
    if not records:
        foreign = [at for at, error in survey.refusals.items() if isinstance(error, Unimplemented)]
        if foreign:
            raise Failure(f"{', '.join(foreign)}: not a raftkv server: it keeps no flight record")
        raise Failure(f"no node answers: {listed(survey.refusals)}")
    clusters = {record.cluster_id: record.node for record in records if record.cluster_id}
    if len(clusters) > 1:
        told = ", ".join(f"{node} is in cluster {cluster}" for cluster, node in clusters.items())
        raise Failure(f"these nodes belong to different clusters: {told}")


def _silent(members: Mapping[int, rpc_pb2.Member], recorded: Collection[str], survey: Survey) -> dict[str, str]:
    """Return why each member has sent no record. Also includes failed endpoints that belong to no known member."""
    silent = {}
    for node, member in sorted(members.items()):
        if f"{node:x}" not in recorded:
            reasons = [f"{at}: {_text(error)}" for at, error in survey.refusals_at(urls_of(member)).items()]
            silent[member.name or f"{node:x}"] = "; ".join(reasons) or "its address is not known"
    addresses = {without_scheme(url) for member in members.values() for url in urls_of(member)}
    return silent | {at: _text(error) for at, error in survey.refusals.items() if without_scheme(at) not in addresses}


def _text(error: RequestError) -> str:
    return "it keeps no flight record" if isinstance(error, Unimplemented) else text_of(error)
