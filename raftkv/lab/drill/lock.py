"""Allows only one failure drill at a time, with a key that the running drill rewrites every two seconds.

This needs no lease, and compares no clocks. If the key stays unchanged for longer than any outage that a drill can
cause, the holder has died, and a new drill takes over the lock by compare-and-swap.
"""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import socket
import time
from contextlib import suppress
from typing import Any

from raftkv.aio import AsyncClient
from raftkv.client import KeyValue
from raftkv.diagnosis.drill_result import printable
from raftkv.errors import RequestError
from raftkv.lab.drill.options import DrillError

KEY = "raftkv-drill-lock"
RENEW_S = 2.0
STALE_S = 20.0
RENEWALS_WATCHED = 3


class DrillLock:
    """The lock that allows only one drill at a time on a cluster.

    Args:
        client: a client of the cluster.
        stale_s: seconds without a change of the key after which another drill may take over the lock.
        renew_s: interval, in seconds, at which the holder rewrites the key.
    """

    def __init__(self, client: AsyncClient, *, stale_s: float = STALE_S, renew_s: float = RENEW_S) -> None:
        self._client = client
        self._stale_s = stale_s
        self._renew_s = renew_s
        holder = {"host": socket.gethostname(), "pid": os.getpid(), "token": secrets.token_hex(8)}
        # The value never changes, so each renewal of the lock only increases the key's revision.
        self._value = json.dumps(holder)
        self._renewing: asyncio.Task[None] | None = None
        self.is_lost = False

    async def take(self) -> None:
        """Take the lock. If another drill has the lock, wait until it is clear whether that drill is still running.

        Raises:
            DrillError: another drill is running.
            RequestError: the cluster does not respond.
        """
        found = await self._client.get(KEY)
        if found is not None:
            found = await self._unchanged(found, self._stale_s)
        condition = self._client[KEY].missing if found is None else self._client[KEY].mod_revision == found.mod_revision
        done = await self._client.txn().when(condition).then(self._client.op.put(KEY, self._value)).commit()
        if not done.succeeded:
            raise DrillError("another drill has just started on this cluster")
        self._renewing = asyncio.create_task(self._renew(), name="drill-lock")

    async def refuse_if_renewed(self) -> None:
        """Raise DrillError if another drill renews the lock within a few seconds. Changes nothing."""
        found = await self._client.get(KEY)
        if found is not None:
            await self._unchanged(found, RENEWALS_WATCHED * self._renew_s)

    async def give_back(self) -> None:
        """Delete the key of the lock if it still belongs to this drill. Raises RequestError."""
        if self._renewing is None:
            return
        self._renewing.cancel()
        await asyncio.gather(self._renewing, return_exceptions=True)
        self._renewing = None
        await self._client.txn().when(self._is_ours()).then(self._client.op.delete(KEY)).commit()

    def check(self) -> None:
        """Raises DrillError if another drill has taken over the lock, or if its key was deleted."""
        if self.is_lost:
            raise DrillError(f"this drill has lost its lock {KEY}: is another drill running?")

    async def _unchanged(self, found: KeyValue, wait_s: float) -> KeyValue | None:
        """Return the key once it has been unchanged for `wait_s` seconds, or None if it was deleted."""
        deadline = time.monotonic() + wait_s
        while time.monotonic() < deadline:
            await asyncio.sleep(self._renew_s / 4)
            now = await self._client.get(KEY)
            if now is None:
                return None
            if now.mod_revision != found.mod_revision:
                raise DrillError(f"another drill is running on this cluster ({_holder(now)})")
        return found

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(self._renew_s)
            with suppress(RequestError):  # If the renewal fails, try again later, because the cluster might recover.
                ours = self._client.txn().when(self._is_ours())
                done = await ours.then(self._client.op.put(KEY, self._value)).commit(timeout=self._renew_s)
                if not done.succeeded:
                    self.is_lost = True
                    return

    def _is_ours(self) -> Any:
        return self._client[KEY].value == self._value


def _holder(item: KeyValue) -> str:
    try:
        holder = json.loads(item.text)
        return printable(f"process {holder['pid']} on {holder['host']}")
    except (ValueError, KeyError, TypeError):
        return f"key {KEY}"
