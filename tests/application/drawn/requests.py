"""Draws requests. Their numbers come from the stored keys, so that comparisons, filters and limits are close calls."""

from __future__ import annotations

from functools import partial

from google.protobuf.message import Message

from raftkv import KeyValue
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb import store_pb2
from tests.application.drawn.area import FOLDERS, QUEUE, Area
from tests.application.drawn.model import COMPARED, MISSING, OPERATION_NAMES
from tests.application.drawn.rules import accesses, below, flaw_of, span_of
from tests.application.drawn.users import Rights

NAMES = (b"", b"1", b"1\0", b"2", b"3", b"3/3", b"4", b"5", b"6", b"7")
LONG_NAMES = (b"4" * 600, b"4" * 600 + b"5")
JOB_NAMES = tuple(b"jobs/%d" % number for number in range(10))
CLAIM_NAMES = tuple(b"taken/%d" % number for number in range(4))
FILTERS = ("min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision")


class Draw:
    """Requests with one lease and one revision. Most keys are in one folder, so that a single right decides."""

    def __init__(self, area: Area) -> None:
        self._area, self._run = area, area.run
        self._rng = rng = area.run.rng
        self._home = rng.choice(FOLDERS)
        self._lease = rng.choice(area.leases if self._chance(0.15) else area.live_leases or area.leases)
        self._revision = area.floor + rng.choice((1, 2, 10**6)) if self._chance(0.1) else self.past()

    def request(self, rights: Rights) -> Message:
        """Most requests are valid, and lack at most one right: a second reason would hide that a check is missing."""
        weights = {
            self._range: 25,
            self._put: 20,
            self._delete: 4,
            self._txn: 25,
            self._reading_txn: 6,
            self._fill: 4,
            self._increment: 5,
            self._lock: 2,
            self._claim: 5,
            self._time_to_live: 4,
            self._revoke: 1,
        }
        (draw,) = self._rng.choices(list(weights), list(weights.values()))
        while True:
            request = draw()
            needs = [(access, span_of(key, end, self._area.namespace)) for access, key, end in accesses(request)]
            lacking = sum(not rights.allow(*need) for need in needs)
            if (lacking <= 1 and not flaw_of(request)) or self._chance(0.1):
                return request

    def rereads(self) -> list[rpc.RangeRequest]:
        """Return reads that make a member cache a folder, and then use parts and earlier revisions of it."""
        start, end = below(self._folder())
        whole = partial(rpc.RangeRequest, key=start, range_end=end, **self.flags(keys_only=0.2))
        last = max(self._stored(start, end), key=lambda item: item.mod_revision)
        key = last.key.removeprefix(self._area.namespace) or start
        earlier = whole(revision=max(self._run.history.first, last.mod_revision - 1))
        return [whole(), whole(), whole(key=key), whole(range_end=key), earlier]

    def past(self) -> int:
        """Return an acknowledged revision, sometimes at the edge of a compaction."""
        run, floor = self._run, self._area.floor
        revision = floor - self._rng.randrange(self._rng.choice((3, 10, 40, 200)))
        if run.compacted and self._chance(0.15):
            revision = run.compacted + self._rng.choice((-1, 0, 1))
        return max(run.history.first, min(floor, revision))

    def keys(self, *, single: float, may_be_open: bool = True) -> dict[str, bytes]:
        """Return `key` and `range_end`: of one key with the probability `single`."""
        if self._chance(single):
            return {"key": self._key(), "range_end": b""}
        start, end = below(self._folder())
        one, other = self._key(), self._key()
        ranges = [(start, end)] * 5 + [(one, end), (start, one), (one, other), sorted((one, other))]
        ranges.append((one, b"\0" if may_be_open else self._area.prefix + b"z"))
        return dict(zip(("key", "range_end"), self._rng.choice(ranges), strict=True))

    def flags(self, **chances: float) -> dict[str, bool]:
        return {name: self._chance(chance) for name, chance in chances.items()}

    def _chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def _folder(self) -> bytes:
        return self._area.prefix + (self._rng.choice(FOLDERS) if self._chance(0.1) else self._home)

    def _key(self) -> bytes:
        folder = self._folder()
        if self._chance(0.02):
            return below(folder)[1]
        names = NAMES + LONG_NAMES if "long keys" in self._run.setting.features else NAMES
        return folder + self._rng.choice(JOB_NAMES + CLAIM_NAMES if folder.endswith(QUEUE) else names)

    def _value(self) -> bytes:
        unique = self._run.unique().encode()
        return self._rng.choice(
            (b"", b"0", b"1", b"-2", b"3", unique, unique, unique + b"." * self._rng.randrange(1200))
        )

    def _stored(self, key: bytes, range_end: bytes) -> list[KeyValue]:
        history = self._run.history
        return history.within(span_of(key, range_end, self._area.namespace), history.revision) or [MISSING]

    def _near(self, number: int) -> int:
        return max(0, number + self._rng.choice((-1, 0, 0, 1)))

    def _range(self) -> rpc.RangeRequest:
        rng, keys = self._rng, self.keys(single=0.2)
        stored = self._stored(**keys)
        request = rpc.RangeRequest(**keys, **self.flags(keys_only=0.2, count_only=0.1, serializable=0.15))
        request.limit = rng.choice((0, 0, 0, -1, 1, 2, len(stored) - 1, len(stored)))
        if self._chance(0.15):  # As a waiter for a lock.
            request.sort_target, request.sort_order, request.limit = (
                request.CREATE,
                rng.choice((1, 2)),
                rng.choice((1, 1, 2)),
            )
            request.max_create_revision = rng.choice((0, self._near(rng.choice(stored).create_revision)))
            return request
        if self._chance(0.3):
            request.revision = self._revision
        if self._chance(0.3):
            request.sort_target, request.sort_order = rng.randrange(5), rng.randrange(3)
        for name in rng.sample(FILTERS, rng.choice((0, 0, 0, 0, 0, 1, 2))):
            setattr(request, name, self._near(getattr(rng.choice(stored), name[len("min_") :])))
        return request

    def _put(self) -> rpc.PutRequest:
        return rpc.PutRequest(
            key=b"" if self._chance(0.02) else self._key(),
            **self._rng.choice(
                [{"value": self._value(), **self.flags(ignore_value=0.02)}] * 9 + [{"ignore_value": True}]
            ),
            lease=self._lease * self._chance(0.3),
            **self.flags(prev_kv=0.3, ignore_lease=0.15),
        )

    def _delete(self) -> rpc.DeleteRangeRequest:
        """Only a namespace keeps a range without an end from the keys of other features."""
        keys = self.keys(single=0.7, may_be_open=bool(self._area.namespace))
        return rpc.DeleteRangeRequest(**keys, **self.flags(prev_kv=0.5))

    def _compares(self) -> list[rpc.Compare]:
        rng, compares = self._rng, []
        for _ in range(rng.choice((0, 0, 1, 1, 2))):
            keys, target = self.keys(single=0.7), rng.randrange(len(COMPARED))
            name = COMPARED[target]
            stored = getattr(rng.choice(self._stored(**keys)), name)
            expected = rng.choice((stored, self._value())) if name == "value" else self._near(stored)
            compares.append(rpc.Compare(**keys, target=target, result=rng.randrange(4), **{name: expected}))
        return compares

    def _txn(self, depth: int = 0) -> rpc.TxnRequest:
        def branch(counts: tuple[int, ...]) -> list[rpc.RequestOp]:
            requests = [draw() for draw in rng.choices(draws, k=rng.choice(counts))]
            if depth < 2 and self._chance(0.3):
                requests.insert(rng.randint(0, len(requests)), self._txn(depth + 1))
            return _operations(requests)

        rng = self._rng
        if depth < 2 and self._chance(0.2):
            return rpc.TxnRequest(success=_operations([self._txn(depth + 1)]))
        draws = rng.sample((self._range, self._range, self._put, self._put, self._delete), rng.choice((1, 2, 5)))
        return rpc.TxnRequest(compare=self._compares(), success=branch((0, 1, 1, 2, 4)), failure=branch((0, 0, 1, 2)))

    def _reading_txn(self) -> rpc.TxnRequest:
        success, failure = (_operations([self._range() for _ in range(self._rng.randrange(4))]) for _ in range(2))
        return rpc.TxnRequest(compare=self._compares(), success=success, failure=failure)

    def _fill(self) -> rpc.TxnRequest:
        keys = dict.fromkeys(self._key() for _ in range(12))
        puts = [rpc.PutRequest(key=key, value=self._value(), lease=self._lease * self._chance(0.3)) for key in keys]
        return rpc.TxnRequest(success=_operations(puts))

    def _increment(self) -> store_pb2.IncrementRequest:
        rng = self._rng
        options = {
            "least": rng.randint(-2, 1),
            "most": rng.randint(0, 3),
            "lease": self._lease,
            "lease_if_new": self._lease,
        }
        chosen = {name: value for name, value in options.items() if self._chance(0.3)}
        return store_pb2.IncrementRequest(key=self._key(), by=rng.randint(-2, 2), **chosen, **self.flags(creates=0.7))

    def _lock(self) -> store_pb2.LockRequest:
        return store_pb2.LockRequest(
            prefix=self._folder(), lease=self._lease, value=self._value(), **self.flags(leaves=0.2)
        )

    def _claim(self) -> store_pb2.ClaimRequest:
        rng, prefix = self._rng, self._area.prefix + QUEUE
        request = store_pb2.ClaimRequest(
            prefix=prefix,
            lease=self._lease,
            token=self._run.unique().encode(),
            count=rng.randrange(3),
            ahead=rng.randrange(3),
        )
        claim = rng.choice(self._stored(*below(prefix + b"taken/")))
        if claim.version and self._chance(0.6):
            name = claim.key.rpartition(b"/")[2]
            request.finishes.extend((b"taken/" + name, b"jobs/" + name))
            request.finishes_revision = self._near(claim.mod_revision)
        return request

    def _time_to_live(self) -> rpc.LeaseTimeToLiveRequest:
        return rpc.LeaseTimeToLiveRequest(ID=self._lease, **self.flags(keys=0.8))

    def _revoke(self) -> rpc.LeaseRevokeRequest:
        return rpc.LeaseRevokeRequest(ID=self._lease)


def _operations(requests: list[Message]) -> list[rpc.RequestOp]:
    return [rpc.RequestOp(**{f"request_{OPERATION_NAMES[type(one)]}": one}) for one in requests]
