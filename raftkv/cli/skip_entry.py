"""The flag `--skip-entry` of the commands that apply a log (`raftkv.state.machine.skipping`)."""

from __future__ import annotations

import click

skip_entry_option = click.option(
    "--skip-entry",
    default="",
    metavar="INDEX:CHECKSUM,...",
    help='Treat a log entry as empty, after the error "cannot apply log entry". That error has the value.',
)
