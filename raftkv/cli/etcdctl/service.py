"""`raftkv lock --service`: runs one active instance of a program among all hosts.

    waiting for the store ─► standby ─► active ─► the command has ended: exit
              ▲                 │          │
              └─────────────────┴── lost ◄─┘

Each round has a lease of its own, which is revoked only after all processes of the command have ended. A *standby*
waits for the lock. A *guard* is a helper process that ends the command before the lease expires (`raftkv.system.guard`),
and an `CommandResult` describes how the command has ended.
"""

from __future__ import annotations

import errno
import os
import shutil
import signal
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from raftkv.cli.etcdctl.holding import RENEWALS_PER_TTL, failure_of, not_started, run_command, say
from raftkv.cli.signals import Interrupted, handled_by, interruptible
from raftkv.client import Client, Lease, Lock
from raftkv.client.coordination.lock_listing import read_lock
from raftkv.client.scheduling.attempts import is_outage
from raftkv.client.threads.forwarding import finished
from raftkv.errors import NotFound, RequestError, SessionExpired, Unreachable
from raftkv.net.connect_reason import count_rejected_certificates
from raftkv.system.guard.channel import STOPPING, not_ignored
from raftkv.system.guard.wrapper import CommandResult, Guard
from raftkv.system.log_output import LogOutput, unblock_stream

RETRY_S = 0.2
PROBE_S = 0.5
"""Timeout of the first requests. The client reports a rejected certificate only when a request times out."""
LOG_S = 0.25
"""Time for which a line of the log may delay the next step, so that it comes before the output of the command."""
LEFTOVERS = " the processes that the command left behind; it must stay in the foreground, and not run as a daemon"


class Service:
    """One host's part in a service. With `is_mixed`, the signal to stop first goes only to the command's process."""

    def __init__(self, client: Client, name: str, command: Sequence[str], ttl: int, *, is_mixed: bool) -> None:
        self._client = client
        self._name = name
        self._command = command
        self._ttl = ttl
        self._is_mixed = is_mixed
        self._state = ""
        self._log = unblock_stream("stderr")  # Otherwise, a full pipe would keep the lock while no instance runs.

    def run(self) -> None:
        """Return when the command has succeeded, or a signal has stopped it or the standby.

        Raises:
            Failure: the command has failed, or cannot be started.
            RequestError: the store refuses this user.
        """
        program = self._command[0]
        if shutil.which(program) is None:
            raise not_started(program, errno.EACCES if os.sep in program and Path(program).exists() else errno.ENOENT)
        harmless = [number for number in not_ignored() if number != signal.SIGQUIT]  # A standby has nothing to reload.
        ending = None
        with suppress(Interrupted), handled_by(lambda *_: None, harmless), interruptible():
            self._connect()
            while ending is None:
                ending = self._round()
        if ending is not None and (failed := failure_of(self._command, ending)):
            raise failed

    def _connect(self) -> None:
        """Wait for the first connection, or raise Unreachable if certificates prevent it at most endpoints. Later, that
        counts as an outage, because a certificate can be renewed while the standby waits.
        """
        report_at = time.monotonic() + self._client._sender.timeout
        while True:
            try:
                self._client.get(os.fsencode(self._name) + b"/", timeout=PROBE_S)
            except Unreachable as error:
                if 2 * count_rejected_certificates(error.message) > len(self._client.endpoints):
                    raise
                if time.monotonic() >= report_at:
                    self._report("waiting for the store", f": {error}")
                continue
            except RequestError:
                pass  # There is a connection, and a lasting error recurs in `_acquire`.
            return

    def _round(self) -> CommandResult | None:
        """Wait for the lock, and run the command. Returns None if this process is to be a standby again."""
        with Guard(is_service=True, is_mixed=self._is_mixed) as guard:
            lease, held = self._acquire()
            guard.wait_until_ready()
            with guard.passing_signals():
                self._report("active", f" with fencing token {held.fencing_token}")
                ending = run_command(guard, held, self._command, on_lost=lambda: self._report_loss(lease, held))
                self._revoke(lease)
            if guard.is_stopping:  # As for systemd, a command that the signal has ended has not failed.
                return CommandResult() if -ending.status in STOPPING else ending
            if ending.is_lost:
                return None
            if ending.has_leftovers and not ending.status:  # The workers of a crashed server are no daemon.
                self._report("ended", LEFTOVERS)
            return ending

    def _acquire(self) -> tuple[Lease, Lock]:
        """Wait for the lock, through any outage."""
        sender = self._client._sender
        while True:
            lease = None
            try:
                lease = Lease(
                    sender.runner,
                    self._ttl,
                    timeout=sender.timeout,
                    revoke_on_close=True,  # Closing the client revokes the lease.
                    renewals_per_ttl=RENEWALS_PER_TTL,
                )
                held = self._client.lock(os.fsencode(self._name), lease=lease)
                if not held.acquire(blocking=False):
                    self._report("standby", f" behind {self._holder()}")
                    held.acquire()
                return lease, held
            except RequestError as error:
                if is_outage(error):
                    self._report("waiting for the store", f": {error}")
                elif not isinstance(error, NotFound | SessionExpired):
                    raise
            if lease is not None:
                self._revoke(lease)
            time.sleep(RETRY_S)

    def _holder(self) -> str:
        found = finished(read_lock(self._client._sender, os.fsencode(self._name), members_max=1))
        if found is None:
            return "a holder that has just left"
        return found.holders[0].process or f"lease {found.holders[0].lease}"

    def _revoke(self, lease: Lease) -> None:
        """Free the lock. If no server answers, the client keeps trying in the background."""
        try:
            lease.revoke()
        except RequestError as error:
            self._report("waiting for the store", f": {error}")

    def _report_loss(self, lease: Lease, held: Lock) -> None:
        is_taken = held.lost.is_set() and lease._inner.validity.expires_in() > 0
        why = "its key was deleted" if is_taken else "its lease was not renewed in time"
        self._report("lost", f" the lock, so the command is ended: {why}")

    def _report(self, state: str, detail: str) -> None:
        if state != self._state:
            self._state = state
            say(f"{self._name}: {state}{detail}")
            if isinstance(self._log, LogOutput):
                self._log.drain(LOG_S)
