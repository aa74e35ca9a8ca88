"""A server with its users: calls by name with a user's token."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from google.protobuf.json_format import MessageToDict

from raftkv.pb import auth_pb2, rpc_pb2
from raftkv.pb.services import methods
from tests.server.etcd_process import etcd_in
from tests.server.grpc_api import Api, Failed

AUTH = "etcdserverpb.Auth"
PASSWORD = "{name}s-password"
READ, WRITE, READ_WRITE = auth_pb2.Permission.READ, auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE


@contextmanager
def etcd_for_users(directory: Path) -> Iterator[str]:
    """Start an etcd that commits every write at once, and yield its endpoint.

    Otherwise etcd 3.5 sometimes reads an outdated user from behind the end of its read buffer (`bucketBuffer.Range`),
    and refuses a permitted request.
    """
    with etcd_in(directory, backend_batch_limit="1") as endpoint:
        yield endpoint


class ServerWithUsers:
    """One server, with the tokens of its users."""

    def __init__(self, endpoint: str) -> None:
        self.api = Api(endpoint)
        self.tokens: dict[str, str] = {}

    def close(self) -> None:
        self.api.close()

    def call(self, service: str, name: str, by: str = "", /, **fields: Any) -> Any:
        """The response to a request with these fields, or `Failed`. `by` is the user who makes it."""
        return self.api.call(service, name, methods()[service][name].request_type(**fields), metadata=self.shown(by))

    def shown(self, by: str) -> tuple[tuple[str, str], ...]:
        """The metadata of a user's calls."""
        return (("token", self.tokens[by]),) if by else ()

    def auth(self, name: str, by: str = "", /, **fields: Any) -> Any:
        return self.call(AUTH, name, by, **fields)

    def sign_in(self, name: str, password: str | None = None) -> Any:
        """Sign in and keep the token. Returns the response without it."""
        given = PASSWORD.format(name=name) if password is None else password
        answer = self.auth("Authenticate", name=name, password=given)
        if not isinstance(answer, Failed):
            self.tokens[name] = answer.token
            answer.ClearField("token")
        return answer

    def add_user(self, name: str, *roles: str, by: str = "") -> None:
        done = [self.auth("UserAdd", by, name=name, password=PASSWORD.format(name=name))]
        done += [self.auth("UserGrantRole", by, user=name, role=role) for role in roles]
        assert not any(isinstance(one, Failed) for one in done), done

    def add_role(self, name: str, *grants: tuple[bytes, bytes, int], by: str = "") -> None:
        done = [self.auth("RoleAdd", by, name=name)]
        done += [self.grant(name, *one, by=by) for one in grants]
        assert not any(isinstance(one, Failed) for one in done), done

    def grant(self, role: str, key: bytes, range_end: bytes = b"", kind: int = READ_WRITE, *, by: str = "") -> Any:
        perm = auth_pb2.Permission(key=key, range_end=range_end, permType=kind)  # type: ignore[arg-type]
        return self.auth("RoleGrantPermission", by, name=role, perm=perm)

    def enable_auth(self) -> None:
        """Enable authentication, with `root` signed in afterwards."""
        self.add_user("root", "root")
        done = self.auth("AuthEnable")
        assert not isinstance(done, Failed), done
        assert not isinstance(self.sign_in("root"), Failed)


def plain(answer: Any) -> Any:
    """A response without the fields that differ between clusters."""
    if isinstance(answer, Failed):
        return answer
    found = MessageToDict(answer, preserving_proto_field_name=True)
    header = found.pop("header", {})
    return found, sorted(header), header.get("revision")


def put_op(key: bytes, **fields: Any) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=b"v", **fields))
