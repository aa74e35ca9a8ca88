"""The flags and the output that the backup commands share.

The *archive* is the directory or S3 location of the backup. The *standby* is a local database that is restored from it
all the time.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import click

from raftkv.cli.exits import Failure, bad_arguments
from raftkv.cli.progress import Progress

WORK_DIR: Final = "raftkv-standby"


def _key_file(_context: click.Context, _option: click.Parameter, path: str | None) -> str:
    if path == "":  # Usually a variable that is not set. A new archive would not be encrypted.
        raise bad_arguments("--key-file is empty; allowed: the name of a file, or no --key-file")
    return path or ""


key_file_option = click.option(
    "--key-file",
    callback=_key_file,
    metavar="FILE",
    envvar="RAFTKV_BACKUP_KEY_FILE",
    help="Keys of an encrypted archive, one per line, from `openssl rand -hex 32`. The first one encrypts.",
)
work_dir_option = click.option(
    "--work-dir",
    default=WORK_DIR,
    metavar="DIR",
    help=f"Directory for the standby database, and for entries that wait for the archive.  [default: {WORK_DIR}]",
)


@contextmanager
def showing_progress() -> Iterator[Callable[[str, int, int], None]]:
    """Yield a function that shows the progress of long work. SIGTERM acts like Ctrl-C, so that files are cleaned up."""
    before = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        with Progress() as progress:
            yield lambda what, done, total: progress.show(f"{what}: {done:,} of {total:,}" if what and total else what)
    finally:
        signal.signal(signal.SIGTERM, before)


def confirm(question: str, *, is_confirmed: bool) -> None:
    """Ask on the terminal, unless --yes was given. Raises Failure unless the answer is yes."""
    if is_confirmed:
        return
    if not sys.stdin.isatty():
        raise Failure("nothing was changed, because there is no terminal to ask; confirm with --yes")
    if not click.confirm(question, err=True):
        raise Failure("nothing was changed")
