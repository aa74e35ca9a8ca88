"""`raftkv revert --prefix`: shows which keys of a prefix it would put back, and then writes them."""

from __future__ import annotations

import base64
import json
import os
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING

import click

from raftkv.backup.revert import Plan, carry_out, keys_in, plan_revert
from raftkv.cli import goformat
from raftkv.cli.backup.common import confirm, steps_shown
from raftkv.cli.clients import caller_of
from raftkv.cli.exits import Failure, bad_arguments
from raftkv.cli.options import Settings, wants_json
from raftkv.errors import Compacted
from raftkv.pb import paths

if TYPE_CHECKING:
    from raftkv.net.caller import Caller

SHOWN_MAX = 20
"""Number of keys that are shown before the confirmation. --dry-run shows all."""


def revert_prefix(
    settings: Settings,
    prefix: str,
    when: str,
    *,
    archive: str,
    key_file: str,
    overwrite: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Put back the keys of a prefix as they were at `when`, which is a revision or, with an archive, also a time."""
    is_json, key = wants_json(settings), os.fsencode(prefix)
    revision = int(when) if when.isascii() and when.isdigit() and len(when) < 19 else None
    if revision == 0 or (revision is None and not archive):
        raise bad_arguments(f'"{when}" is not a revision; allowed: a number from 1 on, or a time with --from ARCHIVE')
    with caller_of(settings) as caller:
        if archive:
            revision, plan = _plan_from_archive(caller, key, revision or when, archive, key_file, overwrite)
        else:
            assert revision is not None
            plan = _plan_from_history(caller, key, revision, overwrite)
        if not is_json:
            _show(plan, revision, limit=None if dry_run else SHOWN_MAX)
        written = 0
        if plan.steps and not dry_run:
            confirm(f"Put back {len(plan.steps):,} keys?", is_confirmed=yes)
            with steps_shown() as progress:
                for done, is_written in enumerate(carry_out(caller, plan.steps)):
                    progress("writing", done, len(plan.steps))
                    written += is_written
    if is_json:
        keys = {"keys": [step.kv.key for step in plan.steps], "without_lease": plan.without_lease}
        encoded = {name: [base64.b64encode(key).decode() for key in found] for name, found in keys.items()}
        click.echo(json.dumps({"revision": revision, **encoded, "changed": plan.changed, "written": written}))
    elif plan.steps and not dry_run:
        click.echo(f"keys put back: {written:,}")
    if not dry_run and written < len(plan.steps):
        raise Failure(
            f"{len(plan.steps) - written:,} keys were skipped, because they or their leases changed meanwhile"
        )


def _plan_from_history(caller: Caller, prefix: bytes, revision: int, overwrite: bool) -> Plan:
    earlier = keys_in(lambda request: caller.call(paths.RANGE, request), prefix, revision)
    try:
        return plan_revert(caller, prefix, earlier, overwrites=overwrite)
    except Compacted:
        raise Failure(f"the cluster has compacted revision {revision}; allowed: --from ARCHIVE") from None


def _plan_from_archive(
    caller: Caller, prefix: bytes, when: int | str, address: str, key_file: str, overwrite: bool
) -> tuple[int, Plan]:
    from raftkv.backup.archive import Archive
    from raftkv.backup.replay import Target, restored
    from raftkv.backup.restore import span_for
    from raftkv.backup.times import parse_moment
    from raftkv.state.auth import THE_NODE

    target = Target(revision=when) if isinstance(when, int) else Target(time=parse_moment(when, time.time()))
    with (
        closing(Archive.at(address, key_file)) as archive,
        steps_shown() as progress,
        tempfile.TemporaryDirectory(prefix="raftkv-revert-") as scratch,
        restored(archive, span_for(archive.spans(), target), target, Path(scratch, "state"), progress) as replay,
    ):
        earlier = keys_in(lambda request: replay.machine.range(request, THE_NODE), prefix, 0)
        return replay.machine.revision, plan_revert(caller, prefix, earlier, overwrites=overwrite)


def _show(plan: Plan, revision: int, *, limit: int | None) -> None:
    lines = [("overwrite" if step.mod_revision else "put back", step.kv.key) for step in plan.steps[:limit]]
    for action, key in lines + [("lease ended", key) for key in plan.without_lease[:limit]]:
        click.echo(f"{action:<12}{goformat.quote(key).decode()}")
    skipped = f", skipped because their lease has ended: {len(plan.without_lease):,}" if plan.without_lease else ""
    changed = f", changed since and kept without --overwrite: {plan.changed:,}" if plan.changed else ""
    click.echo(f"keys to put back from revision {revision}: {len(plan.steps):,}{skipped}{changed}")
