"""Flags that the commands for restores share.

`raftkv.state.machine.jumps` explains why a restore raises the revision and stops renewals, and
`raftkv.state.machine.skipping` how a log entry is skipped.
"""

from __future__ import annotations

import click

from raftkv.cli.options import flag

keep_revision_option = flag(
    "--keep-revision", help="Do not raise the revision. If writes are lost, fencing tokens then repeat."
)
keep_leases_option = flag(
    "--keep-leases", help="Let clients renew their leases. If writes are lost, a lock can then have two holders."
)
skip_entry_option = click.option(
    "--skip-entry",
    default="",
    metavar="INDEX:CHECKSUM,...",
    help='Treat a log entry as empty, after the error "cannot apply log entry". That error has the value.',
)
