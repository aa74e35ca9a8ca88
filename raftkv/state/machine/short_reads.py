"""Answers many short requests in one step. `raftkv.server.calls.long_reads` schedules long reads."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from raftkv.errors import RequestError, as_result
from raftkv.pb import rpc_pb2
from raftkv.state.auth import Caller
from raftkv.state.machine.read_authorizer import ReadAuthorizer
from raftkv.state.mvcc.reading import read_key, read_range
from raftkv.state.mvcc.store import Store

T = TypeVar("T")

Get = bytes | rpc_pb2.RangeRequest
"""A request for a single key. If the request has no options, the key itself can stand for it."""

READ_BYTES: Final = 1 << 20
"""When the responses have this total size, in bytes, the remaining requests must wait for the next step."""


def read_each(requests: Sequence[T], read: Callable[[T], bytes]) -> list[bytes | RequestError]:
    """Call `read` for one request after the other, and stop when the responses reach READ_BYTES."""
    answers: list[bytes | RequestError] = []
    size = 0
    for request in requests:
        try:
            answer = read(request)
        except RequestError as error:
            answers.append(as_result(error))
            continue
        answers.append(answer)
        size += len(answer)
        if size >= READ_BYTES:
            break
    return answers


def read_gets(
    store: Store, judge: ReadAuthorizer, caller: Caller, requests: Sequence[Get]
) -> list[bytes | RequestError]:
    """Read single keys, if the caller has the permission; see `read_each`. Requests without options for the same key
    share one read, because many clients often read the same key at the same time.
    """
    found: dict[bytes, bytes] = {}

    def read(request: Get) -> bytes:
        if not isinstance(request, bytes):
            judge.check_range(caller, request)
            return read_range(store, request)
        answer = found.get(request)
        if answer is None:
            judge.check_key(caller, request)
            answer = found[request] = read_key(store, request)
        else:
            store.operation_counts.ranges += 1
        return answer

    return read_each(requests, read)
