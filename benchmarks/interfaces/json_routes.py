"""The rows of the JSON routes. The client is Python's `http.client`, on one connection."""

from __future__ import annotations

import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Any, Final

from benchmarks.interfaces.trial import TTL_S, TXN_OPERATIONS_MAX, Rows, Trial
from raftkv.lab.cluster.ports import hold_ports, port_of
from raftkv.pb.key_ranges import prefix_end

SORTS: Final = {"create_revision": "CREATE", "mod_revision": "MOD"}
TIMEOUT_S: Final = 60

rows = Rows("json")


class Gateway:
    """Posts to the routes below /v3. Fields of the type `bytes` are sent in base64."""

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint
        self._connection = HTTPConnection(endpoint, timeout=TIMEOUT_S)
        self.token = ""

    def __call__(self, route: str, *, is_refused: bool = False, **fields: Any) -> Any:
        self._connection.request(
            "POST", f"/v3{route}", _body(fields), {"Authorization": self.token} if self.token else {}
        )
        response = self._connection.getresponse()
        text = response.read()
        assert (response.status != HTTPStatus.OK) == is_refused, f"{route}: {text!r}"
        return json.loads(text)

    @contextmanager
    def stream(self, route: str, **fields: Any) -> Iterator[Iterator[Any]]:
        """Yield the results of a stream, which has a connection of its own."""
        with closing(HTTPConnection(self._endpoint, timeout=TIMEOUT_S)) as connection:
            connection.request("POST", f"/v3{route}", _body(fields))
            with connection.getresponse() as response:
                yield (json.loads(line)["result"] for line in response)

    def close(self) -> None:
        self._connection.close()


def _body(fields: dict[str, Any]) -> bytes:
    return json.dumps(fields, default=lambda data: b64encode(data).decode()).encode()


def _all_keys(t: Trial) -> dict[str, bytes]:
    return {"key": t.prefix.encode(), "range_end": prefix_end(t.prefix.encode())}


@rows.add("/kv/put")
def put(t: Trial, post: Gateway) -> None:
    for key in t.calls(t.fill()):
        post("/kv/put", key=key.encode(), value=t.value.encode(), prev_kv=t.options.previous)


@rows.add("/kv/txn")
def put_many(t: Trial, post: Gateway) -> None:
    for keys in t.passes(t.new_keys):
        puts = [{"request_put": {"key": key.encode(), "value": t.value.encode()}} for key in keys]
        for first in range(0, t.size, TXN_OPERATIONS_MAX):
            post("/kv/txn", success=puts[first : first + TXN_OPERATIONS_MAX])


@rows.add("/kv/range")
def get(t: Trial, post: Gateway) -> None:
    for key in t.calls(t.fill()):
        assert post("/kv/range", key=key.encode(), serializable=t.options.serializable)["kvs"]


@rows.add("/kv/range")
def get_prefix(t: Trial, post: Gateway) -> None:
    t.fill()
    options = t.options
    fields = _all_keys(t) | {"keys_only": options.keys_only, "serializable": options.serializable}
    if options.sort != "key" or options.descending:
        fields["sort_target"] = SORTS.get(options.sort, options.sort.upper())
        fields["sort_order"] = "DESCEND" if options.descending else "ASCEND"
    for _ in t.passes():
        assert len(post("/kv/range", **fields)["kvs"]) == t.size


@rows.add("/kv/range")
def get_page(t: Trial, post: Gateway) -> None:
    t.fill()
    for _ in t.calls():
        assert post("/kv/range", **_all_keys(t), limit=10)["kvs"]


@rows.add("/kv/range")
def count(t: Trial, post: Gateway) -> None:
    t.fill()
    for _ in t.passes():
        assert int(post("/kv/range", **_all_keys(t), count_only=True)["count"]) == t.size


@rows.add("/kv/deleterange")
def delete(t: Trial, post: Gateway) -> None:
    for key in t.calls(t.fill()):
        assert post("/kv/deleterange", key=key.encode(), prev_kv=t.options.previous)["deleted"]


@rows.add("/kv/deleterange")
def delete_prefix(t: Trial, post: Gateway) -> None:
    for _ in t.passes(t.fill):
        assert int(post("/kv/deleterange", **_all_keys(t), prev_kv=t.options.previous)["deleted"]) == t.size


@rows.add("/kv/txn")
def txn(t: Trial, post: Gateway) -> None:
    for name in t.calls(t.fill()):
        key = {"key": name.encode()}
        compare, swap = key | {"target": "VERSION", "version": 1}, {"request_put": key | {"value": t.value.encode()}}
        assert post("/kv/txn", compare=[compare], success=[swap], failure=[{"request_range": key}])["succeeded"]


@rows.add("/kv/compaction")
def compact(t: Trial, post: Gateway) -> None:
    for revision in t.passes(t.deleted_keys):
        post("/kv/compaction", revision=revision, physical=True)


@rows.add("/watch")
def watch_history(t: Trial, post: Gateway) -> None:
    request = _all_keys(t) | {"start_revision": t.revision() + 1, "prev_kv": t.options.previous}
    t.fill()
    for _ in t.passes():
        with post.stream("/watch", create_request=request) as results:
            seen_count = 0
            while seen_count < t.size:
                seen_count += len(next(results).get("events", ()))


@rows.add("/lease/grant", "/lease/revoke")
def lease(t: Trial, post: Gateway) -> None:
    for _ in t.calls():
        post("/lease/revoke", ID=post("/lease/grant", TTL=TTL_S)["ID"])


@rows.add("/lease/keepalive")
def renew(t: Trial, post: Gateway) -> None:
    for one in t.calls(t.node.leases):
        assert post("/lease/keepalive", ID=one)["result"]["TTL"]


@rows.add("/lease/timetolive")
def lease_keys(t: Trial, post: Gateway) -> None:
    t.fill(lease=t.node.leases[0])
    for _ in t.passes():
        assert len(post("/lease/timetolive", ID=t.node.leases[0], keys=True)["keys"]) == t.size


@rows.add("/lease/revoke")
def revoke_keys(t: Trial, post: Gateway) -> None:
    for _ in t.rounds():
        granted = int(post("/lease/grant", TTL=TTL_S)["ID"])
        t.fill(lease=granted)
        with t.timed(t.size):
            post("/lease/revoke", ID=granted)


@rows.add("/lease/leases")
def list_leases(t: Trial, post: Gateway) -> None:
    for _ in t.passes():
        assert len(post("/lease/leases")["leases"]) >= t.size


@rows.add("/lock/lock", "/lock/unlock")
def lock(t: Trial, post: Gateway) -> None:
    t.crowd(names=t.new_keys())
    name = t.key().encode()
    for one in t.calls(t.node.leases):
        post("/lock/unlock", key=post("/lock/lock", name=name, lease=one)["key"])


@rows.add("/election/campaign", "/election/resign")
def elect(t: Trial, post: Gateway) -> None:
    t.crowd(names=t.new_keys())
    name = t.key().encode()
    for one in t.calls(t.node.leases):
        elected = post("/election/campaign", name=name, lease=one, value=t.value.encode())
        post("/election/resign", leader=elected["leader"])


@rows.add("/election/proclaim")
def proclaim(t: Trial, post: Gateway) -> None:
    elected = post("/election/campaign", name=t.key().encode(), lease=t.node.leases[0])
    for value in t.calls():
        post("/election/proclaim", leader=elected["leader"], value=value.encode())


@rows.add("/election/leader")
def leader(t: Trial, post: Gateway) -> None:
    name = t.crowd().encode()
    for _ in t.calls():
        assert post("/election/leader", name=name)["kv"]


@rows.add("/election/observe")
def observe(t: Trial, post: Gateway) -> None:
    name = t.crowd().encode()
    for _ in t.calls():
        with post.stream("/election/observe", name=name) as results:
            assert next(results)["kv"]


@rows.add("/maintenance/status")
def status(t: Trial, post: Gateway) -> None:
    for _ in t.calls():
        post("/maintenance/status")


@rows.add("/maintenance/hashkv")
def hash_kv(t: Trial, post: Gateway) -> None:
    for _ in t.passes():
        post("/maintenance/hashkv")


@rows.add("/maintenance/hash")
def hash_store(t: Trial, post: Gateway) -> None:
    for _ in t.passes():
        post("/maintenance/hash")


@rows.add("/maintenance/snapshot")
def snapshot(t: Trial, post: Gateway) -> None:
    for _ in t.passes():
        with post.stream("/maintenance/snapshot") as results:
            assert list(results)


@rows.add("/maintenance/defragment")
def defragment(t: Trial, post: Gateway) -> None:
    for _ in t.passes():
        post("/maintenance/defragment")


@rows.add("/maintenance/alarm")
def alarms(t: Trial, post: Gateway) -> None:
    for _ in t.calls():
        post("/maintenance/alarm", action="GET")
        post("/maintenance/alarm", action="DEACTIVATE")


@rows.add("/maintenance/downgrade")
def refused_downgrade(t: Trial, post: Gateway) -> None:
    for _ in t.calls():
        post("/maintenance/downgrade", action="VALIDATE", version="3.4", is_refused=True)


@rows.add("/cluster/member/list")
def members(t: Trial, post: Gateway) -> None:
    for _ in t.calls():
        post("/cluster/member/list", linearizable=not t.options.serializable)


@rows.add("/cluster/member/add", "/cluster/member/update", "/cluster/member/promote", "/cluster/member/remove")
def change_members(t: Trial, post: Gateway) -> None:
    with hold_ports(1)[0] as holder:
        urls = [f"http://127.0.0.1:{port_of(holder)}"]
        for _ in t.rounds():
            with t.timed():
                learner = post("/cluster/member/add", peerURLs=urls, isLearner=True)["member"]["ID"]
                post("/cluster/member/update", ID=learner, peerURLs=urls)
                post("/cluster/member/promote", ID=learner, is_refused=True)
                post("/cluster/member/remove", ID=learner)


@rows.add("/maintenance/transfer-leadership")
def move_leader(t: Trial, post: Gateway) -> None:
    target = t.node.kv.status().leader
    for _ in t.calls():
        post("/maintenance/transfer-leadership", targetID=target)


@rows.add(*(f"/auth/role/{verb}" for verb in ("add", "grant", "get", "list", "revoke", "delete")))
def roles(t: Trial, post: Gateway) -> None:
    for name in t.calls():
        post("/auth/role/add", name=name)
        post("/auth/role/grant", name=name, perm={"permType": "READ", "key": name.encode()})
        post("/auth/role/get", role=name)
        post("/auth/role/list")
        post("/auth/role/revoke", role=name, key=name.encode())
        post("/auth/role/delete", role=name)


@rows.add(
    *(f"/auth/user/{verb}" for verb in ("add", "changepw", "grant", "get", "list", "revoke", "delete")),
    *(f"/auth/{verb}" for verb in ("enable", "authenticate", "status", "disable")),
)
def users(t: Trial, post: Gateway) -> None:
    """Most of the time is that of hashing the password three times."""
    with t.timed():
        post("/auth/user/add", name="root", password=t.key())
        post("/auth/user/changepw", name="root", password=t.value)
        post("/auth/user/grant", user="root", role="root")
        post("/auth/enable")
        post.token = post("/auth/authenticate", name="root", password=t.value)["token"]
        post("/auth/user/get", name="root")
        post("/auth/user/list")
        post("/auth/status")
        post("/auth/disable")
        post.token = ""
        post("/auth/user/revoke", name="root", role="root")
        post("/auth/user/delete", name="root")
