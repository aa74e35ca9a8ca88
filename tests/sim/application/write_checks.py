"""Checks how clients send writes and report their outcomes. The history shows a mistake here only after a rare fault."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from unittest.mock import patch

from raftkv import Outcome
from raftkv.client.operation import Operation
from raftkv.client.transport import engine
from tests.application.context import OUTAGES
from tests.application.history import require

SESSION_RULE = "a write in a batch can be repeated"
SILENCE_RULE = "a write that was left at a silent member has an unknown outcome"


@contextmanager
def checked_writes() -> Iterator[None]:
    """Cover all clients of the block. An exception inside a client might be lost, so violations are raised at the end."""
    without_session: list[str] = []
    denied: list[str] = []
    batch_request, fail = engine.batch_request, Operation.fail

    def checked_batch_request(operations: Sequence[Operation]) -> bytes:
        without_session.extend(one.kind.name for one in operations if not one.is_repeatable)
        return batch_request(operations)

    def checked_fail(operation: Operation, error: BaseException) -> None:
        was_left = operation.moves and not operation.kind.reads and not operation.waiter.done()
        if was_left and isinstance(error, OUTAGES) and error.outcome is Outcome.NOT_APPLIED:
            denied.append(f"{operation.kind.name}: {error!r}")
        fail(operation, error)

    with patch.object(engine, "batch_request", checked_batch_request), patch.object(Operation, "fail", checked_fail):
        yield
    require(not without_session, SESSION_RULE, *without_session[:1])
    require(not denied, SILENCE_RULE, *denied[:1])
