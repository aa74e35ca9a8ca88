"""One run of `raftkv migrate` with its messages.

check both clusters ─► copy all keys ─► follow changes ── Ctrl-C or --once ──► compare all keys ─► leases, users
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

from raftkv.cli.clients import async_client_of, caller_of
from raftkv.cli.exits import Failure
from raftkv.cli.goformat import quote
from raftkv.cli.migrate.copying import WHOLE_MAX, Copy, revision_of
from raftkv.cli.options import Settings
from raftkv.cli.printers import Migrated
from raftkv.cli.progress import Progress
from raftkv.cli.signals import SIGNALS
from raftkv.client import AsyncClient
from raftkv.errors import FailedPrecondition, Outcome, PermissionDenied, RequestError
from raftkv.pb import paths, rpc_pb2
from raftkv.system.platforms import add_signal_handler

FROM_FLAGS = ("--from-cacert", "--from-cert", "--from-key")
KEY_SHOWN_MAX = 80
CALL_S: Final = 15.0
"""Timeout of a request, in seconds. After a timeout, the command prints a message and sends the request again."""

OPERATIONS_MAX = 128
"""Maximum number of operations in a transaction, with the default flags of a server."""

ROOT = "root"
"""The name of the role that always has all permissions."""


class Migration:
    """One run of `raftkv migrate`."""

    def __init__(
        self, source: Settings, destination: Settings, prefix: bytes, *, replaces: bool, is_once: bool
    ) -> None:
        self._source = source
        self._destination = destination
        self._prefix = prefix
        self._replaces = replaces
        self._is_once = is_once
        self._is_copied = False
        self._progress = Progress()

    async def run(self) -> Migrated:
        """Run the whole migration.

        Raises:
            asyncio.CancelledError: a signal arrived before all keys were copied, or a second signal arrived after that.
            Failure, RequestError: the migration cannot continue.
        """
        loop, task, is_to_end = asyncio.get_running_loop(), asyncio.current_task(), asyncio.Event()
        assert task is not None, "asyncio.run makes one"

        def signalled() -> None:
            if self._is_copied and not is_to_end.is_set():
                is_to_end.set()
            else:
                task.cancel()

        for number in SIGNALS:
            add_signal_handler(loop, number, signalled)
        async with (
            async_client_of(replace(self._source, command_timeout=CALL_S), FROM_FLAGS) as source,
            async_client_of(replace(self._destination, command_timeout=CALL_S)) as destination,
        ):
            total = await self._look(source, destination)
            with self._progress:
                copy = Copy(source, destination, self._prefix, tell=self._progress.tell)
                return await self._migrate(copy, total, is_to_end)

    async def _look(self, source: AsyncClient, destination: AsyncClient) -> int:
        """Check that both clusters are suitable for a migration, and return the number of keys to copy."""
        theirs = await source.status(timeout=self._source.command_timeout)
        ours = await destination.status(timeout=self._destination.command_timeout)
        before, now, after = [await revision_of(one) for one in (source, destination, source)]
        # Two different clusters can have the same cluster ID, because IDs are computed from names and URLs, which are
        # often the default ones.
        if theirs.cluster_id == ours.cluster_id and before <= now <= after:
            raise Failure("SOURCE and --endpoints are the same cluster; --endpoints is the destination")
        held = await destination.count(prefix=self._prefix)
        if held and not self._replaces:
            raise Failure(
                f"{', '.join(self._destination.endpoints)} has {held:,} keys already; allowed: an empty cluster, or "
                "--replace, which overwrites or deletes keys to match SOURCE"
            )
        total = await source.count(prefix=self._prefix)
        if held and not total:
            raise Failure(
                f"SOURCE has no keys: --replace would delete all {held:,} of {', '.join(self._destination.endpoints)}. Are they "
                "swapped? --endpoints is the destination"
            )
        return total

    async def _migrate(self, copy: Copy, total: int, is_to_end: asyncio.Event) -> Migrated:
        progress, began = self._progress, time.monotonic()

        def rate() -> str:
            return f"{copy.looked_at / (time.monotonic() - began):,.0f} per second"

        progress.describe = lambda: f"copying: {copy.looked_at:,} of {total:,} keys, {rate()}"
        await copy.copy()
        progress.tell(f"{copy.looked_at:,} keys copied in {time.monotonic() - began:.1f} s, {rate()}")
        self._is_copied = True
        if self._is_once:
            is_to_end.set()
        else:
            progress.tell("following; stop all writers to the source, then press Ctrl-C to compare and finish")
        progress.describe = lambda: f"following: {copy.changes:,} changes copied"
        await copy.follow(is_to_end)
        progress.describe = lambda: f"comparing: {copy.looked_at:,} of {total:,} keys"
        found = await copy.compare()
        progress.describe = str
        leases = await asyncio.to_thread(hang_on_leases, self._source, self._destination, found.leased)
        users, error = ((), "") if self._prefix else await self._copy_users()
        if behind := await copy.behind():
            progress.tell(
                f"the source has {behind:,} later revisions, which were not copied: a client still writes to it"
            )
        if (ours := await copy.revision_here()) <= found.revision:
            progress.tell(
                f"revisions begin anew: {ours:,} here, {found.revision:,} at the source. Clients that store revisions, such as Kubernetes, "
                "miss changes until they are restarted"
            )
        for key, reason in copy.left_out.items():
            progress.tell(f"not copied: {shown(key)}: {reason}")
        if copy.torn:
            progress.tell(f"{copy.torn:,} transactions of more than {WHOLE_MAX:,} changes were copied in parts")
        return Migrated(
            keys=found.source.keys,
            hash=found.source.digest.hexdigest(),
            revision=found.revision,
            changes=copy.changes,
            leases=leases,
            left_out=copy.left_out,
            users=users,
            error=error,
        )

    async def _copy_users(self) -> tuple[tuple[str, ...], str]:
        """Copy users and roles. Returns the new users and an error message. Missing permission only prints a note."""
        users: list[str] = []
        failure = ""
        try:
            await asyncio.to_thread(copy_users, self._source, self._destination, users)
        except PermissionDenied as error:
            self._progress.tell(f"users and roles were not copied: {error}")
        except RequestError as error:
            failure = str(error)
        if users:  # Even after an error, because the next run does not create these users again.
            self._progress.tell(
                f"users who have no password yet: {', '.join(users)}; raftkv user passwd NAME gives one. Do that before raftkv auth enable: "
                "without a password nobody can log in, not even to disable authentication"
            )
        return tuple(users), failure


def shown(key: bytes) -> str:
    """Return a key as text, shortened if it is long."""
    text = quote(key[:KEY_SHOWN_MAX]).decode()
    return text if len(key) <= KEY_SHOWN_MAX else f"{text}... ({len(key):,} bytes)"


def hang_on_leases(source: Settings, destination: Settings, leased: Mapping[int, Sequence[bytes]]) -> int:
    """Grant the source's leases at the destination with the same IDs and TTLs, and attach the copied keys. Blocks.

    `leased` maps each lease ID to its keys. If a lease has ended at the source, its keys are deleted at the
    destination. Returns the number of leases that still exist.
    """
    count = 0
    with caller_of(source) as theirs, caller_of(destination) as ours:
        for lease, keys in leased.items():
            ttl = theirs.call(paths.LEASE_TIME_TO_LIVE, ID=lease).grantedTTL
            if ttl > 0 and ours.call(paths.LEASE_KEEP_ALIVE, ID=lease).TTL <= 0:  # An earlier run may have granted it.
                ours.call(paths.LEASE_GRANT, TTL=ttl, ID=lease)
            count += ttl > 0
            for start in range(0, len(keys), OPERATIONS_MAX):
                part = keys[start : start + OPERATIONS_MAX]
                ours.call(paths.TXN, success=[_hung(key, lease) if ttl > 0 else _gone(key) for key in part])
    return count


def _hung(key: bytes, lease: int) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, lease=lease, ignore_value=True))


def _gone(key: bytes) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key))


def copy_users(source: Settings, destination: Settings, added: list[str]) -> None:
    """Copy all roles with their permissions, and all users with their roles. Blocks.

    etcd returns neither passwords nor their hashes, so new users get a random password, and existing ones keep theirs.
    The new users are appended to `added`, even if an error follows.

    Raises:
        RequestError: `PermissionDenied` if the user at the source does not have the role root.
    """
    with caller_of(source) as theirs, caller_of(destination) as ours:
        for role in theirs.call(paths.ROLE_LIST).roles:
            with suppress(FailedPrecondition):  # The destination already has this role.
                ours.call(paths.ROLE_ADD, name=role)
            if role != ROOT:
                for permission in theirs.call(paths.ROLE_GET, role=role).perm:
                    ours.call(paths.ROLE_GRANT_PERMISSION, name=role, perm=permission)
        for user in theirs.call(paths.USER_LIST).users:
            try:
                ours.call(paths.USER_ADD, name=user, password=secrets.token_urlsafe())
                added.append(user)
            except FailedPrecondition:  # The destination already has this user.
                pass
            except RequestError as error:
                if error.outcome is Outcome.UNKNOWN:
                    added.append(user)
                raise
            for role in theirs.call(paths.USER_GET, name=user).roles:
                ours.call(paths.USER_GRANT_ROLE, user=user, role=role)
