"""`raftkv ls` shows one level of keys, like the files and folders of a directory."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

from raftkv.cli.clients import caller_of
from raftkv.cli.exits import bad_arguments
from raftkv.cli.keys.spelling import json_field, shown
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Settings, wants_json
from raftkv.pb import paths
from raftkv.pb.folders import Entry, Listing

if TYPE_CHECKING:
    from raftkv.net.caller import Caller

EXAMPLES = """
raftkv ls                                       the top level
raftkv ls app/                                  the keys and folders in app/
raftkv ls app/d                                 only those that begin with d
raftkv ls app/ -w json
"""


@command("ls", examples=EXAMPLES)
@positional_args("[PREFIX]")
def ls(settings: Settings, arguments: tuple[str, ...]) -> None:
    """List the keys and folders that begin with PREFIX, with the number of keys in each folder.

    The name of a folder ends at the first / after PREFIX.
    """
    if len(arguments) > 1:
        raise bad_arguments("ls command takes at most one argument, a prefix")
    is_json = wants_json(settings)
    out = sys.stdout.buffer
    with caller_of(settings) as caller:
        entries = _entries(caller, os.fsencode(arguments[0]) if arguments else b"")
        if is_json:
            before = "["
            for entry in entries:
                name = json_field("folder" if entry.is_folder else "key", entry.name)
                out.write(f'{before}{{{name}, "keys": {entry.keys}}}'.encode())
                before = ", "
            out.write(b"[]\n" if before == "[" else b"]\n")
            return
        for entry in entries:
            count = f"{entry.keys:,}" if entry.is_folder else ""
            out.write(f"{count:>10}  {shown(entry.name, as_hex=settings.hex)}\n".encode())


def _entries(caller: Caller, prefix: bytes) -> Iterator[Entry]:
    listing = Listing(prefix)
    while (request := listing.next_request()) is not None:
        yield from listing.got(caller.call(paths.RANGE, request))
        sys.stdout.flush()
