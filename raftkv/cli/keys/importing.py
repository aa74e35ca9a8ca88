"""`raftkv import` loads a file or a folder into the store.

The docstring of `raftkv.cli.keys` shows the steps: rows, changes, and the temporary files (*spools*) between them.
*Work* is the keys of queued jobs and schedules, and a *setting* is any other key (`raftkv.cli.keys.work`). A `Move`
decides which work is imported (`raftkv.cli.keys.moving`).
"""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from dataclasses import asdict
from typing import TYPE_CHECKING, Final

import click

from raftkv.cli.clients import caller_of, client_of
from raftkv.cli.exits import Exit, Failure, bad_arguments
from raftkv.cli.keys.rows import BadInput, Row
from raftkv.cli.keys.spelling import counted, shown
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import ENVIRONMENT_PREFIXES, OneOf, Settings, flag, wants_json
from raftkv.cli.progress import Progress, bar
from raftkv.errors import PermissionDenied, RequestError
from raftkv.net.login_file import LOGIN_IN_VARIABLE

if TYPE_CHECKING:
    from raftkv.cli.keys.changes import Change, Counts
    from raftkv.cli.keys.spool import Spool
    from raftkv.cli.keys.work import Work
    from raftkv.cli.keys.writing import Writer

EXAMPLES = """
raftkv import app.jsonl                         a file of `raftkv export`
raftkv import settings.yaml --prefix app/ --dry-run
raftkv import .env --prefix app/ --prune        also delete the other keys of app/
raftkv import templates/ --prefix mail/         one key for each file
consul kv export | raftkv import -
raftkv export app/ | raftkv import - --strip-prefix app/ --prefix staging/
"""
_NOT_IN_UNDO: Final = ("write_out", "hex", "debug", "password", "auth_jwt_token", "has_secret", "order", "chosen")
"""The global flags that are secrets, or do not concern the connection."""


@command("import", examples=EXAMPLES)
@positional_args("FILE", "import command needs one argument: a file, a folder, or - for stdin")
@click.option("--prefix", help="Put this before each key. After a letter or digit, a / is added.")
@click.option("--strip-prefix", metavar="PREFIX", help="First remove this from each key. It gets a / like --prefix.")
@click.option(
    "--format",
    "file_format",
    type=OneOf("jsonl", "json", "yaml", "toml", "env"),
    help="jsonl, json, yaml, toml or env.  [default: by the file's name or first line]",
)
@flag("--prune", help="Also delete the keys below --prefix that the file lacks, except jobs, schedules and locks.")
@flag("--with-jobs", help="Add the jobs and schedules of an export to a store in use, although they might run twice.")
@flag("--without-jobs", help="Leave out the jobs and schedules of an export, and import only its other keys.")
@flag("--dry-run", help="Only show the differences.")
def import_(
    settings: Settings,
    arguments: tuple[str, ...],
    prefix: str | None,
    strip_prefix: str | None,
    file_format: str | None,
    prune: bool,
    with_jobs: bool,
    without_jobs: bool,
    dry_run: bool,
) -> None:
    """Store the keys of a file, of a folder, or of stdin for -.

    The file can be from `raftkv export`, `consul kv export` or `etcdctl get -w json`, or be JSON, YAML, TOML or .env.
    Nested names are joined with /. If all keys of an export already begin with --prefix, it is not added again.

    The whole file is checked first, and unchanged keys are not written. Changes that fit into one transaction, by
    default 128, are atomic. The last line has the command that undoes the import.

    The jobs and schedules in an export move to a new store. A store that is in use keeps its own. If that leaves out
    any that might not have run, the exit code is 1, unless you choose --with-jobs or --without-jobs.
    """
    from raftkv.cli.keys.changes import Counts, changes_of, changes_of_work, print_differences, print_with_differences
    from raftkv.cli.keys.moving import Move
    from raftkv.cli.keys.spool import Spool
    from raftkv.cli.keys.stored import Stored
    from raftkv.cli.keys.writing import Writer

    is_json, counts, move = wants_json(settings), Counts(), Move()
    if prune and not (settings.namespace if prefix is None else prefix):
        raise bad_arguments("--prune needs a --prefix that is not empty; to prune a whole --namespace, omit --prefix")
    if with_jobs and without_jobs:
        raise bad_arguments("--with-jobs is given with --without-jobs; allowed: one of them")
    folder = _folder_of(prefix or "")
    pruned = folder if prune else None
    work: dict[bytes, Work] = {}
    with ExitStack() as stack:
        rows, changes = stack.enter_context(Spool[Row]()), stack.enter_context(Spool["Change"]())
        try:
            with Progress() as progress:
                added, origins = _read(
                    arguments[0], file_format or "", folder, strip_prefix, rows, progress, prunes=prune
                )
                if prune and all(value is None for _, _, value, _ in rows):
                    advice = f"for that, use: {settings.program} del --prefix"
                    raise BadInput(0, f"there are no keys, so --prune would delete all; {advice}")
                kv = stack.enter_context(client_of(settings))
                writer = Writer(kv)
                progress.describe = lambda: bar("comparing", counts.total - counts.deleted, len(rows))
                changes.extend(writer.checked(changes_of(rows, added, Stored(kv), pruned, counts, move)))
                progress.show("reading the history of queues and schedules" if move.lacking else "")
                has_settings = counts.changed + counts.unchanged > move.unchanged_count
                new_prefix = os.fsencode(settings.namespace) + added
                is_renamed = any(origin + _folder_of(strip_prefix or "") != new_prefix for origin in origins)
                if not without_jobs:
                    with caller_of(settings) as caller:
                        work = move.chosen(
                            kv, caller, settings, is_forced=with_jobs, has_settings=has_settings, is_renamed=is_renamed
                        )
                changes.extend(writer.checked(changes_of_work(rows, added, work)))
        except BadInput as error:
            place = ("stdin" if arguments[0] == "-" else arguments[0]) + (f", line {error.line}" if error.line else "")
            raise Failure(f"{place}: {error.reason} (nothing was written)", Exit.INVALID_INPUT) from None
        counts.created += len(work)
        counts.leave_out_work(len(move.lacking) - len(work))
        summary = str(counts)
        if move.maybe_unfinished_count:
            summary += (
                f"; --with-jobs adds up to {move.maybe_unfinished_count:,} of them, but they might have run already"
            )
        if dry_run and is_json:
            print_with_differences(json.dumps(asdict(counts)), changes)
        elif dry_run:
            print_differences(changes)
            click.echo(f"dry run: {summary}")
        else:
            undo = _write(settings, writer, changes, work)
            _report(writer, counts, summary, undo, is_json=is_json)
            if move.maybe_unfinished_count:
                raise Failure(
                    f"left out {counted(move.maybe_unfinished_count, 'key')} of jobs or schedules that might not have run; "
                    "add them with --with-jobs, or confirm this with --without-jobs"
                )


def _folder_of(prefix: str) -> bytes:
    return os.fsencode(prefix + "/" if prefix[-1:].isalnum() else prefix)


def _read(
    name: str, file_format: str, prefix: bytes, strip: str | None, rows: Spool[Row], progress: Progress, *, prunes: bool
) -> tuple[bytes, set[bytes]]:
    """Fill `rows`. Return the prefix that their keys still need, and the namespaces that their work came from."""
    from raftkv.cli.keys.sources import opened

    with opened(name, file_format, progress) as source:
        rows.extend(_stripped(source.rows, _folder_of(strip)) if strip else source.rows)
    origins = source.namespaces or {b""}
    if not (rows and prefix and source.has_whole_keys and strip is None):
        return prefix, origins
    if all(key.startswith(prefix) for key in rows.bounds):
        return b"", origins
    if prunes and any(row[0].startswith(prefix) for row in rows):
        key, line, *_ = next(row for row in rows if not row[0].startswith(prefix))
        fix = "to put the prefix before all keys, add --strip-prefix ''"
        raise BadInput(line, f"{shown(key[:200])} does not begin with {shown(prefix)}, but other keys do; {fix}")
    return prefix, origins


def _stripped(rows: Iterable[Row], prefix: bytes) -> Iterator[Row]:
    for key, line, value, expiry in rows:
        if value is not None and not key.startswith(prefix):
            raise BadInput(line, f"{shown(key[:200])} does not begin with {shown(prefix)} of --strip-prefix")
        yield key.removeprefix(prefix), line, value, expiry


def _write(settings: Settings, writer: Writer, changes: Spool[Change], work: dict[bytes, Work]) -> str:
    """Write all changes, and return the command that undoes those of settings; empty if there are none."""
    failure: RequestError | None = None
    try:
        with Progress() as progress:
            progress.describe = lambda: bar("writing", writer.written, len(changes))
            writer.write(changes, work)
    except RequestError as error:
        failure = error
    undo = _undo_command(settings, writer, changes) if writer.revisions and len(changes) > len(work) else ""
    if writer.written == len(changes):
        return undo
    is_interrupted = failure is None and writer.is_interrupted
    reason = "interrupted" if is_interrupted else str(failure or "jobs or schedules have appeared meanwhile")
    state = f"written: {writer.written:,} of {counted(len(changes), 'change')}"
    state += ", and perhaps more" if writer.is_in_doubt else ""
    advice = "repeat the import to finish it"
    if isinstance(failure, PermissionDenied):
        advice = "finish it as a user who may write all its keys"
    if undo:
        advice += f", or undo the known ones{_warning_of(writer)} with: {undo}"
    raise Failure(f"{reason}; {state}; {advice}", Exit.INTERRUPTED if is_interrupted else Exit.FAILED)


def _report(writer: Writer, counts: Counts, summary: str, undo: str, *, is_json: bool) -> None:
    if is_json:
        done = {"transactions": len(writer.revisions), "revision": max(writer.revisions, default=None)}
        click.echo(json.dumps({**asdict(counts), **done, "undo": undo or None}))
        return
    if len(writer.revisions) > 1:
        summary = summary.replace(str(counts), f"{counts}, in {len(writer.revisions):,} transactions")
    if undo and not _was_alone(writer):
        summary += "; others have written meanwhile, and the undo includes their settings below its prefix"
    click.echo(f"{summary}; undo with: {undo}" if undo else summary)


def _warning_of(writer: Writer) -> str:
    return "" if _was_alone(writer) else ", and the settings that others have written meanwhile below the prefix,"


def _was_alone(writer: Writer) -> bool:
    """Return whether no other client has written between the import's transactions."""
    return max(writer.revisions) - min(writer.revisions) < len(writer.revisions)


def _undo_command(settings: Settings, writer: Writer, changes: Spool[Change]) -> str:
    """Return a command for the same cluster. It asks first if others have written meanwhile."""
    words = ["raftkv", *connection_flags(settings), "revert", "--prefix", "--until", str(max(writer.revisions))]
    if _was_alone(writer):
        words.append("--yes")
    prefix = _typable_prefix(*changes.bounds)
    return shlex.join([*words, *["--"] * prefix.startswith("-"), prefix, str(min(writer.revisions) - 1)])


def connection_flags(settings: Settings) -> Iterator[str]:
    """Yield flags that reach the same cluster from any shell and directory, wherever the settings came from."""
    defaults = asdict(Settings())
    for name, value in asdict(settings).items():
        option = "--" + name.replace("_", "-")
        has_variable = any(os.environ.get(prefix + name.upper()) for prefix in ENVIRONMENT_PREFIXES)
        if name == "endpoints":  # Also the default, because another shell might have $RAFTKV_ENDPOINTS.
            yield from (option, ",".join(value))
        elif name in _NOT_IN_UNDO or (value == defaults[name] and not has_variable) or value == LOGIN_IN_VARIABLE:
            continue
        elif name in ("login", "secret_file", "cacert", "cert", "key") and value:
            yield from (option, os.path.abspath(value))
        elif name == "user":
            yield from (option, value.partition(":")[0])
        elif isinstance(value, bool):
            yield f"{option}={str(value).lower()}"
        elif isinstance(value, float):
            yield from (option, f"{value:f}".rstrip("0").rstrip(".") + "s")
        else:
            yield from (option, value)


def _typable_prefix(first: bytes, last: bytes) -> str:
    """Return the common prefix of two keys, as far as it is printable."""
    prefix = ""
    for one, other in zip(*(key[:200].decode(errors="surrogateescape") for key in (first, last)), strict=False):
        if one != other or not one.isprintable() or one == " ":
            break
        prefix += one
    return prefix
