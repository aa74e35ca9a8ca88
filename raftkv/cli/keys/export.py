"""`raftkv export` prints the keys of one revision as JSON Lines.

A key of a *renewed* lease lives as long as a process, like a lock (`raftkv.cli.keys.stored`). A full store may delete
an *evictable* key. *Work* is the keys of queued jobs and schedules, which a `Recognizer` finds
(`raftkv.cli.keys.work`).
"""

from __future__ import annotations

import json
import os
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import click

from raftkv.cli.clients import client_of
from raftkv.cli.exits import Exit, Failure
from raftkv.cli.keys.spelling import counted, json_field
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Integer, Settings, wants_json
from raftkv.cli.progress import Progress, bar
from raftkv.cli.signals import Interrupted, ending_signals, interruptible
from raftkv.errors import Compacted, RaftkvError
from raftkv.pb.evictable import EVICTABLE_LEASES
from raftkv.pb.key_ranges import prefix_end
from raftkv.system.platforms import PIPE_BYTES

if TYPE_CHECKING:
    from raftkv.cli.keys.stored import Stored
    from raftkv.cli.keys.work import Recognizer
    from raftkv.client.values import KeyValue

EXAMPLES = """
raftkv export > all.jsonl
raftkv export app/ > app.jsonl                  only the keys that begin with app/
raftkv export app/ --rev 120                    as they were at revision 120
raftkv export app/ | jq -r .key
raftkv export app/ | raftkv --endpoints 10.0.1.1:2379 import -
"""
_LINE_END: Final = b"}\n"


@command("export", examples=EXAMPLES)
@positional_args("[PREFIX]", "export command takes at most one argument, a prefix; redirect its output with > FILE")
@click.option("--rev", type=Integer(), default="0", help="Revision at which the keys are read; 0: the latest revision.")
def export(settings: Settings, arguments: tuple[str, ...], rev: int) -> None:
    """Print the keys that begin with PREFIX as JSON Lines, all at one revision, for `raftkv import`.

    Bytes that are not UTF-8 are in base64, and a key that expires has its remaining seconds. Keys of renewed leases,
    such as locks, are left out. Jobs and schedules are included, so that they can move to an empty store. The counts go
    to stderr, as JSON with -w json.
    """
    from raftkv.cli.keys.records import INCOMPLETE

    is_json, output = wants_json(settings), _Output(sys.stdout.fileno())
    try:
        with interruptible(ending_signals()):
            revision, counts = _export(settings, os.fsencode(arguments[0]) if arguments else b"", rev, output)
    except (RaftkvError, Interrupted) as error:
        # An import must not take the lines so far for all keys, and prune the others.
        with suppress(OSError):  # After SIGHUP, the reader might be gone.
            output.end_with(json.dumps({INCOMPLETE: str(error) or "interrupted"}).encode() + b"\n")
        if isinstance(error, Interrupted):
            raise Failure("interrupted; the export is incomplete", Exit.INTERRUPTED) from None
        if isinstance(error, Compacted):
            raise Failure("the revision of the export was compacted; export again, at a later revision") from None
        raise
    if is_json:
        numbers = {name: counts[name] for name in ("exported", "renewed", "expired")}
        click.echo(json.dumps({"revision": revision, **numbers}), err=True)
        return
    reasons = {"renewed": "of renewed leases", "expired": "whose lease has ended"}
    left_out = "".join(f", left out {counted(counts[name])} {why}" for name, why in reasons.items() if counts[name])
    click.echo(f"exported {counted(counts['exported'])} of revision {revision}{left_out}", err=True)


class _Output:
    """Writes lines so that the output ends inside a line until `end_with` is called.

    An export that is killed or crashes cannot say that it is incomplete. Its last line is then invalid JSON.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._unwritten = memoryview(b"")

    def write(self, lines: bytes) -> None:
        self._unwritten = memoryview(bytes(self._unwritten) + lines)
        while len(self._unwritten) > len(_LINE_END):
            piece = bytes(self._unwritten[:PIPE_BYTES])
            piece = piece.removesuffix(b"\n").removesuffix(b"}")
            self._unwritten = self._unwritten[len(piece) :]
            self._send(piece)

    def end_with(self, last_line: bytes) -> None:
        """Finish the current line, and add another one. Any lines between them are dropped."""
        rest, newline, _ = bytes(self._unwritten).partition(b"\n")
        self._send(rest + newline + last_line)

    def _send(self, piece: bytes) -> None:
        size = os.fstat(self._descriptor).st_size
        try:
            while piece:
                piece = piece[os.write(self._descriptor, piece) :]
        except OSError:
            # A full disk takes a part of the piece, which might end with a whole line.
            with suppress(OSError):  # Only a file can be truncated.
                os.ftruncate(self._descriptor, size)
            raise


def _export(settings: Settings, prefix: bytes, revision: int, output: _Output) -> tuple[int, Counter[str]]:
    from raftkv.cli.keys.stored import Stored
    from raftkv.cli.keys.work import Recognizer
    from raftkv.client import calls

    counts = Counter[str]()
    recognizer = Recognizer()
    with client_of(settings) as kv, Progress() as progress:
        stored, done = Stored(kv), 0
        request = calls.range_request(prefix=prefix, revision=revision)
        request.count_only = True
        whole = kv._sender.runner.perform(calls.range_page(request), kv._sender.timeout)
        revision = revision or whole.revision
        for page in stored.pages(prefix, prefix_end(prefix), revision):
            lines = list(_lines(page, stored, counts, os.fsencode(settings.namespace), recognizer))
            output.write("".join(lines).encode())
            counts["exported"] += len(lines)
            done += len(page)
            if not sys.stdout.isatty():
                progress.show(bar("exporting", done, whole.count))
    output.end_with(b"")
    return revision, counts


def _lines(
    page: Iterable[KeyValue], stored: Stored, left_out: Counter[str], namespace: bytes, recognizer: Recognizer
) -> Iterator[str]:
    from raftkv.cli.keys.records import NAMESPACE

    for item in page:
        expiry = ""
        if item.lease:
            if stored.is_renewed(item):
                left_out["renewed"] += 1
                continue
            if (remaining_s := stored.remaining_s(item)) < 0:
                left_out["expired"] += 1
                continue
            expiry = f', "ttl": {max(1, remaining_s)}' + (', "evictable": true' * (item.lease in EVICTABLE_LEASES))
        is_work = namespace and recognizer.work_of(item.key, item.value)
        origin = f", {json_field(NAMESPACE, namespace)}" if is_work else ""
        yield f"{{{json_field('key', item.key)}, {json_field('value', item.value)}{expiry}{origin}}}\n"
