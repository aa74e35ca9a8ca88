"""`raftkv data status|set-aside|put-back`: shows and exchanges the data in the directory of a stopped member.

To *set data aside* is to move it to a subdirectory, so that the member starts empty (`raftkv.storage.set_aside`). The
*founder* is a random number from a cluster's first leader.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from raftkv.cli.exits import Failure, bad_arguments
from raftkv.cli.lazy import LazyGroup, positional_args
from raftkv.cli.options import Settings, settings_of, wants_json

STATUS_EXAMPLES = "raftkv data status --data-dir n1.raftkv\n"
SET_ASIDE_EXAMPLES = "raftkv data set-aside --data-dir n1.raftkv\n"
PUT_BACK_EXAMPLES = "raftkv data put-back --data-dir n1.raftkv 2026-12-24T02-38-11Z-outdated\n"

data = LazyGroup(
    "data",
    help="Show the data of a stopped member, set it aside, or put it back.",
    examples=STATUS_EXAMPLES + SET_ASIDE_EXAMPLES + PUT_BACK_EXAMPLES,
)

_data_dir: Callable[[Callable[..., None]], Callable[..., None]] = click.option(
    "--data-dir", required=True, type=Path, metavar="DIR", help="Data directory of a stopped member."
)


@data.subcommand("status", "Show which history a stopped member has.", examples=STATUS_EXAMPLES, extra="server")
@_data_dir
def status(settings: Settings, data_dir: Path) -> None:
    """Show the history of the data in DIR, and of all data that was set aside there.

    Members with another founder or cluster ID belong to another cluster. In one cluster, the member whose last
    write has the highest term, and then the highest index, has the latest data. If only that member was restored, forced
    or started as a copy, the others can have writes that it lacks. After a crash, the revision lacks the last second.
    From a read-only disk, the database is first copied to $TMPDIR.
    """
    is_json = wants_json(settings)

    from raftkv.storage.set_aside import list_set_aside

    with _locked(data_dir):
        current = _described(data_dir)
        kept = [
            {"name": one.path.name, "reason": one.reason, "bytes": one.bytes_on_disk, "data": _described(one.path)}
            for one in list_set_aside(data_dir)
        ]
    if is_json:
        click.echo(json.dumps({"data": current, "set_aside": kept}))
        return
    click.echo(f"{data_dir}\n{_lines(current)}")
    for one in kept:
        click.echo(f"set aside: {one['name']}\n{_lines(one['data'], reason=one['reason'])}")


@data.subcommand(
    "set-aside", "Let a stopped member copy the data of the others.", examples=SET_ASIDE_EXAMPLES, extra="server"
)
@_data_dir
def set_aside(ctx: click.Context, data_dir: Path) -> None:
    """Move the data in DIR to a subdirectory of DIR/set-aside. Nothing is deleted.

    At its next start, the member copies the data of the other members, which must have a quorum.
    """
    settings_of(ctx)

    from raftkv.storage.set_aside import BY_HAND
    from raftkv.storage.set_aside import set_aside as move

    with _locked(data_dir):
        kept = move(data_dir, kind="by-hand", reason=BY_HAND)
    if kept is None:
        raise Failure(f"{data_dir} holds no data")
    click.echo(f"the data is kept in {kept}")
    click.echo("start the member to copy the data of the others; if it was removed from their cluster, add --join")


@data.subcommand("put-back", "Use data again that was set aside.", examples=PUT_BACK_EXAMPLES, extra="server")
@positional_args("[NAME]", "data put-back takes one name")
@_data_dir
def put_back(ctx: click.Context, arguments: tuple[str, ...], data_dir: Path) -> None:
    """Make the data in DIR/set-aside/NAME the data of this member again, and set the current data aside.

    NAME can be left out if there is only one. To let the cluster continue with this data, stop all members, and start
    this one with --force-new-cluster.
    """
    settings_of(ctx)

    from raftkv.storage.set_aside import list_set_aside
    from raftkv.storage.set_aside import put_back as move

    with _locked(data_dir):
        kept = [one.path for one in list_set_aside(data_dir)]
        if not kept:
            raise Failure(f"no data was set aside in {data_dir}")
        meant = [path for path in kept if not arguments or path.name == Path(arguments[0]).name]
        if len(meant) != 1:
            what = f'"{arguments[0]}" was not set aside' if arguments else "NAME is missing"
            raise bad_arguments(f"{what}; allowed: {', '.join(path.name for path in kept)}")
        replaced = move(data_dir, meant[0])
    click.echo(f"put back {meant[0].name}" + (f"; the former data is kept in {replaced}" if replaced else ""))
    click.echo("to continue with this data, stop all members, and start this one with --force-new-cluster")


@contextmanager
def _locked(data_dir: Path) -> Iterator[None]:
    """Lock the data directory. If root runs the command, the files keep their owner."""
    from raftkv.storage import DataDir
    from raftkv.storage.data_dir import FORMAT_FILE, LOCK_FILE, SET_ASIDE
    from raftkv.storage.owners import owner_kept

    if not any((data_dir / name).exists() for name in (FORMAT_FILE, SET_ASIDE, "wal")):
        raise Failure(f"{data_dir} is not a data directory of raftkv: it has no {FORMAT_FILE}")
    with owner_kept(data_dir, like=data_dir / LOCK_FILE), DataDir.locked(data_dir):
        yield


def _described(data_dir: Path) -> dict[str, Any] | None:
    from raftkv.offline.stored_data import read_stored_data
    from raftkv.storage.refusal import recorded_refusal

    # A refusal is the recorded reason for which the member would not run with this data.
    found, refusal = read_stored_data(data_dir), recorded_refusal(data_dir)
    identity, founder = found.identity, found.summary.lineage.founder
    if identity is None and not found.summary.last_index:
        return None
    return {
        "member": identity and identity.name,
        "member_id": identity and f"{identity.member_id:x}",
        "cluster_id": identity and f"{identity.cluster_id:x}",
        "founder": f"{founder:016x}" if founder else None,
        "term": found.last_term,
        "index": found.summary.last_index,
        "last_write": found.last_write and dict(zip(("term", "index"), found.last_write, strict=True)),
        "revision": found.revision or None,
        "restored_at": found.restored_at or None,
        "refused": refusal and str(refusal),
    }


def _lines(described: Any, reason: object = "") -> str:
    rows = {**(described or {"data": "none"}), "reason": reason}
    if write := rows.get("last_write"):
        rows["last_write"] = f"term {write['term']}, index {write['index']}"
    if revision := rows.get("restored_at"):
        rows["restored_at"] = f"revision {revision}: whatever its term, this data might lack later writes of others"
    return "\n".join(
        f"  {name.replace('_', ' '):<12}{value}" for name, value in rows.items() if value not in (None, "")
    )
