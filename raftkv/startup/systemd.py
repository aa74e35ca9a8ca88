"""Notifies systemd of the state of a node with `Type=notify`, by datagrams to a Unix socket.

- `EXTEND_TIMEOUT_USEC` requests more time until the node is ready. While the node reads its data, the event loop is
  blocked, so a thread sends it. Later, while the node waits for a quorum, the event loop sends it.
- `READY=1` reports that the cluster answers through this member.
- `STATUS=` contains the role and the term, or the reason for a wait, for `systemctl status`.
- `WATCHDOG=1` shows that the event loop is not blocked.
- `STOPPING=1` reports that the node transfers its leadership and stops.

Source: sd_notify(3), systemd.service(5).
"""

from __future__ import annotations

import asyncio
import logging
import socket
import threading
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager, suppress

from raftkv.node import Node
from raftkv.raft import RoleName

log = logging.getLogger("raftkv.server")

POLL_INTERVAL_S = 1.0
"""Interval, in seconds, at which the node's status is checked."""
BEATS = 3
"""Number of watchdog messages that a node sends within the watchdog timeout of systemd."""
EXTEND_EVERY_S = 5.0
EXTEND_S = 30.0
"""Time by which each request extends the start timeout."""
READ_DATA_S_MAX = 3600.0
"""After reading its data for this long, a node stops extending the start timeout, because the disk might hang."""
_EXTEND = f"EXTEND_TIMEOUT_USEC={EXTEND_S * 1e6:.0f}"


class Systemd:
    """Sends notifications to systemd. No notifications are sent if systemd did not start this process."""

    def __init__(self, address: str = "", *, watchdog_s: float = 0.0, extend_every_s: float = EXTEND_EVERY_S) -> None:
        self._address = "\0" + address[1:] if address.startswith("@") else address
        self._poll_interval_s = min(POLL_INTERVAL_S, watchdog_s / BEATS) if watchdog_s else POLL_INTERVAL_S
        self._extend_every_s = extend_every_s
        self._status = ""
        self._waits_for = ""

    @classmethod
    def from_environment(cls, environment: MutableMapping[str, str], *, pid: int) -> Systemd:
        """Read systemd's environment variables, and remove them so that child processes do not send notifications."""
        address = environment.pop("NOTIFY_SOCKET", "")
        watchdog_us = environment.pop("WATCHDOG_USEC", "")
        is_ours = environment.pop("WATCHDOG_PID", str(pid)) == str(pid)
        return cls(address, watchdog_s=int(watchdog_us) / 1e6 if watchdog_us.isdecimal() and is_ours else 0.0)

    def tell(self, *lines: str) -> bool:
        """Send a notification without waiting. Returns False if systemd is too busy to accept the notification."""
        if self._address:
            with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as out:
                out.setblocking(False)
                out.sendto("\n".join(lines).encode(), self._address)
                return True
        return False

    @contextmanager
    def starting(self) -> Iterator[None]:
        """Request more time from systemd for the start of the node, until the context ends."""
        ended = threading.Event()

        def extend() -> None:
            reading_s = 0.0
            while reading_s < READ_DATA_S_MAX:
                self.tell(_EXTEND, f"STATUS={self._waits_for or 'reading its data'}")
                if ended.wait(self._extend_every_s):
                    return
                if not self._waits_for:
                    reading_s += self._extend_every_s

        self._waits_for = ""
        thread = threading.Thread(target=extend, name="raftkv-systemd", daemon=True)
        if self._address:
            thread.start()
        try:
            yield
        finally:
            ended.set()
            if self._address:
                thread.join()

    def waits(self, reason: str) -> None:
        """Show why the node waits for other members, and request more time without a limit until `starting` ends."""
        self._waits_for = " ".join(reason.split())  # Each line would be a notification of its own.
        self.tell(f"STATUS={self._waits_for}")

    async def accompany(self, node: Node, ready: asyncio.Future[None]) -> None:
        """Report the status until the node stops. Request more time until `ready` is done, then report `READY=1`."""
        is_told = False
        while self._address and not node.stopped.done():
            # Send READY=1 until systemd has accepted it. Otherwise, it would end the node after the start timeout.
            if ready.done() and not is_told and (is_told := self.tell("READY=1")):
                log.debug("systemd was told that this member serves")
            self._report(node, *(() if is_told else (_EXTEND,)))
            await asyncio.wait([node.stopped if ready.done() else ready], timeout=self._poll_interval_s)
        await asyncio.wait([node.stopped])

    def _report(self, node: Node, *others: str) -> None:
        status = status_of(node)
        changes = [f"STATUS={status}"] if status != self._status else []
        if self.tell("WATCHDOG=1", *others, *changes):
            self._status = status


def status_of(node: Node) -> str:
    """Describe the node's role and term."""
    raft = node.raft
    if raft.role is RoleName.LEADER:
        return f"leads in term {raft.term}"
    return (
        f"follows {node.name_of(raft.leader)} in term {raft.term}" if raft.leader else f"no leader in term {raft.term}"
    )
