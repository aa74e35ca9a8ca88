"""`raftkv make-mirror`: copies the keys of one cluster to another, and then their changes.

Existing keys are copied with one put each. Each later revision is copied in one transaction, or in several if it
exceeds --max-txn-ops. If a server of the source fails, the watch continues at another. As with etcdctl, leases are not
mirrored.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from raftkv.cli.clients import client_of
from raftkv.cli.exits import Exit, bad_arguments
from raftkv.cli.lazy import command, takes
from raftkv.cli.options import Endpoints, Flag, Integer, Settings, flag, password_of

if TYPE_CHECKING:
    from raftkv.client import Client, TxnOperation, WatchEvent

EXAMPLES = """
raftkv --endpoints 10.0.0.1:2379 make-mirror 10.1.0.1:2379
raftkv make-mirror --prefix /app/ --dest-prefix /copy/app/ 10.1.0.1:2379
raftkv make-mirror --dest-cacert there.crt https://10.1.0.1:2379
"""
DEST_FLAGS = ("--dest-cacert", "--dest-cert", "--dest-key")
REPORT_S = 30.0
OPERATIONS_MAX = 128
"""Maximum number of operations in a transaction, with the default flags of a server."""


@command("make-mirror", examples=EXAMPLES)
@takes("DESTINATION", "make-mirror takes one destination argument")
@click.option("--prefix", default="", help="Mirror only the keys with this prefix.  [default: all keys]")
@click.option(
    "--rev",
    type=Integer(),
    default="0",
    help="Copy only the changes from this revision on; 0: copy all existing keys first.",
)
@click.option(
    "--max-txn-ops",
    type=Integer(minimum=1),
    default=str(OPERATIONS_MAX),
    help="Maximum number of operations in a transaction.",
)
@click.option(
    "--dest-prefix", default="", help="Prefix that replaces --prefix in the destination.  [default: the same prefix]"
)
@flag("--no-dest-prefix", help="Remove the prefix given by --prefix from the keys in the destination.")
@click.option(
    "--dest-cacert", type=click.Path(), default="", help="CA certificates that verify the servers of the destination."
)
@click.option("--dest-cert", type=click.Path(), default="", help="Client certificate for the destination.")
@click.option("--dest-key", type=click.Path(), default="", help="Private key of --dest-cert.")
@click.option("--dest-user", default="", metavar="NAME[:PASSWORD]", help="User for the login at the destination.")
@click.option("--dest-password", default="", help="Password of --dest-user.")
@click.option(
    "--dest-insecure-transport",
    cls=Flag,
    default=True,
    help="Connect without TLS, unless DESTINATION begins with https:// or a certificate is given.  [default: true]",
)
def make_mirror(
    ctx: click.Context,
    settings: Settings,
    arguments: tuple[str, ...],
    prefix: str,
    rev: int,
    max_txn_ops: int,
    dest_prefix: str,
    no_dest_prefix: bool,
    dest_cacert: str,
    dest_cert: str,
    dest_key: str,
    dest_user: str,
    dest_password: str,
    dest_insecure_transport: bool,
) -> None:
    """Copy all keys to the cluster at DESTINATION, and then copy every change until Ctrl-C.

    Every 30 seconds, the number of mirrored keys is printed.
    """
    if no_dest_prefix and dest_prefix:
        raise bad_arguments("`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one")

    destination_settings = replace(
        settings,
        endpoints=Endpoints().convert(arguments[0], None, None),
        cacert=dest_cacert,
        cert=dest_cert,
        key=dest_key,
        insecure_transport=dest_insecure_transport,
        insecure_skip_tls_verify=False,
        user=dest_user,
        password=password_of(ctx, dest_user, dest_password, "--dest-"),
        auth_jwt_token="",
    )
    stem = os.fsencode(prefix)
    there = b"" if no_dest_prefix else os.fsencode(dest_prefix) or stem
    with (
        client_of(settings) as source,
        client_of(destination_settings, DEST_FLAGS) as destination,
    ):
        mirror = Mirror(source, destination, stem, there, operations_max=max_txn_ops)
        reporter = threading.Timer(REPORT_S, lambda: report(mirror, reporter.finished))
        reporter.daemon = True
        reporter.start()
        try:
            mirror.follow(rev - 1 if rev > 1 else mirror.copy())
        finally:
            reporter.cancel()


def report(mirror: Mirror, over: threading.Event) -> None:
    """Print the number of mirrored keys every `REPORT_S`, in a thread. Ends the process if its output is closed."""
    try:
        click.echo(mirror.count)
        while not over.wait(REPORT_S):
            click.echo(mirror.count)
    except BrokenPipeError:
        os._exit(Exit.BROKEN_PIPE)


class Mirror:
    """Copies keys to another cluster, and replaces the prefix of each key."""

    def __init__(self, source: Client, destination: Client, stem: bytes, there: bytes, *, operations_max: int) -> None:
        self._source = source
        self._destination = destination
        self._stem = stem
        self._there = there
        self._operations_max = operations_max
        self.count = 0

    def copy(self) -> int:
        """Copy every existing key to the destination. Returns the revision of the source at which the keys were read."""
        items = self._source.range(prefix=self._stem)
        for item in items:
            self._destination.put(self._moved(item.key), item.value)
            self.count += 1
        return items.revision

    def follow(self, revision: int) -> None:
        """Copy every change that the source makes after a revision.

        Raises:
            Compacted: the source has compacted changes that were not copied yet.
            RequestError
        """
        with self._source.watch(prefix=self._stem, revision=revision + 1) as batches:
            for batch in batches:
                for operations in self._transactions(batch.events):
                    self._destination.txn().then(*operations).commit()
                    self.count += len(operations)

    def _transactions(self, events: Sequence[WatchEvent]) -> Iterator[list[TxnOperation]]:
        make = self._destination.op
        for start in range(0, len(events), self._operations_max):
            yield [
                make.put(self._moved(event.key), event.value)
                if event.kind == "put"
                else make.delete(self._moved(event.key))
                for event in events[start : start + self._operations_max]
            ]

    def _moved(self, key: bytes) -> bytes:
        return self._there + key[len(self._stem) :]
