"""One run of `raftkv migrate` with its messages.

check both clusters ─► jump ─► copy all keys ─► follow changes ── Ctrl-C or --once ──► compare all keys ─► users, leases

In the *jump*, the destination raises its revision far above that of the source (`raftkv.state.machine.jumps`).
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Awaitable
from contextlib import suppress
from dataclasses import replace
from typing import Final

from raftkv.cli.clients import async_client_of, caller_of, is_tls_default
from raftkv.cli.exits import Failure
from raftkv.cli.goformat import quote
from raftkv.cli.migrate.copying import Copy, revision_of
from raftkv.cli.migrate.leases import OUTAGES, Leases
from raftkv.cli.migrate.replay import WHOLE_MAX
from raftkv.cli.options import Settings
from raftkv.cli.printers import Migrated
from raftkv.cli.progress import Progress
from raftkv.cli.signals import SIGNALS
from raftkv.client import AsyncClient
from raftkv.errors import Compacted, FailedPrecondition, FutureRevision, Outcome, PermissionDenied, RequestError
from raftkv.pb import paths
from raftkv.system.platforms import add_signal_handler

FROM_FLAGS = ("--from-cacert", "--from-cert", "--from-key")
KEY_SHOWN_MAX = 80
CALL_S: Final = 15.0
"""Timeout of a request, in seconds. After a timeout, the command prints a message and sends the request again."""

HEADROOM: Final = 100_000_000
"""The source can write this many revisions during a migration before it reaches those of the destination."""

ROOT = "root"
"""The name of the role that always has all permissions."""


class Migration:
    """One run of `raftkv migrate`."""

    def __init__(
        self,
        source: Settings,
        destination: Settings,
        prefix: bytes,
        *,
        replaces: bool,
        is_once: bool,
        allows_anonymous: bool = False,
    ) -> None:
        self._source = source
        self._destination = destination
        self._prefix = prefix
        self._replaces = replaces
        self._is_once = is_once
        self._allows_anonymous = allows_anonymous
        self._is_copied = False
        self._source_id = 0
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
            Leases(source, destination) as leases,
        ):
            total = await self._check_clusters(source, destination)
            with self._progress:
                copy = Copy(source, destination, self._prefix, leases, tell=self._progress.tell)
                return await self._migrate(source, destination, copy, total, is_to_end)

    async def _check_clusters(self, source: AsyncClient, destination: AsyncClient) -> int:
        """Check that both clusters are suitable for a migration, and return the number of keys to copy."""
        theirs = await source.status(timeout=self._source.command_timeout)
        ours = await destination.status(timeout=self._destination.command_timeout)
        self._source_id = theirs.cluster_id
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
        if not self._allows_anonymous and await asyncio.to_thread(self._would_open_keys):
            raise Failure(
                "SOURCE requires a login or a certificate, but anybody can read --endpoints; enable authentication or "
                "client certificates there first, or pass --allow-anonymous"
            )
        return total

    def _would_open_keys(self) -> bool:
        return is_open(self._destination, self._prefix) and not is_open(self._source, self._prefix)

    async def _migrate(
        self, source: AsyncClient, destination: AsyncClient, copy: Copy, total: int, is_to_end: asyncio.Event
    ) -> Migrated:
        progress, began = self._progress, time.monotonic()

        def jump() -> Awaitable[int]:
            return copy.replay.retrying(lambda: self._jump(source, destination))  # A repetition does no harm.

        progress.describe = lambda: f"copying: {copy.keys_read:,} of {total:,} keys read, {copy.replay.count:,} writes"
        first_revision = await jump()
        await copy.copy()
        took_s = max(time.monotonic() - began, 0.001)
        progress.tell(f"{copy.keys_read:,} keys copied in {took_s:.1f} s, {copy.keys_read / took_s:,.0f} per second")
        self._is_copied = True
        if self._is_once:
            is_to_end.set()
        else:
            progress.tell("following; stop all writers to the source, then press Ctrl-C to compare and finish")
        progress.describe = lambda: f"following: {copy.changes:,} changes copied"
        await copy.follow(is_to_end)
        progress.describe = lambda: f"comparing: {copy.keys_read:,} of {total:,} keys"
        if await revision_of(source) >= first_revision:  # For example, because the source was restored meanwhile.
            await jump()
        found = await copy.compare()
        progress.describe = str
        users, error = ((), "") if self._prefix else await self._copy_users()
        leases = await copy.hand_over(found)
        if behind := await revision_of(source) - copy.revision:
            progress.tell(
                f"the source has {behind:,} later revisions, which were not copied: a client still writes to it"
            )
        for key, reason in copy.replay.left_out.items():
            progress.tell(f"not copied: {shown(key)}: {reason}")
        if copy.replay.split_steps:
            progress.tell(
                f"{copy.replay.split_steps:,} transactions of more than {WHOLE_MAX:,} changes were copied in parts"
            )
        return Migrated(
            keys=found.keys,
            hash=found.digest.hexdigest(),
            revision=found.revision,
            changes=copy.changes,
            leases=leases,
            left_out=copy.replay.left_out,
            users=users,
            error=error,
        )

    async def _jump(self, source: AsyncClient, destination: AsyncClient) -> int:
        """Make the destination skip the revisions of the source, and return its new revision.

        Fencing tokens then only rise, and a client that continues a watch of the source gets "compacted".
        """
        theirs, ours = await revision_of(source), await revision_of(destination)
        try:
            first = await asyncio.to_thread(skip_revisions, self._destination, theirs + HEADROOM, self._source_id)
        except OUTAGES:
            raise
        except RequestError as error:
            with suppress(FutureRevision):
                try:
                    await destination.get(self._prefix or b"\0", revision=theirs + 1)
                except Compacted:  # It was restored with a higher revision, or an earlier run has jumped.
                    return ours
            raise Failure(
                f"--endpoints cannot skip the revisions of SOURCE, so fencing tokens would fall: {error}; allowed: a user with "
                "the role root at raftkv, or a cluster that was restored with --mark-compacted and a "
                f"--bump-revision above {theirs}"
            ) from None
        if ours > 1 and not self._prefix:
            # A watch of the source could continue in the destination's own history. Its last state stays readable.
            await destination.compact(first)
        return first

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


def skip_revisions(settings: Settings, revision_min: int, source_id: int = 0) -> int:
    """Let a cluster jump above a revision, and return the new one. Clients of the source may then follow it. Blocks."""
    with caller_of(settings) as caller:
        return int(caller.call(paths.SKIP_REVISIONS, revision_min=revision_min, source=source_id).header.revision)


def is_open(settings: Settings, prefix: bytes) -> bool:
    """Return whether a client without a password, a token and a certificate can read these keys. Blocks."""
    if settings.login or settings.has_secret:
        return False
    if not (settings.user or settings.auth_jwt_token or settings.cert):
        return True  # This command has just read them.
    is_tls = is_tls_default(settings)
    without_credentials = replace(
        settings, user="", password="", auth_jwt_token="", cert="", key="", insecure_transport=not is_tls
    )
    with caller_of(without_credentials) as caller:
        try:
            caller.call(paths.RANGE, key=prefix or b"\0", count_only=True)
        except OUTAGES:
            if not settings.cert:
                raise
            return False  # A server that requires a certificate ends the handshake.
        except RequestError:
            return False
    return True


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
