"""The methods that `instrument` wraps, and the names of their spans.

Most are public. A private one is listed where all ways of making a call pass through it, such as `acquire` and `with`.
For asyncio, leases, locks and elections are traced at the internal objects that they wrap. The client also uses such
objects for itself, and inside the blocking classes. Those get no name.

A *contender* holds or waits for a lock, a semaphore or an election. A *schedule* runs a periodic job. The `Engine`
sends requests from the event loop, and the `DirectLine` sends a single blocking call on the caller's thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from typing import Any, Final

from raftkv.adapters import entries
from raftkv.client.administration import AsyncAdministration
from raftkv.client.asynchronous import AsyncClient, AsyncRange, AsyncTxn
from raftkv.client.coordination.contender import AsyncContender
from raftkv.client.coordination.contender_sync import Contender
from raftkv.client.coordination.electing import Candidate, Election
from raftkv.client.coordination.leasing import LeaseKeeper
from raftkv.client.coordination.leasing_sync import Lease
from raftkv.client.coordination.locking import Lock, LockContender
from raftkv.client.coordination.registering import AsyncRegistration, Registration
from raftkv.client.maintenance import AsyncMaintenance, Maintenance
from raftkv.client.operation import Operation
from raftkv.client.scheduling.every import AsyncRun, PeriodicJob, Run
from raftkv.client.scheduling.job_queue import AsyncJobQueue, JobQueue, Jobs
from raftkv.client.scheduling.jobs import AsyncJob, Job, TakenJob
from raftkv.client.scheduling.semaphore import SlotQueue
from raftkv.client.synchronous import Client, Txn
from raftkv.client.threads.blocks import interrupt_safe_exit
from raftkv.client.threads.direct_line import DirectLine
from raftkv.client.threads.runner import Runner
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.engine import Engine
from raftkv.client.transport.operation_queue import InFlightCall
from raftkv.otel import work
from raftkv.otel.calls import Function, Telemetry, Traced, marking_operations, note_attempt, traced_calls
from raftkv.pb import rpc_pb2

_OF_A_KEY: Final = (
    *("put", "get", "exists", "create", "replace", "expire"),
    *("increment", "count", "delete", "history", "mirror"),
)
_OF_THE_CLUSTER: Final = (
    *("compact", "status", "members", "hash_kv", "move_leader"),
    *("add_member", "remove_member", "update_member", "promote_member"),
)


def wrap_all(telemetry: Telemetry, undo: ExitStack) -> None:
    """Replace the methods. Closing `undo` puts them back."""

    def wrap(owner: object, name: str, wrapped: Callable[[Function], Function]) -> None:
        stored, function = vars(owner)[name], getattr(owner, name)
        undo.callback(setattr, owner, name, stored)
        # An `__exit__` that is protected against interrupts keeps that protection; see `raftkv.client.threads.blocks`.
        setattr(owner, name, wrapped(function) if stored is function else interrupt_safe_exit(wrapped(function)))

    for owner, name, traced in (*_of_clients(), *_of_coordination(), *_of_queues()):
        wrap(owner, name, partial(traced_calls, traced=traced, telemetry=telemetry))

    for job, enter, leave in (Job, "__enter__", "__exit__"), (AsyncJob, "__aenter__", "__aexit__"):
        wrap(job, enter, partial(work.entering_job, telemetry=telemetry))
        wrap(job, leave, work.leaving_job)
        wrap(job, "fail", partial(work.ending_job, telemetry=telemetry, error_type="failed"))
        wrap(job, "postpone", partial(work.ending_job, telemetry=telemetry))
    wrap(TakenJob, "_finish", partial(work.ending_job, telemetry=telemetry))
    wrap(PeriodicJob, "_call_accompanied", partial(work.running_schedule, telemetry=telemetry))

    wrap(Operation, "__init__", marking_operations)
    wrap(Engine, "_start", _noting_batch)
    wrap(Engine, "ask", _noting_question)
    wrap(DirectLine, "_perform", _noting_direct_call)


def _of_clients() -> Iterator[tuple[object, str, Traced]]:
    for client in Client, AsyncClient:
        yield from ((client, name, Traced(name, _first_argument)) for name in _OF_A_KEY)
        for name in "require", "time_to_live":
            yield client, name, Traced(name, _first_argument, is_key_error_a_result=True)
        yield from ((client, name, Traced(name)) for name in ("put_many", "get_many", "leases"))
        yield client, "transact", Traced("transact", is_parent=True)
    for client_of_cluster in Client, AsyncAdministration:
        yield from ((client_of_cluster, name, Traced(name)) for name in _OF_THE_CLUSTER)
    for maintenance in Maintenance, AsyncMaintenance:
        yield from ((maintenance, name, Traced(name)) for name in ("alarms", "disarm", "defragment", "snapshot"))
    yield from ((txn, "commit", Traced("txn")) for txn in (Txn, AsyncTxn))
    yield AsyncRange, "_read", Traced("range", lambda _, args, __: rpc_pb2.RangeRequest.FromString(args[0].request).key)
    yield entries, "_change", Traced("change", _first_argument)
    yield entries, "_increment", Traced("increment", _first_argument)


def _of_coordination() -> Iterator[tuple[object, str, Traced]]:
    yield Client, "lease", Traced("lease.grant")
    for lease, method, name in (
        *((Lease, "revoke", "revoke"), (Lease, "__exit__", "revoke"), (Lease, "keys", "keys")),
        *((LeaseKeeper, "_start", "grant"), (LeaseKeeper, "revoke", "revoke"), (LeaseKeeper, "keys", "keys")),
    ):
        yield lease, method, Traced(partial(_name_for_lease, f"lease.{name}"))

    def of_member(name: str, *, is_wait: bool = False) -> Traced:
        return Traced(partial(_name_for_member, name), lambda member, *_: member.name, is_wait, calls_itself=True)

    yield Lock, "_acquire", of_member("acquire", is_wait=True)
    yield LockContender, "acquire", of_member("acquire", is_wait=True)
    yield from ((lock, "release", of_member("release")) for lock in (Lock, LockContender))
    yield from ((member, "_end_block", of_member("release")) for member in (Lock, Contender))
    yield AsyncContender, "__aexit__", of_member("release")
    for election in Election, Candidate:
        yield election, "campaign", of_member("campaign", is_wait=True)
        yield from ((election, name, of_member(name)) for name in ("proclaim", "resign", "leader"))

    for block, enter, leave in (Registration, "__enter__", "__exit__"), (AsyncRegistration, "__aenter__", "__aexit__"):
        for method, name in (enter, "register"), ("update", "register"), (leave, "unregister"):
            yield block, method, Traced(name, lambda registration, *_: registration._presence._key)


def _of_queues() -> Iterator[tuple[object, str, Traced]]:
    def of_queue(name: str, *, is_wait: bool = False) -> Traced:
        return Traced(f"queue.{name}", _label_of, is_wait, calls_itself=True, queue=_label_of)

    for queue in JobQueue, AsyncJobQueue:
        for name in "put", "put_many", "create", "count", "counts", "find", "failed", "retry", "delete":
            yield queue, name, of_queue(name)
        yield queue, "wait", of_queue("wait", is_wait=True)
    yield Jobs, "_read_page", of_queue("jobs")
    yield TakenJob, "_finish", Traced("job.done")
    for job in Job, AsyncJob:
        yield from ((job, name, Traced(f"job.{name}")) for name in ("fail", "postpone"))
    yield from ((run, "done", Traced("run.done")) for run in (Run, AsyncRun))


def _label_of(queue: Jobs, *_: object) -> str:
    return queue._store.label


def _first_argument(_: object, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> object:
    return args[0] if args else kwargs.get("key") or kwargs.get("prefix") or kwargs.get("start")


def _name_for_lease(name: str, lease: Lease | LeaseKeeper) -> str | None:
    inner = lease._inner if isinstance(lease, Lease) else lease
    # A lease that is revoked when the client closes is one that the client has created for itself.
    return None if inner._revoke_on_close or _is_inner(lease) else name


def _name_for_member(name: str, member: Contender[Any] | AsyncContender) -> str | None:
    inner = member._inner if isinstance(member, Contender) else member
    # A schedule passes such a lease of the client's own to its contender.
    is_of_a_schedule = inner._borrowed_lease is not None and inner._borrowed_lease._revoke_on_close
    if is_of_a_schedule or _is_inner(member):
        return None
    if isinstance(inner, Candidate):
        return f"election.{'resign' if name == 'release' else name}"
    return f"{'semaphore' if isinstance(inner._queue, SlotQueue) else 'lock'}.{name}"


def _is_inner(subject: object) -> bool:
    """Whether this is the asyncio object inside a blocking one, which has the span. It then runs on a `Runner`."""
    return isinstance(subject, LeaseKeeper | AsyncContender) and isinstance(subject._engine_provider, Runner)


def _noting_batch(start: Function) -> Function:
    def noting(engine: Engine, call: InFlightCall) -> None:
        for operation in call.operations:
            note_attempt(operation, call.connection.address, call.connection.access)
        start(engine, call)

    return noting


def _noting_question(ask: Function) -> Function:
    async def noting(engine: Engine, operation: Operation[Any], address: str, timeout: float) -> Any:
        note_attempt(operation, address, engine._pool._access)
        return await ask(engine, operation, address, timeout)

    return noting


def _noting_direct_call(perform: Function) -> Function:
    def noting(line: DirectLine, operation: Operation[Any], connection: Connection, hand_over: object) -> Any:
        note_attempt(operation, connection.address, connection.access)
        return perform(line, operation, connection, hand_over)

    return noting
