"""Runs all steps of a command at once, with the limits of a new log entry unless a test passes its own."""

from __future__ import annotations

from typing import Any

from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb.txns import Txn
from raftkv.state.mvcc import commands
from raftkv.state.mvcc.responses import LargeResponse
from raftkv.state.mvcc.steps import result_of
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.work_limit import WorkLimit
from raftkv.state.replicated_limits import COMPARED_BYTES_MAX


def apply_delete(store: Store, request: rpc.DeleteRangeRequest, *, wanted: bool, work: WorkLimit | None = None) -> Any:
    steps = commands.delete_range_in_steps(store, request, wanted=wanted, work=work or WorkLimit(), answers=WorkLimit())
    return _parsed(result_of(steps), rpc.DeleteRangeResponse)


def apply_txn(store: Store, request: rpc.TxnRequest, *, wanted: bool, work: WorkLimit | None = None) -> Any:
    work = work or WorkLimit(COMPARED_BYTES_MAX)
    steps = commands.txn_in_steps(store, Txn(request), wanted=wanted, work=work, answers=WorkLimit())
    return _parsed(result_of(steps), rpc.TxnResponse)


def _parsed(response: Any, kind: Any) -> Any:
    return kind.FromString(b"".join(response.parts)) if isinstance(response, LargeResponse) else response
