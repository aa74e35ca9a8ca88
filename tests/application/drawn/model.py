"""Executes one request on the history. It shares no code with the store."""

from __future__ import annotations

import operator
import re
from dataclasses import dataclass, field

from google.protobuf.message import Message

from raftkv import KeyValue, errors
from raftkv.pb import mvcc_pb2, store_pb2
from raftkv.pb import rpc_pb2 as rpc
from raftkv.state.replicated_limits import AHEAD_SHARE
from tests.application.drawn import rules
from tests.application.drawn.users import READ, WRITE, Rights
from tests.application.history import History

LEASE_TTL_S = 86_400
COMPARED = ("version", "create_revision", "mod_revision", "value", "lease")
OPERATORS = (operator.eq, operator.gt, operator.lt, operator.ne)
SORTED_BY = ("key", "version", "create_revision", "mod_revision", "value")
"""These three are in the order of their enums."""
OPERATION_NAMES = {
    rpc.RangeRequest: "range",
    rpc.PutRequest: "put",
    rpc.DeleteRangeRequest: "delete_range",
    rpc.TxnRequest: "txn",
}
MISSING = KeyValue(b"", b"", 0, 0, 0)

Result = Message | tuple[errors.Code, str]
"""A response, or the status and text of an error."""


def message_of(item: KeyValue, namespace: bytes, *, keys_only: bool = False) -> mvcc_pb2.KeyValue:
    """Return a stored key as a client receives it."""
    return mvcc_pb2.KeyValue(
        key=item.key.removeprefix(namespace),
        value=b"" if keys_only else item.value,
        create_revision=item.create_revision,
        mod_revision=item.mod_revision,
        version=item.version,
        lease=item.lease,
    )


@dataclass
class Model:
    """The store at `revision`, for one valid request.

    Attributes:
        area: the prefix of all keys that the request's lease can have.
        has_lease: whether that lease exists.
        changes: what the request has written, in order. A deleted key has version 0.
    """

    history: History
    namespace: bytes
    area: bytes
    revision: int
    compacted: int
    has_lease: bool
    rights: Rights
    changes: list[KeyValue] = field(default_factory=list)

    def answer(self, request: Message) -> Result:
        try:
            self._authorize(request)
            return self._execute(request)
        except errors.RequestError as error:
            return error.code, error.message

    def _authorize(self, request: Message) -> None:
        needs = [(access, rules.span_of(key, end, self.namespace)) for access, key, end in rules.accesses(request)]
        attached = [rules.span_of(item.key) for item in self._attached(rules.lease_of(request))]
        if not isinstance(request, rpc.LeaseTimeToLiveRequest):
            needs += [(WRITE, span) for span in attached]
        elif request.keys:
            needs += [(READ, span) for span in attached]
        if not all(self.rights.allow(*need) for need in needs):
            raise errors.PermissionDenied(errors.PERMISSION_DENIED)

    def _execute(self, request: Message) -> Message:
        return {
            rpc.RangeRequest: self._range,
            rpc.PutRequest: self._put,
            rpc.DeleteRangeRequest: self._delete_range,
            rpc.TxnRequest: self._txn,
            rpc.LeaseRevokeRequest: self._revoke,
            rpc.LeaseTimeToLiveRequest: self._time_to_live,
            store_pb2.IncrementRequest: self._increment,
            store_pb2.LockRequest: self._lock,
            store_pb2.ClaimRequest: self._claim,
        }[type(request)](request)

    # Keys

    def _header(self) -> rpc.ResponseHeader:
        return rpc.ResponseHeader(revision=self.revision + bool(self.changes))

    def _read(self, key: bytes, range_end: bytes = b"", revision: int = 0) -> list[KeyValue]:
        """Without `revision`, the result has the request's own changes."""
        start, end = span = rules.span_of(key, range_end, self.namespace)
        items = {item.key: item for item in self.history.within(span, revision or self.revision)}
        items |= {item.key: item for item in self.changes if start <= item.key < end and not revision}
        return [item for _, item in sorted(items.items()) if item.version]

    def _get(self, key: bytes) -> KeyValue:
        return next(iter(self._read(key)), MISSING)

    def _attached(self, lease: int) -> list[KeyValue]:
        return [item for item in self.history.range(self.area, self.revision) if item.lease == lease] if lease else []

    def _write(self, key: bytes, value: bytes, lease: int) -> None:
        old, now = self._get(key), self.revision + 1
        self.changes.append(
            KeyValue(self.namespace + key, value, old.create_revision or now, now, old.version + 1, lease)
        )

    def _remove(self, items: list[KeyValue]) -> None:
        self.changes += [KeyValue(item.key, b"", 0, self.revision + 1, 0) for item in items]

    # Errors, which come before any change

    def _check_lease(self, lease: int) -> None:
        if lease and not self.has_lease:
            raise errors.NotFound(errors.LEASE_NOT_FOUND)

    def _check_previous(self, put: rpc.PutRequest) -> None:
        if (put.ignore_value or put.ignore_lease) and not self._read(put.key):
            raise errors.InvalidArgument(errors.KEY_NOT_FOUND)

    def _check_revision(self, revision: int) -> None:
        if revision > self.revision:
            raise errors.FutureRevision(errors.FUTURE_REVISION)
        if 0 < revision < self.compacted:
            raise errors.Compacted(errors.COMPACTED)

    # etcd's requests

    def _range(self, request: rpc.RangeRequest) -> rpc.RangeResponse:
        self._check_revision(request.revision)
        items = self._read(request.key, request.range_end, request.revision)
        count = len(items)
        if request.count_only:
            return rpc.RangeResponse(header=self._header(), count=count)
        limit, is_filtered = request.limit if request.limit > 0 else count, False
        for name in ("mod_revision", "create_revision"):
            least, most = getattr(request, f"min_{name}"), getattr(request, f"max_{name}")
            items = [item for item in items if least <= getattr(item, name) <= (most or self.revision + 1)]
            is_filtered |= bool(least or most)
        if request.sort_order == request.NONE and not is_filtered:
            del items[limit + 1 :]  # etcd sorts only these.
        items.sort(
            key=operator.attrgetter(SORTED_BY[request.sort_target]), reverse=request.sort_order == request.DESCEND
        )
        kvs = [message_of(item, self.namespace, keys_only=request.keys_only) for item in items[:limit]]
        return rpc.RangeResponse(header=self._header(), kvs=kvs, more=len(items) > limit, count=count)

    def _put(self, request: rpc.PutRequest) -> rpc.PutResponse:
        self._check_lease(request.lease)
        self._check_previous(request)
        old = self._get(request.key)
        value = old.value if request.ignore_value else request.value
        self._write(request.key, value, old.lease if request.ignore_lease else request.lease)
        previous = message_of(old, self.namespace) if request.prev_kv and old.version else None
        return rpc.PutResponse(header=self._header(), prev_kv=previous)

    def _delete_range(self, request: rpc.DeleteRangeRequest) -> rpc.DeleteRangeResponse:
        items = self._read(request.key, request.range_end)
        self._remove(items)
        previous = [message_of(item, self.namespace) for item in items if request.prev_kv]
        return rpc.DeleteRangeResponse(header=self._header(), deleted=len(items), prev_kvs=previous)

    def _txn(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        chosen = self._chosen(request)
        for put in (one for one in chosen if isinstance(one, rpc.PutRequest)):
            self._check_previous(put)
            self._check_lease(put.lease)
        for read in (one for one in chosen if isinstance(one, rpc.RangeRequest)):
            self._check_revision(read.revision)
        response = self._run_branch(request)
        response.header.CopyFrom(self._header())
        return response

    def _run_branch(self, request: rpc.TxnRequest) -> rpc.TxnResponse:
        succeeded, branch = self._branch(request)
        response = rpc.TxnResponse(header={}, succeeded=succeeded)
        for one in branch:
            result = self._run_branch(one) if isinstance(one, rpc.TxnRequest) else self._execute(one)
            response.responses.add(**{f"response_{OPERATION_NAMES[type(one)]}": result})
        return response

    def _chosen(self, request: Message) -> list[Message]:
        if not isinstance(request, rpc.TxnRequest):
            return [request]
        return [inner for one in self._branch(request)[1] for inner in self._chosen(one)]

    def _branch(self, request: rpc.TxnRequest) -> tuple[bool, list[Message]]:
        succeeded = all(map(self._holds, request.compare))
        return succeeded, rules.operations(request.success if succeeded else request.failure)

    def _holds(self, compare: rpc.Compare) -> bool:
        """Even a nested comparison sees none of the txn's changes."""
        name, items = COMPARED[compare.target], self._read(compare.key, compare.range_end, self.revision)
        if name == "value" and not items:
            return False
        return all(OPERATORS[compare.result](getattr(one, name), getattr(compare, name)) for one in items or [MISSING])

    def _revoke(self, request: rpc.LeaseRevokeRequest) -> rpc.LeaseRevokeResponse:
        self._check_lease(request.ID)
        self._remove(self._attached(request.ID))
        return rpc.LeaseRevokeResponse(header=self._header())

    def _time_to_live(self, request: rpc.LeaseTimeToLiveRequest) -> rpc.LeaseTimeToLiveResponse:
        """The model has no clock, so a lease keeps its whole TTL."""
        keys = [item.key.removeprefix(self.namespace) for item in self._attached(request.ID) if request.keys]
        ttl = LEASE_TTL_S if self.has_lease else -1
        return rpc.LeaseTimeToLiveResponse(
            header=self._header(), ID=request.ID, TTL=ttl, grantedTTL=max(0, ttl), keys=keys
        )

    # raftkv's own commands

    def _increment(self, request: store_pb2.IncrementRequest) -> store_pb2.IncrementResponse:
        old = self._get(request.key)
        if not old.version and not request.creates:
            return store_pb2.IncrementResponse(result="MISSING")
        if old.version and not re.fullmatch(rb"-?\d+", old.value):
            return store_pb2.IncrementResponse(result="OTHER_VALUE")
        number = int(old.value or 0) + request.by
        if (request.HasField("least") and number < request.least) or (
            request.HasField("most") and number > request.most
        ):
            return store_pb2.IncrementResponse(result="OUT_OF_BOUNDS")
        lease = request.lease or (0 if old.version else request.lease_if_new)
        self._check_lease(lease)
        self._write(request.key, b"%d" % number, lease or old.lease)
        return store_pb2.IncrementResponse(value=b"%d" % number, version=old.version + 1)

    def _lock(self, request: store_pb2.LockRequest) -> store_pb2.LockResponse:
        old = self._get(rules.lock_key(request))
        if request.leaves:
            self._remove(self._attached(request.lease))
            return store_pb2.LockResponse(create_revision=old.create_revision)
        self._check_lease(request.lease)
        if old.version:
            return store_pb2.LockResponse(ttl=LEASE_TTL_S)
        self._write(rules.lock_key(request), request.value, request.lease)
        return store_pb2.LockResponse(create_revision=self.revision + 1, ttl=LEASE_TTL_S)

    def _claim(self, request: store_pb2.ClaimRequest) -> store_pb2.ClaimResponse:
        """The drawn queue has no notes and no delayed jobs."""
        prefix, response = request.prefix, store_pb2.ClaimResponse()
        if request.finishes and self._get(prefix + request.finishes[0]).mod_revision != request.finishes_revision:
            return response
        self._check_lease(request.lease)
        jobs = {item.key.rpartition(b"/")[2]: item for item in self._read(*rules.below(prefix + b"jobs/"))}
        free = [name for name in jobs if not self._read(prefix + b"taken/" + name)]
        del free[request.count + AHEAD_SHARE * (request.ahead + 1) :]
        for name in request.finishes:
            self._remove(self._read(prefix + name))
        for name in free[: request.count + min(request.ahead, len(free) // AHEAD_SHARE)]:
            if jobs[name].version > 1:
                response.is_held_up = True
                break
            response.jobs.add(job=message_of(jobs[name], self.namespace))
            self._write(prefix + b"jobs/" + name, jobs[name].value, 0)
            self._write(prefix + b"taken/" + name, request.token, request.lease)
        response.revision, response.free_count = self._header().revision, len(free) - len(response.jobs)
        return response
