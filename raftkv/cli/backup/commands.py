"""The group `raftkv backup`, and its commands that write and inspect an archive.

The docstring of `raftkv.backup` defines timelines, bases (snapshots), stamps, the standby and the take-over. A `Span`
is the extent of one timeline, and the `Board` is the state that the threads of the backup process share.
"""

from __future__ import annotations

import json
import logging
import signal
import sys
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from raftkv.cli.answers import call_each
from raftkv.cli.backup.common import confirm, key_file_option, showing_progress, work_dir_option
from raftkv.cli.clients import caller_of, discovering_caller_of
from raftkv.cli.exits import AlreadyReported, Failure, bad_arguments
from raftkv.cli.lazy import Lazy, LazyGroup, positional_args
from raftkv.cli.options import Duration, Settings, flag, wants_json
from raftkv.cli.units import parse_size
from raftkv.errors import DeadlineExceeded, RequestError, Unavailable
from raftkv.system.allocator import reuse_large_blocks

if TYPE_CHECKING:
    from raftkv.backup.archive import Span

INTERVAL_MIN_S = 0.05
INTERVAL_MAX_S = 3600.0
SWITCH_INTERVAL_S = 0.001
"""Python's default of 5 ms would let the replay delay each of the many system calls of an upload by that time."""
IDLE_HINT_S = 3.0
STALE_S = 180.0
"""`raftkv backup status` fails if the archive is older. An idle cluster writes to it once a minute."""

STORED = "stored"
"""The value of --keep that stands for the retention in the archive."""

RUN_EXAMPLES = """
raftkv --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 backup run /mnt/backups/raftkv
raftkv backup run s3://backups/raftkv --key-file backup.key --keep 30d
"""
STATUS_EXAMPLES = "raftkv backup status s3://backups/raftkv\n"

backup = LazyGroup(
    "backup",
    help="Copy every write to a directory or to S3, and restore any point in time.",
    examples=RUN_EXAMPLES + STATUS_EXAMPLES + "raftkv backup restore s3://backups/raftkv --time '10m ago'\n",
    lazy={
        "restore": Lazy("backup.restoring", "restore", "Create a data directory from an archive.", "server"),
        "take-over": Lazy("backup.restoring", "take_over", "Start a new cluster from the standby.", "server"),
        "lost": Lazy("backup.restoring", "lost", "List the writes that only the old disks have.", "server"),
    },
)


def _keep_s(context: click.Context, option: click.Parameter, text: str) -> float | None:
    return None if text == STORED else Duration(zero=True).convert(text, option, context)


@backup.subcommand("run", "Back up the cluster continuously.", examples=RUN_EXAMPLES, extra="server")
@positional_args("ARCHIVE", "backup run needs one argument: a directory, or s3://BUCKET/NAME")
@key_file_option
@work_dir_option
@click.option(
    "--keep",
    default=STORED,
    metavar="DURATION",
    callback=_keep_s,
    help="Time to keep, which the archive remembers; 0: delete nothing.  [default: stored; 7d in a new archive]",
)
@click.option("--interval", type=Duration(), default="1s", help="Time between two uploads.  [default: 1s]")
@click.option("--base-every", type=Duration(), default="1d", help="Time between two snapshots.  [default: 1d]")
@click.option(
    "--verify-every", type=Duration(), default="1d", help="Time between two checks of all objects.  [default: 1d]"
)
@click.option(
    "--buffer", default="1GB", metavar="SIZE", help="Entries to keep while the archive is down.  [default: 1GB]"
)
def run(
    settings: Settings,
    arguments: tuple[str, ...],
    key_file: str,
    work_dir: str,
    keep: float | None,
    interval: float,
    base_every: float,
    verify_every: float,
    buffer: str,
) -> None:
    """Copy every committed write to ARCHIVE, which is a directory or s3://BUCKET/NAME, until SIGTERM or Ctrl-C.

    The process also restores the archive to a standby database all the time, compares it with the cluster, and deletes
    what is older than the archive's retention. It continues by itself after a failure of the cluster or of the archive, and reports its
    problems to the members, for `raftkv doctor`. Give it the endpoints of all members, or --discover.
    """
    if not INTERVAL_MIN_S <= interval <= INTERVAL_MAX_S:
        raise bad_arguments(f"--interval: {interval:g}s; allowed: 50ms to 1h")
    if keep and keep < base_every:
        raise bad_arguments(
            f"--keep is shorter than --base-every ({keep:g}s and {base_every:g}s; m means minutes); allowed: 0, or at "
            "least --base-every"
        )
    try:
        buffer_bytes = parse_size(buffer)
    except ValueError:
        buffer_bytes = 0
    if buffer_bytes < 1:
        raise bad_arguments(f'--buffer: "{buffer}" is not a size above zero, such as 512MB')

    from raftkv.backup import process
    from raftkv.backup.archive import Archive
    from raftkv.backup.board import Board, Options
    from raftkv.system.log_output import log_handler, unblock_stream

    options = Options(
        interval_s=interval,
        keep_s=keep,
        base_every_s=base_every,
        verify_every_s=verify_every,
        buffer_bytes=buffer_bytes,
    )
    archive = Archive.at(arguments[0], key_file)
    handler = log_handler(unblock_stream("stderr"), logging.Formatter("%(asctime)s %(levelname)s %(message)s"))
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    board = Board()

    def end(*_signal: object) -> None:
        board.is_ending = True
        signal.signal(signal.SIGINT, signal.default_int_handler)  # Another Ctrl-C does not wait for the last writes.

    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, end)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})  # `raftkv.embedded.backup` holds it back until now.
    with suppress(KeyboardInterrupt):
        reuse_large_blocks()
        process.run(archive, partial(discovering_caller_of, settings), Path(work_dir), options, board)
    logging.getLogger("raftkv.backup").info("stopped")


@backup.subcommand("status", "Show what an archive can restore.", examples=STATUS_EXAMPLES, extra="server")
@positional_args("ARCHIVE", "backup status needs one argument: a directory, or s3://BUCKET/NAME")
@key_file_option
def status(settings: Settings, arguments: tuple[str, ...], key_file: str) -> None:
    """Show what would be lost if the cluster were destroyed now, when a restore was last proven, and which times can be
    restored. Only the archive is read. The exit code is 1 if it has a problem, or no write from the last three minutes.
    """
    from raftkv.backup import health, retention
    from raftkv.backup.archive import Archive
    from raftkv.backup.errors import Damage
    from raftkv.backup.plan import described
    from raftkv.backup.times import format_time, is_future
    from raftkv.diagnosis.doctor.backups import age_in_words

    is_json = wants_json(settings)
    with closing(Archive.at(arguments[0], key_file)) as archive, showing_progress() as progress:
        found = health.examine(archive, progress)
        restorable, problems = list(found.restorable), list(found.problems)
        try:
            kept = retention.stored_in(archive)
        except Damage as error:
            kept = None
            problems.append(str(error))
    if not restorable:
        raise Failure(f"nothing can be restored from {archive}: {problems[0]}")
    last, now = restorable[-1], time.time()
    problems += last.status.problems
    if is_future(last.stamp.begin):
        problems.append("the archive ends in the future, so its age is unknown: check the clocks")
    elif now - last.stamp.begin > STALE_S and not last.damage:
        problems.append("the archive is not being written: is raftkv backup run running?")
    if is_json:
        click.echo(json.dumps(_as_json(restorable, problems) | {"keep_s": kept.keep_s if kept else None}))
    else:

        def when(moment: float) -> str:
            return f"{format_time(moment)} ({age_in_words(now - moment)} ago)" if moment else "never"

        click.echo(f"stored     every write from before {when(last.stamp.begin)}, revision {last.last_revision}")
        if IDLE_HINT_S < now - last.stamp.begin <= STALE_S:
            click.echo("           while nothing is written, this time advances only once a minute")
        click.echo(f"restored   up to {when(last.status.restored_at)}, revision {last.status.restored_revision}")
        click.echo(f"verified   {when(last.status.verified_at)}")
        click.echo(f"keeps      {retention.in_words(kept)}")
        for span in restorable:
            click.echo(f"contains   {described(span)}")
        for problem in dict.fromkeys(problems):
            click.echo(f"problem    {problem}")
    if problems:
        raise AlreadyReported


def _as_json(spans: list[Span], problems: list[str]) -> dict[str, Any]:
    last = spans[-1]
    return {
        "stored_at": last.stamp.begin,
        "stored_revision": last.last_revision,
        "restored_at": last.status.restored_at or None,
        "restored_revision": last.status.restored_revision or None,
        "verified_at": last.status.verified_at or None,
        "timelines": [
            {
                "number": span.number,
                "cluster_id": f"{span.timeline.cluster_id:x}",
                "reason": span.timeline.reason,
                "first_at": span.bases[0].stamp.end,
                "first_revision": span.bases[0].stamp.revision,
                "last_at": span.stamp.begin,
                "last_revision": span.last_revision,
                "bases": len(span.bases),
            }
            for span in spans
        ],
        "problems": list(dict.fromkeys(problems)),
    }


@backup.subcommand(
    "verify", "Check every object of an archive.", examples="raftkv backup verify s3://backups/raftkv\n", extra="server"
)
@positional_args("ARCHIVE", "backup verify needs one argument: a directory, or s3://BUCKET/NAME")
@key_file_option
def verify(settings: Settings, arguments: tuple[str, ...], key_file: str) -> None:
    """Read every object of ARCHIVE, and list those that are damaged or missing. The exit code is 1 if there are any, or
    if the latest timeline cannot be restored.
    """
    from raftkv.backup import health, verifying
    from raftkv.backup.archive import Archive

    is_json = wants_json(settings)
    with closing(Archive.at(arguments[0], key_file)) as archive, showing_progress() as progress:
        found = health.examine(archive, progress)
        faults = verifying.verify(archive, found.spans, progress)
    texts = list(dict.fromkeys([*(fault.text for fault in faults), *found.problems]))
    click.echo(json.dumps({"problems": texts}) if is_json else "\n".join(texts) or "every object is intact")
    if texts:
        raise AlreadyReported


@backup.subcommand(
    "forget",
    "End the warnings about an archive that is no longer used.",
    examples="raftkv --endpoints 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379 backup forget s3://backups/old\n",
    extra="server",
)
@positional_args("ARCHIVE", "backup forget needs one argument: the archive, as raftkv doctor names it")
def forget(settings: Settings, arguments: tuple[str, ...]) -> None:
    """Make the members at --endpoints drop what they know about ARCHIVE. The archive itself is not accessed.

    Members report a backup that has stopped until it runs again, or until this command. Give it the endpoints of all.
    """
    from raftkv.backup.places import archive_store_at
    from raftkv.pb import paths

    archive = str(archive_store_at(arguments[0]))
    answers = call_each(settings, settings.endpoints, paths.BACKUP_REPORT, archive=archive, is_forgotten=True)
    known = [answer.was_known for answer in answers if not isinstance(answer, RequestError)]
    for endpoint, answer in zip(settings.endpoints, answers, strict=True):
        if known and isinstance(answer, Unavailable | DeadlineExceeded):
            click.echo(f"warning: {endpoint} does not answer; repeat the command when it is back", err=True)
        elif isinstance(answer, RequestError):
            raise answer
    if not any(known):
        raise Failure(f"no member knows {archive}; allowed: an archive that raftkv doctor names")
    click.echo(f"members that have forgotten {archive}: {sum(known)}")


@backup.subcommand(
    "new-timeline",
    "Give an archive to another cluster, such as a restored one.",
    examples="raftkv --endpoints 10.1.0.1:2379 backup new-timeline s3://backups/raftkv\n",
    extra="server",
)
@positional_args("ARCHIVE", "backup new-timeline needs one argument: a directory, or s3://BUCKET/NAME")
@key_file_option
@flag("--yes", help="Do not ask, even if another cluster still writes to the archive.")
def new_timeline(settings: Settings, arguments: tuple[str, ...], key_file: str, yes: bool) -> None:
    """Make the cluster at --endpoints the one whose writes ARCHIVE receives. `raftkv backup run` then continues with it.

    As soon as it has a base, this cluster is the latest backup, even if it is empty. The earlier timelines can still be
    restored until they expire. The command asks before it takes the archive from another cluster. Without a terminal, it
    fails if that cluster has written to the archive within the last minute. For a restored cluster, it waits to see whether
    the writes continue.
    """
    from raftkv.backup import ownership
    from raftkv.backup.archive import Archive, Span
    from raftkv.backup.errors import Unreadable
    from raftkv.backup.source import Source
    from raftkv.backup.times import format_time

    with closing(Archive.at(arguments[0], key_file)) as archive, caller_of(settings) as caller:
        spans, source = archive.spans(), Source(caller)
        if isinstance(last := spans[-1], Unreadable):  # This also checks the key.
            raise last
        timeline = source.present()
        if not yes and isinstance(last, Span) and not ownership.is_of_cluster(last, source):
            with showing_progress() as progress:
                asks = sys.stdin.isatty() or ownership.is_still_written(archive, last, timeline, progress)
            if asks:
                click.echo(
                    f"{archive} belongs to another cluster ({last.timeline.cluster_id:x}), which was alive at "
                    f"{format_time(ownership.last_seen_at(last))}. That cluster would no longer be backed up, and a restore "
                    f"would give the data of this one ({timeline.cluster_id:x}).",
                    err=True,
                )
                confirm("Take the archive?", is_confirmed=False)
            timeline = source.present()
        timeline.reason = "raftkv backup new-timeline"
        archive.place.prepare()
        timeline = archive.begin_timeline(timeline, archive.first_kept()[0] + len(spans) - 1)
    click.echo(
        f"timeline {timeline.number} begins at revision {timeline.stamp.revision} of cluster {timeline.cluster_id:x}"
    )
