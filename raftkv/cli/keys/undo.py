"""`raftkv revert --prefix --until` undoes the changes of some revisions, such as those of an import.

*Work* is the keys of queued jobs and schedules (`raftkv.cli.keys.work`). A *renewed* lease is one that a process keeps
alive, as for a lock. `Stored` reads the cluster, and a `Spool` is a sorted temporary file.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from dataclasses import asdict
from itertools import islice
from typing import Final, NamedTuple

import click

from raftkv.backup.revert import pairs_of
from raftkv.cli.backup.common import confirm
from raftkv.cli.clients import client_of
from raftkv.cli.exits import Failure
from raftkv.cli.keys.changes import Change, Counts, print_differences, print_with_differences
from raftkv.cli.keys.spelling import counted, shown
from raftkv.cli.keys.spool import Spool
from raftkv.cli.keys.stored import Stored
from raftkv.cli.keys.writing import Writer
from raftkv.cli.options import Settings, wants_json
from raftkv.cli.progress import Progress, bar
from raftkv.client.values import KeyValue
from raftkv.errors import Compacted, PermissionDenied
from raftkv.pb.key_ranges import prefix_end

SHOWN_MAX: Final = 20
"""Number of changes that are shown before the confirmation. --dry-run shows all."""


class _Touched(NamedTuple):
    """A key before and after the revisions."""

    key: bytes
    before: KeyValue | None
    after: KeyValue | None


def undo(settings: Settings, prefix: str, revision: int, until: int, *, dry_run: bool, yes: bool) -> None:
    """Give the keys that were written after `revision`, up to `until`, their earlier state.

    Later changes, and the keys of queues and schedules, stay.
    """
    is_json, counts = wants_json(settings), Counts()
    with client_of(settings) as kv, Spool[Change]() as changes:
        try:
            with Progress() as progress:
                progress.describe = lambda: f"comparing: {counted(counts.total)}"
                changes.extend(_changes(Stored(kv), os.fsencode(prefix), revision, until, counts))
        except Compacted:
            raise Failure(f"the cluster has compacted revision {revision}; use a backup: --from ARCHIVE") from None
        except PermissionDenied as error:
            keys = f"all keys that begin with {shown(os.fsencode(prefix))}" if prefix else "all keys"
            advice = "run it once for each prefix that the user may read, or as another user"
            raise Failure(f"{error}; this command reads {keys}; {advice}") from None
        if not is_json:
            print_differences(islice(changes, None if dry_run else SHOWN_MAX))
        if changes and not dry_run:
            confirm(f"Change {counted(len(changes))}?", is_confirmed=yes)
            writer = Writer(kv)
            with Progress() as progress:
                progress.describe = lambda: bar("writing", writer.written, len(changes))
                writer.write(changes, {})
            if skipped := len(changes) - writer.written:
                why = "interrupted" if writer.is_interrupted else "keys have changed meanwhile"
                raise Failure(f"{why}; not written: {counted(skipped)}; repeat the command")
        if is_json:
            print_with_differences(json.dumps(asdict(counts)), changes)
        else:
            why = " because of later changes or renewed leases" if counts.left_out > counts.left_out_work else ""
            why = f", the others{why}" if why and counts.left_out_work else why
            click.echo(f"{'dry run: ' if dry_run else ''}{counts}{why}")


def _changes(stored: Stored, prefix: bytes, revision: int, until: int, counts: Counts) -> Iterator[Change]:
    end = prefix_end(prefix)
    pairs = pairs_of(stored.keys(prefix, end, revision), stored.keys(prefix, end, until))
    touched = (_Touched(one.key, old, new) for old, new in pairs if old != new and (one := old or new))
    work_before, work_after = stored.recognizer(revision).work_of, stored.recognizer(until).work_of
    for found, now in pairs_of(touched, stored.current_keys(prefix, end)):
        if found is None:
            continue
        key, before, after = found
        is_process = any(stored.is_renewed(one) for one in (before, after) if one) and not (before and after)
        is_work = (before and work_before(key, before.value)) or (after and work_after(key, after.value))
        if before is not None and before.lease and stored.remaining_s(before) < 0:
            before = None  # It would have expired by now.
        has_expired = now is None and after is not None and after.lease and stored.remaining_s(after) < 0
        if _content(now) == _content(before):
            counts.unchanged += 1
        elif is_work:
            counts.leave_out_work()
        elif is_process or (_content(now) != _content(after) and not has_expired):
            counts.left_out += 1
        else:
            counts.created += now is None
            counts.deleted += before is None
            counts.changed += now is not None and before is not None
            value, lease = _content(before)
            yield key, 0, value, None, _content(now)[0], (now.mod_revision if now else 0, lease)


def _content(item: KeyValue | None) -> tuple[bytes | None, int]:
    return (None, 0) if item is None else (item.value, item.lease)
