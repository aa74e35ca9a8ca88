"""Alarms, defragmentation and snapshots.

`blocking` turns a coroutine method into a method of the blocking client (`threads/forwarding.py`).
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from os import PathLike
from pathlib import Path
from typing import Final

from raftkv.client.coordination.loop_tasks import wait_despite_cancellation
from raftkv.client.operation import Kind, Operation
from raftkv.client.sending import SendingClient
from raftkv.client.snapshot_file import SnapshotFile, Writable, lacks_quorum, snapshot_request, written_whole
from raftkv.client.threads.forwarding import blocking
from raftkv.client.transport.access import Access
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.interface import GrpcCall
from raftkv.client.transport.outcomes import CallFailed, failure_of
from raftkv.client.transport.own_cluster import refusal_of
from raftkv.client.transport.pool import cannot_connect
from raftkv.durations import Duration
from raftkv.errors import STALE_SNAPSHOT, DeadlineExceeded, Outcome, RequestError, Unavailable
from raftkv.net.grpc_status import CallEnded
from raftkv.net.same_cluster import HIDDEN
from raftkv.pb import paths, rpc_pb2
from raftkv.system.daemon_call import DaemonCall

ALARMS: Final = Kind(name="alarms", path=paths.ALARM, parse=rpc_pb2.AlarmResponse.FromString, reads=True)
DISARM: Final = Kind(name="disarm", path=paths.ALARM, parse=rpc_pb2.AlarmResponse.FromString)
DEFRAGMENT: Final = Kind(name="defragment", path=paths.DEFRAGMENT, parse=rpc_pb2.DefragmentResponse.FromString)
DEFRAGMENT_TIMEOUT_S: Final = 600.0
"""Default time limit of a defragmentation, during which the member copies its whole state."""
NO_QUORUM: Final = f"{STALE_SNAPSHOT}; allow_stale=True accepts that"

Target = str | PathLike[str] | Writable
"""The destination of a snapshot: a path, or an open binary file."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Alarm:
    """An active alarm of a member. `kind` is "NOSPACE" or "CORRUPT"."""

    member: int
    kind: str


class AsyncMaintenance:
    """Alarms, defragmentation and snapshots of a cluster. Get this object from `AsyncClient.maintenance`."""

    def __init__(self, client: SendingClient) -> None:
        self._client = client

    def __repr__(self) -> str:
        return f"<raftkv maintenance of {', '.join(self._client._sender.access.endpoints)}>"

    async def alarms(self, *, timeout: Duration | None = None) -> tuple[Alarm, ...]:
        """Return the active alarms. With CORRUPT, the cluster rejects all writes; with NOSPACE, those that add data."""
        return await self._client._sender.send(alarms(), timeout)

    async def disarm(self, alarm: Alarm | None = None, *, timeout: Duration | None = None) -> tuple[Alarm, ...]:
        """Clear one alarm or all, and return the cleared alarms. NOSPACE is raised again if the database still exceeds
        its quota.
        """
        active = await self._client._sender.send(alarms(), timeout) if alarm is None else (alarm,)
        return tuple([one for each in active for one in await self._client._sender.send(disarm(each), timeout)])

    async def defragment(self, endpoint: str, *, timeout: Duration = DEFRAGMENT_TIMEOUT_S) -> None:
        """Defragment the database of a member, so that its free pages return to the file system. During the
        defragmentation, the member answers no requests. If the member leads, it first transfers its leadership.

        Raises:
            ResourceExhausted: the member has no space for the temporary copy of its database.
        """
        await self._client._sender.send_to(defragment(), endpoint, timeout)

    async def snapshot(
        self, target: Target, *, endpoint: str | None = None, allow_stale: bool = False, timeout: Duration | None = None
    ) -> int:
        """See `AsyncClient.snapshot`."""
        sender = self._client._sender
        seconds, access = sender.seconds(timeout), sender.access
        if endpoint is not None:
            access = replace(access, endpoints=(access.address_of(endpoint),))
        return await sender.run(lambda _: save_snapshot(access, target, seconds, allow_stale=allow_stale))


class Maintenance:
    """Alarms, defragmentation and snapshots of a cluster. Get this object from `Client.maintenance`."""

    def __init__(self, client: SendingClient) -> None:
        self._client = client

    alarms = blocking(AsyncMaintenance.alarms)
    disarm = blocking(AsyncMaintenance.disarm)
    defragment = blocking(AsyncMaintenance.defragment)
    snapshot = blocking(AsyncMaintenance.snapshot)

    def __repr__(self) -> str:
        return f"<raftkv maintenance of {', '.join(self._client._sender.access.endpoints)}>"


def alarms() -> Operation[tuple[Alarm, ...]]:
    """List the alarms."""
    return Operation(ALARMS, b"", _alarms)


def disarm(alarm: Alarm) -> Operation[tuple[Alarm, ...]]:
    """Clear an alarm."""
    request = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=alarm.member, alarm=alarm.kind)
    return Operation(DISARM, request.SerializeToString(), _alarms)


def defragment() -> Operation[None]:
    """Defragment a member's database."""
    return Operation(DEFRAGMENT, b"", lambda _response: None)


def _alarms(response: rpc_pb2.AlarmResponse) -> tuple[Alarm, ...]:
    return tuple(Alarm(member=one.memberID, kind=rpc_pb2.AlarmType.Name(one.alarm)) for one in response.alarms)


async def save_snapshot(access: Access, target: Target, timeout_s: float, *, allow_stale: bool = False) -> int:
    """Receive a snapshot from the first member that has a quorum, over a separate connection. With `allow_stale`, the
    other members are asked afterwards. Returns the size of the snapshot in bytes.

    If the target is a path, a file appears there only after the snapshot is complete. `timeout_s` limits each wait for
    data from the server, not the whole transfer.

    Raises:
        Unavailable: no member with a quorum can be reached.
        DeadlineExceeded: the server stopped sending.
        DataLoss: the received data is incomplete or altered.
        RequestError: the server rejected the request.
        OSError: the file cannot be written.
    """
    addresses = access.all_endpoints
    refusals: dict[str, str] = {}
    attempts = [(address, False) for address in addresses if not allow_stale or len(addresses) > 1]
    attempts += [(address, True) for address in addresses if allow_stale]
    for address, may_be_stale in attempts:
        connection = Connection(address, access)
        connection.waits_for_password = True
        try:
            try:
                async with asyncio.timeout(timeout_s):
                    if not await connection.connect() or await _is_foreign(connection, timeout_s):
                        refusals[address] = connection.refusal
                        continue
            except TimeoutError:
                refusals[address] = "no answer"
                continue
            try:
                async with _opened(target) as file:
                    whole = SnapshotFile(file)
                    return await _receive(connection, whole, timeout_s, allow_stale=may_be_stale)
            except RequestError as error:
                has_left_a_part = not isinstance(target, str | PathLike) and whole.size > 0
                if (address, may_be_stale) == attempts[-1] or has_left_a_part:
                    if lacks_quorum(error):
                        raise Unavailable(NO_QUORUM, outcome=Outcome.NOT_APPLIED) from None
                    raise
                refusals[address] = NO_QUORUM if lacks_quorum(error) else error.message
        finally:
            await wait_despite_cancellation(asyncio.ensure_future(connection.close()))
    raise Unavailable(cannot_connect(addresses, refusals), outcome=Outcome.NOT_APPLIED)


async def _is_foreign(connection: Connection, timeout_s: float) -> bool:
    """Return whether one of several endpoints leads to another cluster than the client's, and if so set `refusal`."""
    own = connection.access.cluster
    if own.id and len(connection.access.all_endpoints) > 1:
        with suppress(CallFailed):  # The request for the snapshot reports it.
            cluster_id, _ = await connection.identify(timeout_s)
            if cluster_id not in (0, HIDDEN, own.id):  # `HIDDEN`: the server rejects the login.
                connection.refusal = refusal_of(cluster_id, own.id)
                return True
    return False


@asynccontextmanager
async def _opened(target: Target) -> AsyncIterator[Writable]:
    """Open the target. For a path, `written_whole` creates a file that appears only when it is complete."""
    if not isinstance(target, str | PathLike):
        yield target
        return
    writing = written_whole(Path(target))
    file = writing.__enter__()
    try:
        yield file
    except BaseException as error:
        writing.__exit__(type(error), error, error.__traceback__)
        raise
    await _on_thread(writing.__exit__, None, None, None)  # Writing the file to the disk can take long.


def _on_thread(function: Callable[..., object], *arguments: object) -> asyncio.Future[object]:
    """`asyncio.to_thread` fails after the main thread has ended."""
    return asyncio.wrap_future(DaemonCall(lambda: function(*arguments), name="raftkv-snapshot").start())


async def _receive(connection: Connection, file: SnapshotFile, timeout_s: float, *, allow_stale: bool) -> int:
    try:
        call, piece = await _begin(connection, timeout_s, allow_stale=allow_stale)
        while piece is not None:
            await _on_thread(file.write, rpc_pb2.SnapshotResponse.FromString(piece).blob)
            async with asyncio.timeout(timeout_s):
                piece = await call.read()
        return file.finish()
    except TimeoutError:
        raise DeadlineExceeded(f"no answer from {connection.address}", outcome=Outcome.NOT_APPLIED) from None
    except CallFailed as error:
        raise error.failure.error_of(Outcome.NOT_APPLIED) from None
    except CallEnded as error:
        raise failure_of(error.end).error_of(Outcome.NOT_APPLIED) from None


async def _begin(connection: Connection, timeout_s: float, *, allow_stale: bool) -> tuple[GrpcCall, bytes | None]:
    """Begin the call, with a new login token if the old one has expired. Returns the call and its first message."""
    for may_log_in_again in (True, False):
        await connection.log_in(timeout_s)
        began = time.monotonic()
        call = await connection.responses(paths.SNAPSHOT, *snapshot_request(allow_stale=allow_stale))
        try:
            async with asyncio.timeout(timeout_s):
                return call, await call.read()
        except CallEnded as error:
            if not (may_log_in_again and connection.wants_another_login(error.end.message, began)):
                raise
    raise AssertionError("the second attempt returns or raises")
