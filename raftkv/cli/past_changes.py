"""Reads the changes of a range of keys since the last compaction, for `raftkv history --prefix`, `revert` and `import`.

Only a watch returns past changes. It must end at the present, so it needs reports of progress that follow all earlier
events. It runs at one member at a time. If that one fails, the reading continues at the next revision.
"""

from __future__ import annotations

import time
from collections.abc import Generator, Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Final

from raftkv.cli.exits import Failure
from raftkv.errors import Cancelled, DeadlineExceeded, PermissionDenied, RequestError, Unavailable
from raftkv.pb import mvcc_pb2, paths, rpc_pb2
from raftkv.pb.early_progress import has_early_progress, probe_request

if TYPE_CHECKING:
    from raftkv.net.blocking_channel import Call
    from raftkv.net.caller import Caller

ASK_AGAIN_S: Final = 0.3
FAILURES_MAX: Final = 10
"""Watches in a row that may fail without an event, although their member has just answered a read."""
_PROGRESS: Final = rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()).SerializeToString()

_Responses = Generator[rpc_pb2.WatchResponse, None, None]


def changes_of_range(caller: Caller, key: bytes, end: bytes) -> Iterator[mvcc_pb2.KeyValue]:
    """Yield the changes of a range of keys, from the last compaction until now. A deletion has version 0."""
    now = caller.call(paths.RANGE, key=key).header
    start = 1
    while start <= now.revision:
        request = rpc_pb2.WatchCreateRequest(key=key, range_end=end, start_revision=start)
        with closing(_responses(caller, request, now.cluster_id)) as responses:
            for response in responses:
                if response.compact_revision:
                    start = max(request.start_revision + 1, response.compact_revision)
                    break
                yield from (event.kv for event in response.events)
                reached = response.events[-1].kv.mod_revision if response.events else response.header.revision
                if reached >= now.revision:
                    return


def _responses(caller: Caller, request: rpc_pb2.WatchCreateRequest, cluster_id: int) -> _Responses:
    """Yield the responses with events, progress or a compaction. `request.start_revision` advances with each event.

    Raises:
        RequestError: no member answers.
        Failure: the watch was rejected.
    """
    failures = 0
    while True:
        try:
            with closing(_responses_at(caller, caller.in_turn()[0], request)) as responses:
                for response in responses:
                    if response.created and response.header.cluster_id not in (0, cluster_id) and cluster_id:
                        raise Failure("the endpoints lead to different clusters, or the cluster was just restored")
                    if response.canceled and (response.cancel_reason or not response.compact_revision):
                        raise _rejection(caller, response.cancel_reason)
                    if response.events:
                        request.start_revision, failures = response.events[-1].kv.mod_revision + 1, 0
                    if response.canceled or not response.created:
                        yield response
            raise Unavailable("the server ended the watch")
        except RequestError as error:
            failures += 1
            is_transient = isinstance(error, Unavailable | DeadlineExceeded | Cancelled)
            if failures > FAILURES_MAX or not (is_transient or caller.drop_rejected_token(error.message)):
                raise
        caller.call(
            paths.RANGE, key=request.key, count_only=True
        )  # Waits for a member with a leader, and puts it first.


def _rejection(caller: Caller, reason: str) -> Exception:
    text = f"the server ended the watch: {reason}"
    return Unavailable(text) if caller.drop_rejected_token(reason) else Failure(text)


def _responses_at(caller: Caller, endpoint: str, request: rpc_pb2.WatchCreateRequest) -> _Responses:
    with caller.stream(endpoint, paths.WATCH, (("hasleader", "true"),)) as stream:
        stream.send(rpc_pb2.WatchRequest(create_request=request).SerializeToString())
        is_early = _reports_progress_early(caller, endpoint)
        yield from _with_probed_progress(stream, request.key) if is_early else _with_progress(stream)


def _reports_progress_early(caller: Caller, endpoint: str) -> bool:
    """Return whether the server might answer a progress request before it has sent the earlier events."""
    try:
        status = caller.call_at(endpoint, paths.STATUS, rpc_pb2.StatusRequest(), caller.timeouts.call_s)
    except PermissionDenied:  # Only later versions restrict this call.
        return False
    return has_early_progress(status.version)


def _with_progress(stream: Call) -> Iterator[rpc_pb2.WatchResponse]:
    """Yield the responses, and keep requesting progress, because etcd drops a request while the watch is behind."""
    ask_at = 0.0
    while True:
        if time.monotonic() >= ask_at:
            stream.send(_PROGRESS)
            ask_at = time.monotonic() + ASK_AGAIN_S
        if stream.wait(ask_at):
            message = stream.read()
            if message is None:
                return
            yield rpc_pb2.WatchResponse.FromString(message)


def _with_probed_progress(stream: Call, key: bytes) -> Iterator[rpc_pb2.WatchResponse]:
    """Yield the responses of the stream's first watch, and its progress, without a progress request or a write.

    It uses *probes* (`raftkv.pb.early_progress`).
    """
    probe = rpc_pb2.WatchRequest(create_request=probe_request(key)).SerializeToString()
    created: rpc_pb2.ResponseHeader | None = None
    quiet_since: rpc_pb2.ResponseHeader | None = None
    stream.send(probe)
    while (message := stream.read()) is not None:
        response = rpc_pb2.WatchResponse.FromString(message)
        if response.watch_id <= 0:  # The first watch, or a refusal.
            quiet_since = None
            yield response
        elif response.created:
            created = response.header
        else:
            if quiet_since is not None:
                yield rpc_pb2.WatchResponse(header=quiet_since, watch_id=-1)
            quiet_since = created
            stream.send(probe)
