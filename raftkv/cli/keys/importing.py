"""`raftkv import` loads a file or a folder into the store."""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from raftkv.cli.clients import client_of
from raftkv.cli.exits import Exit, Failure, bad_arguments
from raftkv.cli.keys.rows import BadInput, Row
from raftkv.cli.keys.spelling import counted, shown
from raftkv.cli.lazy import command, takes
from raftkv.cli.options import OneOf, Settings, flag, given, wants_json
from raftkv.cli.progress import Progress, bar
from raftkv.errors import RequestError

if TYPE_CHECKING:
    from raftkv.cli.keys.changes import Change, Counts
    from raftkv.cli.keys.spool import Spool
    from raftkv.cli.keys.writing import Writer

EXAMPLES = """
raftkv import app.jsonl                         a file of `raftkv export`
raftkv import settings.yaml --prefix app/ --dry-run
raftkv import .env --prefix app/ --prune        also delete the other keys of app/
raftkv import templates/ --prefix mail/         one key for each file
consul kv export | raftkv import -
raftkv export app/ | raftkv import - --strip-prefix app/ --prefix staging/
"""


@command("import", examples=EXAMPLES)
@takes("FILE", "import command needs one argument: a file, a folder, or - for stdin")
@click.option("--prefix", default="", help="Put this before each key. After a letter or digit, a / is added.")
@click.option("--strip-prefix", metavar="PREFIX", help="First remove this from the beginning of each key.")
@click.option(
    "--format",
    "file_format",
    type=OneOf("jsonl", "json", "yaml", "toml", "env"),
    help="jsonl, json, yaml, toml or env.  [default: by the file's name or first line]",
)
@flag("--prune", help="Also delete the keys below --prefix that the file lacks, except those of renewed leases.")
@flag("--dry-run", help="Only show the differences.")
def import_(
    ctx: click.Context,
    settings: Settings,
    arguments: tuple[str, ...],
    prefix: str,
    strip_prefix: str | None,
    file_format: str | None,
    prune: bool,
    dry_run: bool,
) -> None:
    """Store the keys of a file, of a folder, or of stdin for -.

    The file can be from `raftkv export`, `consul kv export` or `etcdctl get -w json`, or be JSON, YAML, TOML or .env.
    Nested names are joined with /. If all keys of an export already begin with --prefix, it is not added again.

    The whole file is checked first, and unchanged keys are not written. Changes that fit into one transaction, by
    default 128, are atomic. The last line has the command that undoes the import.
    """
    from raftkv.cli.keys.changes import Counts, changes_of, print_differences, print_with_differences
    from raftkv.cli.keys.spool import Spool
    from raftkv.cli.keys.stored import Stored
    from raftkv.cli.keys.writing import Writer

    is_json, counts = wants_json(settings), Counts()
    if prune and not prefix:
        raise bad_arguments("--prune needs a --prefix that is not empty, below which it deletes keys")
    folder = os.fsencode(prefix + "/" * prefix[-1:].isalnum())
    with ExitStack() as stack:
        rows, changes = stack.enter_context(Spool[Row]()), stack.enter_context(Spool["Change"]())
        try:
            with Progress() as progress:
                added = _read(arguments[0], file_format or "", folder, strip_prefix, rows, progress, prunes=prune)
                kv = stack.enter_context(client_of(settings))
                writer = Writer(kv)
                progress.describe = lambda: bar("comparing", counts.total - counts.deleted, len(rows))
                changes.extend(writer.checked(changes_of(rows, added, Stored(kv), folder * prune, counts)))
        except BadInput as error:
            place = ("stdin" if arguments[0] == "-" else arguments[0]) + (f", line {error.line}" if error.line else "")
            raise Failure(f"{place}: {error.reason} (nothing was written)", Exit.INVALID_INPUT) from None
        if dry_run and is_json:
            print_with_differences(json.dumps(asdict(counts)), changes)
        elif dry_run:
            print_differences(changes)
            click.echo(f"dry run: {counts}")
        else:
            _write(ctx, writer, changes, counts, is_json=is_json)


def _read(
    name: str, file_format: str, prefix: bytes, strip: str | None, rows: Spool[Row], progress: Progress, *, prunes: bool
) -> bytes:
    """Fill `rows`, and return the prefix that their keys still need."""
    from raftkv.cli.keys.sources import opened

    with opened(name, file_format, progress) as source:
        rows.extend(_stripped(source.rows, os.fsencode(strip)) if strip else source.rows)
    if prunes and not rows:
        raise BadInput(0, "there are no keys, so --prune would delete all; for that, use: raftkv del --prefix")
    if not (rows and prefix and source.has_whole_keys and strip is None):
        return prefix
    if all(key.startswith(prefix) for key in rows.bounds):
        return b""
    if prunes and any(row[0].startswith(prefix) for row in rows):
        key, line, *_ = next(row for row in rows if not row[0].startswith(prefix))
        fix = "to put the prefix before all keys, add --strip-prefix ''"
        raise BadInput(line, f"{shown(key[:200])} does not begin with {shown(prefix)}, but other keys do; {fix}")
    return prefix


def _stripped(rows: Iterable[Row], prefix: bytes) -> Iterator[Row]:
    for key, line, value, expiry in rows:
        if not key.startswith(prefix):
            raise BadInput(line, f"{shown(key[:200])} does not begin with {shown(prefix)} of --strip-prefix")
        yield key[len(prefix) :], line, value, expiry


def _write(ctx: click.Context, writer: Writer, changes: Spool[Change], counts: Counts, *, is_json: bool) -> None:
    reason, code = "interrupted", Exit.INTERRUPTED
    try:
        with Progress() as progress:
            progress.describe = lambda: bar("writing", writer.written, len(changes))
            writer.write(changes)
    except RequestError as error:
        reason, code = str(error), Exit.FAILED
    undo = _undo_command(ctx, writer, changes) if writer.revisions else ""
    if writer.written < len(changes):
        state = f"written: {writer.written:,} of {counted(len(changes), 'change')}"
        state += ", and perhaps more" if writer.is_in_doubt else ""
        otherwise = f", or undo the known ones with: {undo}" if undo else ""
        raise Failure(f"{reason}; {state}; repeat the import to finish it{otherwise}", code)
    if is_json:
        done = {"transactions": len(writer.revisions), "revision": max(writer.revisions, default=None)}
        click.echo(json.dumps({**asdict(counts), **done, "undo": undo or None}))
        return
    steps = f", in {len(writer.revisions):,} transactions" if len(writer.revisions) > 1 else ""
    click.echo(f"{counts}{steps}" + (f"; undo with: {undo}" if undo else ""))


def _undo_command(ctx: click.Context, writer: Writer, changes: Spool[Change]) -> str:
    """Return a command for the same cluster, without a password. It asks first if others have written meanwhile."""
    flags = given(ctx)
    words = ["raftkv"]
    if "endpoints" in flags:
        words += ["--endpoints", ",".join(flags["endpoints"])]
    for name in ("cacert", "cert", "key", "user"):
        if flags.get(name):
            words += [f"--{name}", flags[name].partition(":")[0] if name == "user" else flags[name]]
    first, last = min(writer.revisions), max(writer.revisions)
    words += ["revert", "--prefix", "--until", str(last), *["--yes"] * (last - first < len(writer.revisions))]
    prefix = _typable_prefix(*changes.bounds)
    return shlex.join([*words, *["--"] * prefix.startswith("-"), prefix, str(first - 1)])


def _typable_prefix(first: bytes, last: bytes) -> str:
    """Return the common prefix of two keys, as far as it is printable."""
    prefix = ""
    for one, other in zip(*(key[:200].decode(errors="surrogateescape") for key in (first, last)), strict=False):
        if one != other or not one.isprintable() or one == " ":
            break
        prefix += one
    return prefix
