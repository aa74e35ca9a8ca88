"""Compares the answers to random requests of random users with a separate model: `python -m
tests.state.auth.random_requests`.

Users, roles and permissions change at random. After each change many requests go to all nodes at once, while leaders
are killed. A request must succeed if and only if the model allows it.
"""

from __future__ import annotations

import argparse
import asyncio
import random
import sys
import threading
from dataclasses import dataclass, field
from typing import Any

import grpc
import grpc.aio

from raftkv.lab.cluster import LocalCluster
from raftkv.pb import auth_pb2, rpc_pb2
from tests.server.grpc_api import KV_NAMES, Failed
from tests.state.auth.signing_in import ServerWithUsers

Range = tuple[bytes, bytes]
BOUNDS = [b"a", b"b", b"ba", b"bb", b"c", b"ca", b"d"]
POINTS = sorted([*BOUNDS, *(bound + b"\0" for bound in BOUNDS), b"\xff\xff"])
"""One key from every interval into which the bounds of ranges can divide all keys."""
USERS = ("ann", "bob", "cyd", "dan")
ROLES = ("one", "two", "three")
AT_ONCE = 64
UNKNOWN = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.CANCELLED)


def points(one: Range) -> set[bytes]:
    """The points in a range."""
    key, end = one
    if not end:
        return {key}
    found = {point for point in POINTS if key <= point and (end == b"\0" or point < end)}
    return found or {key}


@dataclass
class Model:
    """The permissions of each user, point by point."""

    roles: dict[str, dict[Range, int]] = field(default_factory=lambda: {role: {} for role in ROLES})
    users: dict[str, set[str]] = field(default_factory=lambda: {user: set() for user in USERS})

    def may(self, user: str, one: Range, *, write: bool) -> bool:
        if user == "root":
            return True
        allowed: set[bytes] = set()
        for role in self.users[user]:
            for granted, kind in self.roles[role].items():
                if kind == auth_pb2.Permission.READWRITE or kind == int(write):
                    allowed |= points(granted)
        return points(one) <= allowed

    def allows(self, user: str, request: Any) -> bool:
        """Whether the user may make the whole request, including nested transactions."""
        match request:
            case rpc_pb2.RangeRequest():
                return self.may(user, (request.key, request.range_end), write=False)
            case rpc_pb2.PutRequest():
                needs_read = request.prev_kv and not self.may(user, (request.key, b""), write=False)
                return self.may(user, (request.key, b""), write=True) and not needs_read
            case rpc_pb2.DeleteRangeRequest():
                one = (request.key, request.range_end)
                return self.may(user, one, write=True) and (not request.prev_kv or self.may(user, one, write=False))
            case rpc_pb2.TxnRequest():
                compares = all(self.may(user, (one.key, one.range_end), write=False) for one in request.compare)
                parts = [getattr(op, op.WhichOneof("request")) for op in (*request.success, *request.failure)]
                return compares and all(self.allows(user, part) for part in parts)
        raise AssertionError(request)


class Dice:
    """Draws ranges, requests and changes."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)

    def range(self) -> Range:
        first, second = sorted(self.rng.sample(BOUNDS, 2))
        return first, self.rng.choice((b"", b"", second, second, b"\0"))

    def request(self, depth: int = 0) -> Any:
        rng = self.rng
        key, end = self.range()
        kind = rng.choice(("range", "put", "delete", "txn") if depth < 3 else ("range", "put"))
        if kind == "range":
            return rpc_pb2.RangeRequest(key=key, range_end=end, limit=1, serializable=False)
        if kind == "put":
            return rpc_pb2.PutRequest(key=key, value=b"v", prev_kv=rng.random() < 0.3)
        if kind == "delete":
            return rpc_pb2.DeleteRangeRequest(key=key, range_end=end, prev_kv=rng.random() < 0.3)
        compare = [rpc_pb2.Compare(key=key, range_end=end)] if rng.random() < 0.5 else []
        branches: list[list[rpc_pb2.RequestOp]] = [[], []]
        branches[rng.randrange(2)].append(_operation(self.request(depth + 1)))
        return rpc_pb2.TxnRequest(compare=compare, success=branches[0], failure=branches[1])


def _operation(request: Any) -> rpc_pb2.RequestOp:
    names = {
        rpc_pb2.RangeRequest: "request_range",
        rpc_pb2.PutRequest: "request_put",
        rpc_pb2.DeleteRangeRequest: "request_delete_range",
        rpc_pb2.TxnRequest: "request_txn",
    }
    return rpc_pb2.RequestOp(**{names[type(request)]: request})


@dataclass
class Found:
    asked: int = 0
    judged: int = 0
    refused: int = 0
    kills: int = 0
    unauthorized: list[str] = field(default_factory=list)
    locked_out: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return (
            f"{self.asked} requests, {self.judged} judged, {self.refused} refused, {self.kills} leaders killed: "
            f"{len(self.unauthorized)} unauthorized answers, {len(self.locked_out)} wrong refusals"
        )


def run(cluster: LocalCluster, *, requests: int, per_change: int = 200, kill_every: int = 0, seed: int = 1) -> Found:
    """Run on a cluster without users.

    Args:
        per_change: requests between two changes.
        kill_every: changes between two killed leaders; 0 kills none.
    """
    dice, model, found = Dice(seed), Model(), Found()
    side = ServerWithUsers(next(iter(cluster.endpoints.values())))
    for role in ROLES:
        side.add_role(role)
    for user in USERS:
        side.add_user(user)
    side.enable_auth()
    for user in USERS:
        assert not isinstance(side.sign_in(user), Failed)
    tokens = dict(side.tokens)
    side.close()
    while found.asked < requests:
        changes = found.asked // per_change
        for _ in range(dice.rng.randrange(1, 4)):
            change(cluster, dice, model, tokens["root"])
        killing = None
        if kill_every and changes % kill_every == kill_every - 1:
            killing = threading.Thread(target=_replace_leader, args=(cluster, tokens["root"]))
            killing.start()
            found.kills += 1
        asyncio.run(_ask_all(cluster, dice, model, tokens, found, min(per_change, requests - found.asked)))
        if killing is not None:
            killing.join()
    return found


def _replace_leader(cluster: LocalCluster, token: str) -> None:
    """Kill the leader and start it again."""
    for name, endpoint in [*cluster.endpoints.items()] * 200:
        side = ServerWithUsers(endpoint)
        side.tokens["root"] = token
        status = side.call("etcdserverpb.Maintenance", "Status", "root")
        side.close()
        if not isinstance(status, Failed) and status.leader == status.header.member_id:
            cluster.kill(name)
            cluster.start([name])
            return
    raise AssertionError("nobody leads")


def change(cluster: LocalCluster, dice: Dice, model: Model, token: str) -> None:
    """Make a change as root, and in the model."""
    rng = dice.rng
    role, user, one = rng.choice(ROLES), rng.choice(USERS), dice.range()
    kind = rng.choice(("grant", "grant", "grant", "revoke", "give", "give", "take"))
    if kind == "grant":
        permission = rng.choice((0, 1, 2))
        perm = auth_pb2.Permission(key=one[0], range_end=one[1], permType=permission)  # type: ignore[arg-type]
        _do(cluster, token, "RoleGrantPermission", name=role, perm=perm)
        model.roles[role][one] = permission
    elif kind == "revoke" and model.roles[role]:
        one = rng.choice(sorted(model.roles[role]))
        _do(cluster, token, "RoleRevokePermission", role=role, key=one[0], range_end=one[1])
        del model.roles[role][one]
    elif kind == "give":
        _do(cluster, token, "UserGrantRole", user=user, role=role)
        model.users[user].add(role)
    elif kind == "take":
        _do(cluster, token, "UserRevokeRole", name=user, role=role)
        model.users[user].discard(role)


def _do(cluster: LocalCluster, token: str, name: str, /, **fields: Any) -> None:
    """Repeat a change until it succeeds. Each change has the same effect if it is repeated."""
    for endpoint in [*cluster.endpoints.values()] * 20:
        side = ServerWithUsers(endpoint)
        side.tokens["root"] = token
        answer = side.auth(name, "root", **fields)
        side.close()
        if not isinstance(answer, Failed) or "not granted" in answer.text:
            return
        assert answer.code in ("UNAVAILABLE", "DEADLINE_EXCEEDED"), answer
    raise AssertionError(f"{name} could not be done")


async def _ask_all(
    cluster: LocalCluster, dice: Dice, model: Model, tokens: dict[str, str], found: Found, count: int
) -> None:
    channels = [grpc.aio.insecure_channel(endpoint) for endpoint in cluster.endpoints.values()]
    left = [(dice.rng.choice((*USERS, "root")), dice.request(), dice.rng.choice(channels)) for _ in range(count)]

    async def ask_some() -> None:
        while left:
            user, request, channel = left.pop()
            found.asked += 1
            rpc = channel.unary_unary(f"/etcdserverpb.KV/{KV_NAMES[type(request)]}")
            is_refused = False
            try:
                await rpc(request.SerializeToString(), metadata=(("token", tokens[user]),), timeout=10.0)
            except grpc.aio.AioRpcError as error:
                if error.code() in UNKNOWN:
                    continue
                is_refused = error.code() is grpc.StatusCode.PERMISSION_DENIED
                if not is_refused:  # The request is invalid for every user.
                    if error.code() is not grpc.StatusCode.INVALID_ARGUMENT or "user" in str(error.details()):
                        raise
                    continue
            found.judged += 1
            found.refused += is_refused
            is_allowed = model.allows(user, request)
            if is_allowed == is_refused:
                (found.locked_out if is_allowed else found.unauthorized).append(f"{user}: {request}")

    await asyncio.gather(*(ask_some() for _ in range(AT_ONCE)))
    for channel in channels:
        await channel.close()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--requests", type=int, default=100_000)
    parser.add_argument("--per-change", type=int, default=1_000)
    parser.add_argument("--kill-every", type=int, default=10)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        cluster.up()
        found = run(
            cluster,
            requests=options.requests,
            per_change=options.per_change,
            kill_every=options.kill_every,
            seed=options.seed,
        )
    print(found)  # noqa: T201
    for one in (found.unauthorized + found.locked_out)[:10]:
        print(one)  # noqa: T201
    return 1 if found.unauthorized or found.locked_out else 0


if __name__ == "__main__":
    sys.exit(main())
