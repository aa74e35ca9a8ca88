"""Sends random users, roles, permissions and requests to raftkv and to a real etcd: `python -m
tests.state.auth.random_beside_etcd`.

All answers are compared: whether a request is allowed, its response, the text of a refusal, and the revision. Requests
that etcd 3.4 allows and later releases refuse are left out: nested transactions, previous values in them, and
transactions without operations.
"""

from __future__ import annotations

import argparse
import random
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any

from raftkv.pb import auth_pb2, rpc_pb2
from tests.server.grpc_api import Failed
from tests.server.process import servers_in
from tests.state.auth.signing_in import PASSWORD, ServerWithUsers, etcd_for_users, plain

BOUNDS = (b"a", b"b", b"ba", b"bb", b"c", b"ca", b"d", b"e")
USERS = ("ann", "bob", "cyd")
ROLES = ("one", "two", "three")
CHANGES = {
    "RoleGrantPermission": 8,
    "RoleRevokePermission": 6,
    "UserGrantRole": 4,
    "UserRevokeRole": 3,
    "RoleAdd": 2,
    "RoleDelete": 1,
    "UserAdd": 1,
    "UserDelete": 1,
    "UserChangePassword": 1,
    "RoleGet": 2,
    "UserGet": 2,
    "RoleList": 1,
    "UserList": 1,
}
"""The changes, and how often each is drawn."""
REQUESTS_PER_CHANGE = 10


class Steps:
    """The steps of one seed."""

    def __init__(self, seed: int) -> None:
        self._rng = random.Random(seed)

    def caller(self) -> str:
        return self._rng.choice(("", "root", *USERS, *USERS))

    def change(self) -> tuple[str, dict[str, Any]]:
        """A call of the Auth service with its fields."""
        rng = self._rng
        (name,) = rng.choices(tuple(CHANGES), tuple(CHANGES.values()))
        user, role = rng.choice(USERS), rng.choice(ROLES)
        key, end = self._range()
        password = PASSWORD.format(name=user)
        match name:
            case "RoleGrantPermission":
                perm = auth_pb2.Permission(key=key, range_end=end, permType=rng.choice((0, 1, 2)))  # type: ignore[arg-type]
                return name, {"name": role, "perm": perm}
            case "RoleRevokePermission":
                return name, {"role": role, "key": key, "range_end": end}
            case "UserGrantRole":
                return name, {"user": user, "role": role}
            case "UserRevokeRole":
                return name, {"name": user, "role": role}
            case "UserAdd" | "UserChangePassword":
                return name, {"name": user, "password": password}
            case "UserDelete" | "UserGet":
                return name, {"name": user}
            case "RoleAdd":
                return name, {"name": role}
            case "RoleDelete" | "RoleGet":
                return name, {"role": role}
        return name, {}

    def request(self) -> Any:
        rng = self._rng
        kind = rng.choice(("range", "put", "delete", "txn"))
        if kind != "txn":
            return self._operation(kind, in_txn=False)
        compare = [rpc_pb2.Compare(key=key, range_end=end) for key, end in [self._range()] if rng.random() < 0.5]
        # Two puts of one key are refused by one of two checks, in either order.
        both = [[self._in_txn(rng.choice(("range", "put", "delete")))], [self._in_txn("range")]]
        rng.shuffle(both)
        return rpc_pb2.TxnRequest(compare=compare, success=both[0], failure=both[1])

    def _in_txn(self, kind: str) -> rpc_pb2.RequestOp:
        one = self._operation(kind, in_txn=True)
        return rpc_pb2.RequestOp(**{{"delete": "request_delete_range"}.get(kind, f"request_{kind}"): one})

    def _operation(self, kind: str, *, in_txn: bool) -> Any:
        rng = self._rng
        key, end = self._range()
        tells_before = not in_txn and rng.random() < 0.3
        if kind == "range":
            return rpc_pb2.RangeRequest(key=key, range_end=end, serializable=rng.random() < 0.3)
        if kind == "put":
            return rpc_pb2.PutRequest(key=key, value=b"%d" % rng.randrange(100), prev_kv=tells_before)
        return rpc_pb2.DeleteRangeRequest(key=key, range_end=end, prev_kv=tells_before)

    def _range(self) -> tuple[bytes, bytes]:
        first, second = sorted(self._rng.sample(BOUNDS, 2))
        return first, self._rng.choice((b"", b"", second, second, b"\0"))


def _in_order(answer: Any) -> Any:
    """etcd returns ranges of a role that begin with the same key in the order in which they were granted."""
    if not isinstance(answer, Failed):
        answer[0].get("perm", []).sort(key=repr)
    return answer


def run(ours: ServerWithUsers, theirs: ServerWithUsers, *, steps: int, seed: int) -> Counter[str]:
    """Run on two servers without users.

    Returns:
        How often each call was allowed, and refused.

    Raises:
        AssertionError: an answer differs.
    """
    drawn, seen = Steps(seed), Counter[str]()
    for side in (ours, theirs):
        for role in ROLES:
            side.add_role(role)
        for user in USERS:
            side.add_user(user, "one")
        side.enable_auth()
        for user in USERS:
            side.sign_in(user)
    for number in range(steps):
        if number % REQUESTS_PER_CHANGE == 0:
            by = drawn.caller() if number % 100 == 0 else "root"
            name, fields = drawn.change()
            if name == "RoleGrantPermission":  # etcd does not always find the permission to replace.
                perm = fields["perm"]
                before = {"role": fields["name"], "key": perm.key, "range_end": perm.range_end}
                for side in (ours, theirs):
                    side.auth("RoleRevokePermission", by, **before)
            answers = [_in_order(plain(side.auth(name, by, **fields))) for side in (ours, theirs)]
            if name in ("UserAdd", "UserChangePassword") and not isinstance(answers[0], Failed):
                for side in (ours, theirs):
                    side.sign_in(fields["name"])
            asked: Any = (name, fields)
        else:
            by, asked = drawn.caller(), drawn.request()
            name = type(asked).__name__
            answers = [plain(side.api.kv(asked, metadata=side.shown(by))) for side in (ours, theirs)]
        assert answers[0] == answers[1], f"step {number} of seed {seed}, by {by or 'nobody'}: {asked}: {answers}"
        seen[f"{name} {'refused' if isinstance(answers[0], Failed) else 'done'}"] += 1
    return seen


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--steps", type=int, default=20_000)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as name,
        servers_in(Path(name)) as servers,
        etcd_for_users(Path(name, "etcd")) as etcd,
    ):
        ours, theirs = ServerWithUsers(servers.start().ready().endpoint), ServerWithUsers(etcd)
        seen = run(ours, theirs, steps=options.steps, seed=options.seed)
        ours.close()
        theirs.close()
    print(f"{options.steps} steps without a difference: {dict(sorted(seen.items()))}")  # noqa: T201
    return 0


if __name__ == "__main__":
    sys.exit(main())
