"""Checks the permissions for a read on the thread that executes it, so that they cannot change before the read."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from raftkv.pb import rpc_pb2
from raftkv.pb.txns import Txn
from raftkv.state.auth import Caller, UserTable, authorization
from raftkv.state.machine.users import lease_is_in
from raftkv.state.mvcc.store import Store


class ReadAuthorizer:
    """Checks whether callers may read keys of one store.

    A failed check raises PermissionDenied, or the error of `UserTable.rights_of` if the login is missing or outdated.
    """

    def __init__(self, store: Store, users: Callable[[], UserTable]) -> None:
        self._users = users
        self._lease_is_in = partial(lease_is_in, store)

    def check_range(self, caller: Caller, request: rpc_pb2.RangeRequest) -> None:
        if (users := self._users()).is_on:
            authorization.check_range(users.rights_of(caller), request.key, request.range_end)

    def check_key(self, caller: Caller, key: bytes) -> None:
        if (users := self._users()).is_on:
            authorization.check_range(users.rights_of(caller), key, b"")

    def check_txn(self, caller: Caller, txn: Txn) -> None:
        if (users := self._users()).is_on:
            authorization.check_txn(users.rights_of(caller), txn, self._lease_is_in)

    def check_leases(self, caller: Caller, leases: Callable[[], Iterable[int]]) -> None:
        """Check whether the caller may read the keys that are attached to these leases."""
        if (users := self._users()).is_on:
            authorization.check_lease_keys(users.rights_of(caller), leases(), self._lease_is_in)
