"""Finishes the jobs that several tasks end at the same time in one transaction, which halves the servers' work."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from raftkv.client.operation import TXN, Operation
from raftkv.client.scheduling.job_store import JobStore, StoredJob
from raftkv.client.sending import Sender
from raftkv.errors import Cancelled, Outcome, RequestError

JOBS_MAX: Final = 32
"""A job needs up to four operations, and servers allow 128 in a transaction by default."""

_Group = list[tuple[StoredJob, "asyncio.Future[bool]"]]


class Finisher:
    """Collects the jobs of one queue during one iteration of the client's event loop."""

    def __init__(self, sender: Sender, store: JobStore) -> None:
        self._engine_provider = sender.engine_provider
        self._timeout = sender.timeout
        self._store = store
        self._open: _Group | None = None

    async def finish(self, job: StoredJob) -> bool:
        """Finish a job together with others. Returns False if nothing was written, so that the caller must finish the
        job alone: there were no others, or one of the jobs was lost.

        Raises:
            RequestError: the transaction has failed, and its `outcome` applies to this job.
        """
        if self._open is None or len(self._open) == JOBS_MAX:
            group: _Group = []
            self._engine_provider.current_engine().spawn(self._send(group)).add_done_callback(
                partial(self._ended, group)
            )
            self._open = group
        result: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._open.append((job, result))
        return await result

    async def _send(self, group: _Group) -> None:
        if not group:  # An eager task begins before the first job is added.
            await asyncio.sleep(0)
        self._close(group)
        if len(group) == 1 and not group[0][1].cancelled():  # A cancelled caller would send nothing.
            _resolve(group, False)
            return
        request = self._store.finish_all([job for job, _ in group]).SerializeToString()
        operation: Operation[bool] = Operation(TXN, request, lambda response: response.succeeded)
        try:
            is_done = await self._engine_provider.current_engine().perform(operation, self._timeout)
            _resolve(group, is_done)
        except RequestError as error:
            is_refused = error.outcome is Outcome.NOT_APPLIED and not isinstance(error, TimeoutError)
            _resolve(group, False if is_refused else error)

    def _ended(self, group: _Group, task: asyncio.Task[None]) -> None:
        self._close(group)
        if task.cancelled():
            _resolve(group, Cancelled("the client was closed before the answer came", outcome=Outcome.UNKNOWN))
        elif (bug := task.exception()) is not None:
            _resolve(group, bug)

    def _close(self, group: _Group) -> None:
        if self._open is group:
            self._open = None


def _resolve(group: _Group, outcome: bool | BaseException) -> None:
    for result in (result for _, result in group if not result.done()):
        if isinstance(outcome, bool):
            result.set_result(outcome)
        else:
            result.set_exception(outcome)
