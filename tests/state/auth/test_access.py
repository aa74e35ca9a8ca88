"""Every RPC, called by every kind of user, so that no missing check gives access.

A drill (`raftkv drill`) injects faults into a running cluster. A *side* is a server with the tokens of its users.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import grpc
import pytest
from google.protobuf.message import Message

from raftkv.errors import PERMISSION_DENIED, UNKNOWN_LOGIN, USER_NAME_EMPTY
from raftkv.pb import auth_pb2, drill_pb2, election_pb2, flight_pb2, lock_pb2, rpc_pb2, store_pb2
from raftkv.pb.services import methods
from raftkv.server.auth.access import ACCESS, PREDEFINED_ROLES, Access
from raftkv.server.services.health import METHODS as HEALTH_METHODS
from tests.server.grpc_api import Failed
from tests.server.process import servers_in
from tests.state.auth.signing_in import READ_WRITE, ServerWithUsers

ALL = {method.path: method for service in methods().values() for method in service.values()}
KEY, LEASE, WAIT_S = b"bob/7", 7, 10.0
"""The key belongs to a member of the queue `bob`, so it also stands for a lock and an election."""

REQUESTS: dict[str, Message] = {
    "KV/Range": rpc_pb2.RangeRequest(key=KEY),
    "KV/RangeStream": rpc_pb2.RangeRequest(key=KEY),
    "KV/Put": rpc_pb2.PutRequest(key=KEY),
    "KV/DeleteRange": rpc_pb2.DeleteRangeRequest(key=b"bob/none"),
    "KV/Txn": rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare(key=KEY)]),
    "KV/Compact": rpc_pb2.CompactionRequest(revision=1),
    "Watch/Watch": rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=KEY)),
    "Lease/LeaseGrant": rpc_pb2.LeaseGrantRequest(TTL=60),
    "Lease/LeaseRevoke": rpc_pb2.LeaseRevokeRequest(ID=LEASE),
    "Lease/LeaseKeepAlive": rpc_pb2.LeaseKeepAliveRequest(ID=LEASE),
    "Lease/LeaseTimeToLive": rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE, keys=True),
    "Auth/UserGet": rpc_pb2.AuthUserGetRequest(name="root"),
    "Auth/RoleGet": rpc_pb2.AuthRoleGetRequest(role="bob"),
    "Auth/UserAdd": rpc_pb2.AuthUserAddRequest(name="new", password="x"),
    "Auth/RoleGrantPermission": rpc_pb2.AuthRoleGrantPermissionRequest(name="bob", perm=auth_pb2.Permission(key=KEY)),
    "Lock/Lock": lock_pb2.LockRequest(name=b"bob/lock"),
    "Lock/Unlock": lock_pb2.UnlockRequest(key=KEY),
    "Election/Campaign": election_pb2.CampaignRequest(name=b"bob/campaign"),
    "Election/Proclaim": election_pb2.ProclaimRequest(leader=election_pb2.LeaderKey(key=KEY)),
    "Election/Resign": election_pb2.ResignRequest(leader=election_pb2.LeaderKey(key=KEY)),
    "Election/Leader": election_pb2.LeaderRequest(name=b"bob"),
    "Election/Observe": election_pb2.LeaderRequest(name=b"bob"),
    "Store/WaitForJobs": store_pb2.WaitForJobsRequest(prefix=b"bob/"),
    "Store/WaitForTurn": store_pb2.WaitForTurnRequest(prefix=b"bob/", lease=1, create_revision=1, slots=1),
    "Flight/Record": flight_pb2.RecordRequest(bytes_max=100),
    "Drill/Break": drill_pb2.BreakRequest(),
}
"""Requests by service and name; other methods get an empty request. All keys in them are bob's."""


def test_every_rpc_has_an_access_rule() -> None:
    served = {*ALL, *(method.path for method in HEALTH_METHODS)}

    assert served - set(ACCESS) == set()
    assert {path for path in set(ACCESS) - served if not path.startswith("/grpc.health.")} == set()


@pytest.fixture(scope="module")
def side(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerWithUsers]:
    """A node that serves everything, with users without permissions, with other ones, and with all of them."""
    with servers_in(tmp_path_factory.mktemp("access")) as servers:
        side = ServerWithUsers(servers.start("--enable-drills").ready().endpoint)
        for name in ("bob", "eve"):
            side.add_role(name, (f"{name}/".encode(), f"{name}0".encode(), READ_WRITE))
            side.add_user(name, name)
        side.add_user("nothing")
        for role in PREDEFINED_ROLES.values():
            side.add_role(role)
            side.add_user(role, role)
        side.enable_auth()
        side.sign_in("eve")
        side.tokens["of before"] = side.tokens.pop("eve")
        side.auth("AuthDisable", "root")
        enable(side)
        side.tokens["unknown"] = "x" * 32
        yield side
        side.close()


def enable(side: ServerWithUsers) -> None:
    """Enable authentication, and log in all users."""
    assert not isinstance(side.auth("AuthEnable"), Failed)
    for name in ("root", "bob", "eve", "nothing", *PREDEFINED_ROLES.values()):
        assert not isinstance(side.sign_in(name), Failed)


def refusal(side: ServerWithUsers, path: str, by: str) -> str:
    """The text with which a user is refused; empty if the call was allowed, whatever its result."""
    service, name = path.rsplit("/", 2)[-2:]
    request = REQUESTS.get(f"{service.rpartition('.')[2]}/{name}", ALL[path].request_type())
    raw = request.SerializeToString()
    if path == "/raftkv.store.Store/Batches":
        return _refusal_in_batch(side, by)
    call = side.api.channel.stream_stream(path)(iter((raw,)), timeout=WAIT_S, metadata=side.shown(by))
    try:
        answer: Any = ALL[path].response_type.FromString(next(call))
    except grpc.RpcError as error:
        text = str(error.details())
        if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
            raise
        return text if _is_refusal(text) else ""
    finally:
        call.cancel()
    text = getattr(answer, "cancel_reason", "").rpartition("desc = ")[2]
    return text if _is_refusal(text) else ""


def _is_refusal(text: str) -> bool:
    return text in (USER_NAME_EMPTY, UNKNOWN_LOGIN, PERMISSION_DENIED)


def _refusal_in_batch(side: ServerWithUsers, by: str) -> str:
    """The text for a batch with every kind of operation. All of them or none must be refused."""
    commands = [
        store_pb2.Command(put=rpc_pb2.PutRequest(key=KEY)),
        store_pb2.Command(range=rpc_pb2.RangeRequest(key=KEY)),
        store_pb2.Command(range=rpc_pb2.RangeRequest(key=KEY, serializable=True)),
        store_pb2.Command(delete_range=rpc_pb2.DeleteRangeRequest(key=b"bob/none")),
        store_pb2.Command(txn=rpc_pb2.TxnRequest(compare=[rpc_pb2.Compare(key=KEY)])),
    ]
    batch = store_pb2.BatchRequest(commands=commands).SerializeToString()
    frame = store_pb2.NumberedRequest(number=1, batch=batch).SerializeToString()
    path = "/raftkv.store.Store/Batches"
    call = side.api.channel.stream_stream(path)(iter((frame,)), timeout=WAIT_S, metadata=side.shown(by))
    try:
        _, raw = call
    except grpc.RpcError as error:
        return str(error.details())
    answers = store_pb2.BatchResponse.FromString(store_pb2.NumberedResponse.FromString(raw).response).answers
    (text,) = {answer.failure.message for answer in answers}
    return text


SERVED = sorted(path for path, access in ACCESS.items() if path in ALL and access is not Access.MEMBERS)
DISABLE = "/etcdserverpb.Auth/AuthDisable"


@pytest.mark.long
@pytest.mark.parametrize(("access", "role"), PREDEFINED_ROLES.items(), ids=PREDEFINED_ROLES.values())
def test_a_predefined_role_allows_only_its_own_methods(side: ServerWithUsers, access: Access, role: str) -> None:
    restricted = [path for path in SERVED if ACCESS[path] in (Access.ROOT, *PREDEFINED_ROLES)]

    allowed = {path for path in restricted if not refusal(side, path, role)}

    assert allowed == {path for path in SERVED if ACCESS[path] is access}


@pytest.mark.long
@pytest.mark.parametrize("path", SERVED)
def test_every_rpc_checks_the_permissions_of_its_caller(side: ServerWithUsers, path: str) -> None:
    access = ACCESS[path]
    side.call("etcdserverpb.Lease", "LeaseGrant", "root", ID=LEASE, TTL=600)  # It may exist.
    assert not isinstance(side.call("etcdserverpb.KV", "Put", "root", key=KEY, value=b"secret", lease=LEASE), Failed)
    found = {by: refusal(side, path, by) for by in ("", "unknown", "of before", "nothing", "eve", "root")}
    if path == DISABLE:
        enable(side)

    if access is Access.ANYBODY:
        assert set(found.values()) == {""}
        return
    denied = "" if access is Access.SIGNED_IN else PERMISSION_DENIED
    assert found == {
        "": USER_NAME_EMPTY,
        "unknown": UNKNOWN_LOGIN,
        "of before": UNKNOWN_LOGIN,
        "nothing": denied,
        "eve": denied,
        "root": "",
    }


@pytest.mark.long
def test_methods_for_members_are_not_served_to_clients(side: ServerWithUsers) -> None:
    for path in (path for path, access in ACCESS.items() if access is Access.MEMBERS):
        with pytest.raises(grpc.RpcError, match="unknown service"):
            side.api.channel.unary_unary(path)(b"", timeout=WAIT_S)
