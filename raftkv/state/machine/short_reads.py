"""Answers many short requests in one step. `raftkv.server.calls.long_reads` schedules long reads.

A read is *short* if it needs no pause for other work: a single key, or a range with few keys (`mvcc.short_ranges`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from typing import Final, TypeVar

from raftkv.errors import RequestError, as_result
from raftkv.pb import rpc_pb2
from raftkv.state.auth import Caller
from raftkv.state.machine.read_authorizer import ReadAuthorizer
from raftkv.state.mvcc.reading import read_key, read_short_range
from raftkv.state.mvcc.store import Store

T = TypeVar("T")

Get = bytes | rpc_pb2.RangeRequest
"""A range request. If it is for a single key and has no options, the key itself can stand for it."""

LONG: Final = b""
"""Stands for the response to a request that has turned out to need several steps. No real response is empty."""
RANGES_MAX: Final = 32
"""Maximum number of ranges in one step. Each takes up to 0.3 ms."""

READ_BYTES: Final = 1 << 20
"""When the responses have this total size, in bytes, the remaining requests must wait for the next step."""


def read_each(requests: Sequence[T], read: Callable[[T], bytes], *, long_bytes: int = 0) -> list[bytes | RequestError]:
    """Call `read` for one request after the other, and stop when the responses reach READ_BYTES. A `LONG` one
    counts as `long_bytes`, for the values that it might have read in vain.
    """
    answers: list[bytes | RequestError] = []
    size = 0
    for request in requests:
        try:
            answer = read(request)
        except RequestError as error:
            answers.append(as_result(error))
            continue
        answers.append(answer)
        size += len(answer) or long_bytes
        if size >= READ_BYTES:
            break
    return answers


def read_gets(
    store: Store, authorizer: ReadAuthorizer, caller: Caller, requests: Sequence[Get]
) -> list[bytes | RequestError]:
    """Read single keys and short ranges, if the caller has the permission; see `read_each` and `LONG`. Requests without
    options for the same key share one read, because many clients often read the same key at the same time.
    """
    found: dict[bytes, bytes] = {}
    counts = store.operation_counts
    discarded_max = counts.discarded_bytes + READ_BYTES
    if len(requests) > RANGES_MAX:
        ranges = (position for position, one in enumerate(requests) if not isinstance(one, bytes) and one.range_end)
        requests = requests[: next(islice(ranges, RANGES_MAX, None), None)]

    def read(request: Get) -> bytes:
        if not isinstance(request, bytes):
            authorizer.check_range(caller, request)
            if request.range_end and (counts.discarded_bytes >= discarded_max or store.disk_waits.must_stop()):
                return LONG
            return read_short_range(store, request) or LONG
        answer = found.get(request)
        if answer is None:
            authorizer.check_key(caller, request)
            answer = found[request] = read_key(store, request)
        else:
            counts.ranges += 1
        return answer

    return read_each(requests, read)
