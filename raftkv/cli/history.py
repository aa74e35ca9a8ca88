"""`raftkv history` lists the revisions of a key, and `raftkv revert` restores the value of one revision."""

from __future__ import annotations

import base64
import json
import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from raftkv.cli import goformat
from raftkv.cli.clients import caller_of
from raftkv.cli.exits import Failure
from raftkv.cli.lazy import command, takes
from raftkv.cli.options import Integer, Settings, wants_json
from raftkv.pb import mvcc_pb2, paths, rpc_pb2

if TYPE_CHECKING:
    from raftkv.net.caller import Caller

HISTORY_EXAMPLES = """
raftkv history greeting                         list the revisions, the latest last
raftkv get greeting --rev 5                     show the whole value at revision 5
"""
REVERT_EXAMPLES = "raftkv revert greeting 5                        restore the value of revision 5\n"
SHOWN_MAX = 60
"""`raftkv history` shows at most this many bytes of each value."""


@command("history", examples=HISTORY_EXAMPLES)
@takes("KEY", "history command needs one argument, a key")
def history(settings: Settings, arguments: tuple[str, ...]) -> None:
    """List all revisions of a key since the last compaction."""
    is_json = wants_json(settings)
    with caller_of(settings) as caller:
        found = list(revisions_of(caller, os.fsencode(arguments[0])))
    if is_json:
        click.echo(json.dumps([_as_json(one) for one in found]))
        return
    for one in found:
        click.echo(f"{one.mod_revision:>10}  {_shown(one)}")


@command("revert", examples=REVERT_EXAMPLES)
@takes("KEY REVISION", "revert command needs two arguments, a key and a revision")
def revert(ctx: click.Context, settings: Settings, arguments: tuple[str, ...]) -> None:
    """Restore the value that a key had at a revision. An existing key keeps its lease; a deleted one gets none."""
    key = os.fsencode(arguments[0])
    revision = Integer(minimum=1, what="a revision").convert(arguments[1], ctx.command.params[0], ctx)
    with caller_of(settings) as caller:
        found = caller.call(paths.RANGE, key=key, revision=revision).kvs
        if not found:
            raise Failure(f"{arguments[0]} did not exist at revision {revision}; see: raftkv history KEY")
        put = rpc_pb2.PutRequest(key=key, value=found[0].value)
        kept = rpc_pb2.PutRequest(key=key, value=found[0].value, ignore_lease=True)
        exists = rpc_pb2.Compare(key=key, target=rpc_pb2.Compare.VERSION, result=rpc_pb2.Compare.GREATER, version=0)
        success, failure = rpc_pb2.RequestOp(request_put=kept), rpc_pb2.RequestOp(request_put=put)
        caller.call(paths.TXN, compare=[exists], success=[success], failure=[failure])
    click.echo("OK")


def revisions_of(caller: Caller, key: bytes) -> Iterator[mvcc_pb2.KeyValue]:
    """Return every version of a key since the last compaction, oldest first. A deletion has version 0 and no value."""
    from raftkv.cli.etcdctl.watch_stream import Following

    now = caller.call(paths.RANGE, key=key)
    latest = now.kvs[0].mod_revision if now.kvs else 0
    start, seen = 1, 0
    while start:
        following = Following(caller, rpc_pb2.WatchCreateRequest(key=key, start_revision=start))
        following.request_progress()
        start = 0
        for response in following.responses():
            if response.compact_revision:
                start = response.compact_revision + 1
                for one in caller.call(paths.RANGE, key=key, revision=response.compact_revision).kvs:
                    seen = one.mod_revision
                    yield one
                break
            if response.canceled:
                raise Failure(f"the server ended the watch: {response.cancel_reason}")
            for event in response.events:
                seen = event.kv.mod_revision
                yield event.kv
            # The header of every response has the current revision, even if further events follow. If the key does not
            # exist any more, only a response without events shows that all events have arrived.
            is_whole = seen >= latest if latest else not response.events
            if is_whole and response.header.revision >= now.header.revision:
                break


def _as_json(one: mvcc_pb2.KeyValue) -> dict[str, object]:
    if not one.version:
        return {"revision": one.mod_revision, "deleted": True}
    value = base64.b64encode(one.value).decode()
    return {"revision": one.mod_revision, "version": one.version, "value": value, "lease": one.lease}


def _shown(one: mvcc_pb2.KeyValue) -> str:
    if not one.version:
        return "deleted"
    text = goformat.quote(one.value[:SHOWN_MAX]).decode()
    return text if len(one.value) <= SHOWN_MAX else f"{text}... ({len(one.value):,} bytes)"
