"""Predicts the result of a committed lease renewal before the unapplied entries in front of it (the *backlog*) run.

    applied state │ costly txn │ put │ revoke B │ costly txn │ renew A, B │
                  └──────────────── the backlog ──────────────────────────┘     A: certain, B: uncertain

Applying an entry can take seconds, but reading it is fast, and shows which leases it might affect. A renewal is *certain*
if no entry of the backlog might

- end or grant its lease,
- move the replicated clock (`raftkv.state.lease`) to the lease's deadline, which the certain renewals of the backlog
  put off,
- change the permissions of its caller, or attach another user's key to the lease.

A certain renewal has the same result now as when it is applied, except for the revision in its header. The rule assumes
that every command of the backlog might succeed or fail, so it also holds while one of them is half applied. It changes
no state, and every member still applies every renewal.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, deque
from collections.abc import Hashable, Iterable
from functools import cache, partial
from typing import Final, Generic, NamedTuple, TypeVar

from raftkv.errors import RequestError
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.txns import Txn
from raftkv.raft.types import Entry, EntryKind
from raftkv.state.auth import Caller, UserTable
from raftkv.state.auth.authorization import check_lease
from raftkv.state.auth.changes import names_in
from raftkv.state.machine.application import callers_of, parse_proposal
from raftkv.state.machine.origins import Origins
from raftkv.state.machine.records import Records
from raftkv.state.machine.skipping import raise_entry_error
from raftkv.state.machine.users import lease_is_in
from raftkv.state.mvcc.leases import Lease
from raftkv.state.mvcc.store import Store
from raftkv.state.replicated_limits import LEAD_MAX_MS

T = TypeVar("T", bound=Hashable)

HARMLESS: Final = frozenset(
    {
        "alarm",
        "compact_past",
        "compaction",
        "delete_range",
        "lease_renew",
        "member_update",
        "open_session",
        "publish",
        "range",
        "settings",
        "sign_in",
        "sign_out",
        "tokens_used",
    }
)
"""Commands that cannot make a renewal fail. One that is neither here nor in `Backlog._add_command` makes all uncertain."""


class _Renewed(NamedTuple):
    """A renewal in the backlog. `clock_ms` is the time of the last advance of the clock before it."""

    entry_index: int
    clock_ms: int
    caller: Caller
    proposal_name: tuple[int, int, int]


class Backlog:
    """The possible effects on leases of the committed, unapplied entries up to `index`.

    Args:
        applied_index: see `applied`. `add` continues with the next entry.
        wanted: the proposer of the proposals whose renewals are asked for, as (origin, incarnation); see `origins`.
    """

    def __init__(self, applied_index: int, wanted: tuple[int, int]) -> None:
        self.index = self._applied_index = applied_index
        self._wanted = wanted
        self._clock_ms = 0
        self._unknown_index = 0
        """The last entry that might change any renewal; 0 if there is none."""
        self._ended = _Marks[int]()
        self._granted = _Marks[int]()
        self._changed_names = _Marks[str]()
        """Users and roles."""
        self._attached = _Attachments()
        self._renewals: dict[int, deque[_Renewed]] = {}
        self._renewed = _Marks[int]()
        self._origins = Origins()
        self._proposal_indexes: OrderedDict[int, int] = OrderedDict()
        """The entry of each wanted proposal, by its sequence number."""

    def add(self, entry: Entry) -> None:
        """Read the next committed entry. Raises EntryError."""
        assert entry.index == self.index + 1, f"entry {entry} after {self.index}"
        self.index = entry.index
        if entry.kind is not EntryKind.COMMANDS:
            return
        try:
            self._add_proposal(entry)
        except Exception as error:
            raise_entry_error(entry, error)
            raise

    def _add_proposal(self, entry: Entry) -> None:
        proposal = parse_proposal(entry)
        name = proposal.origin, proposal.incarnation, proposal.sequence
        if proposal.origin and self._origins.accept(*name, proposal.settled_below):
            if name[:2] == self._wanted:
                self._proposal_indexes[proposal.sequence] = entry.index
            if all(command.HasField("lease_renew") for command in proposal.commands):
                for command, caller in zip(proposal.commands, callers_of(proposal), strict=False):
                    self._add_renewal(command.lease_renew.ID, _Renewed(entry.index, self._clock_ms, caller, name))
        for command, caller in zip(proposal.commands, callers_of(proposal), strict=False):
            self._add_command(command, caller, entry)

    def _add_command(self, command: store_pb2.Command, caller: Caller, entry: Entry) -> None:
        index = entry.index
        match command.WhichOneof("operation"):
            case kind if kind in HARMLESS:
                pass
            case "put":
                self._attached.add((command.put.lease,), caller, index)
            case "txn":
                self._attached.add(Txn(command.txn).leases, caller, index)
            case "increment":
                self._attached.add((command.increment.lease, command.increment.lease_if_new), caller, index)
            case "claim":
                self._attached.add((command.claim.lease,), caller, index)
            case "lock" if command.lock.leaves:
                self._ended.add(command.lock.lease, index)
            case "lock":
                self._granted.add(command.lock.lease, index)
                self._attached.add((command.lock.lease,), caller, index)
            case "lease_grant":
                self._granted.add(command.lease_grant.ID, index)
            case "lease_revoke":
                self._ended.add(command.lease_revoke.ID, index)
            case "clock_advance":
                self._add_advance(command.clock_advance, entry.term)
            case "auth" if names := names_in(command.auth):
                for name in names:
                    self._changed_names.add(name, index)
            case _:
                self._unknown_index = index

    def _add_renewal(self, lease_id: int, renewed: _Renewed) -> None:
        renewals = self._renewals.setdefault(lease_id, deque())
        self._renewed.add(lease_id, renewed.entry_index)
        while renewals and renewals[0].entry_index <= self._applied_index:
            renewals.popleft()
        if not renewals or (renewals[-1].clock_ms, renewals[-1].caller) != (renewed.clock_ms, renewed.caller):
            renewals.append(renewed)

    def _add_advance(self, advance: store_pb2.ClockAdvance, entry_term: int) -> None:
        # The state machine ignores the advance of a deposed leader, and a `coarse` one, made while there were no
        # leases, if any lease exists.
        if advance.term == entry_term and not advance.coarse:
            self._clock_ms = max(self._clock_ms, advance.now_ms)

    def applied(self, index: int) -> None:
        """Drop what the entries up to `index` might do, because they are applied, or replaced by a snapshot."""
        self._applied_index = index
        if self._unknown_index <= index:
            self._unknown_index = 0
        for marks in (self._ended, self._granted, self._changed_names, self._attached):
            marks.drop_through(index)
        for lease_id in self._renewed.drop_through(index):
            del self._renewals[lease_id]
        while self._proposal_indexes and next(iter(self._proposal_indexes.values())) <= index:
            self._proposal_indexes.popitem(last=False)

    def will_apply(self, records: Records, sequence: int) -> bool:
        """Return whether a wanted proposal is still to be applied, and will be neither outdated nor a repetition then.

        The result is False while a snapshot waits to be installed, because nothing tells what its entries have done.
        """
        is_waiting = self._applied_index <= records.applied.index < self._proposal_indexes.get(sequence, 0)
        return is_waiting and not records.origins.rejects(*self._wanted, sequence)

    def response(
        self, store: Store, records: Records, caller: Caller, lease_id: int
    ) -> rpc_pb2.LeaseKeepAliveResponse | None:
        """Return the response to a renewal in a proposal that `will_apply`; None if it is uncertain, or an error."""
        if self._unknown_index or lease_id in self._ended:
            return None
        if not self._is_permitted(store, records.users, caller, lease_id):
            return None
        lease = store.leases.get(lease_id)
        is_certain = lease_id not in self._granted if lease is None else self._outlasts_clock(store, records, lease)
        if not is_certain:
            return None
        header = rpc_pb2.ResponseHeader(revision=store.revision)
        return rpc_pb2.LeaseKeepAliveResponse(header=header, ID=lease_id, TTL=0 if lease is None else lease.ttl_s)

    def _outlasts_clock(self, store: Store, records: Records, lease: Lease) -> bool:
        """A renewal in the backlog counts if it is certain itself. The others cannot shorten the lease."""
        leases, lasts_until_ms = store.leases, lease.deadline_ms
        if lease.ttl_s <= 0 or leases.expiries.get(lease.id) is not None or lasts_until_ms <= leases.clock_ms:
            return False
        is_permitted = cache(partial(self._is_permitted, store, records.users, lease_id=lease.id))
        for index, clock_ms, caller, proposal_name in self._renewals.get(lease.id, ()):
            if not clock_ms < lasts_until_ms <= self._clock_ms:
                break
            if index > records.applied.index and not records.origins.rejects(*proposal_name) and is_permitted(caller):
                lasts_until_ms = max(lasts_until_ms, max(clock_ms, leases.clock_ms) + 1000 * lease.ttl_s + LEAD_MAX_MS)
        return lasts_until_ms > self._clock_ms

    def _is_permitted(self, store: Store, users: UserTable, caller: Caller, lease_id: int) -> bool:
        """The caller must be allowed to write all keys of the lease. That is true of the keys that it attaches itself."""
        if not users.is_on or caller.is_node:
            return True
        try:
            rights = users.rights_of(caller)
            check_lease(rights, lease_id, partial(lease_is_in, store))
        except RequestError:
            return False
        if any(name in self._changed_names for name in (caller.user, *users.users[caller.user].roles)):
            return False
        return rights.is_root or not self._attached.has_other_user(lease_id, caller)


class _Marks(Generic[T]):
    """A set that stores with each item the last entry that has added it."""

    def __init__(self) -> None:
        self._indexes: OrderedDict[T, int] = OrderedDict()
        """In the order of the indexes."""

    def __contains__(self, item: T) -> bool:
        return item in self._indexes

    def add(self, item: T, index: int) -> None:
        self._indexes[item] = index
        self._indexes.move_to_end(item)

    def drop_through(self, index: int) -> list[T]:
        """Remove and return the items that no entry after `index` has added."""
        dropped = []
        while self._indexes and next(iter(self._indexes.values())) <= index:
            dropped.append(self._indexes.popitem(last=False)[0])
        return dropped


class _Attachments:
    """The users who might attach keys to each lease."""

    def __init__(self) -> None:
        self._pairs = _Marks[tuple[int, str]]()
        self._user_counts: Counter[int] = Counter()

    def add(self, leases: Iterable[int], caller: Caller, index: int) -> None:
        for lease_id in filter(None, leases):
            self._user_counts[lease_id] += (lease_id, caller.user) not in self._pairs
            self._pairs.add((lease_id, caller.user), index)

    def has_other_user(self, lease_id: int, caller: Caller) -> bool:
        return self._user_counts[lease_id] > ((lease_id, caller.user) in self._pairs)

    def drop_through(self, index: int) -> None:
        for lease_id, _ in self._pairs.drop_through(index):
            self._user_counts[lease_id] -= 1
            if not self._user_counts[lease_id]:
                del self._user_counts[lease_id]
