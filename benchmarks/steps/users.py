"""Creates users with many roles."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import grpc

from benchmarks.loads.load import KEYS
from benchmarks.loads.stores import key_of
from raftkv.pb import auth_pb2
from raftkv.pb.services import methods

AUTH = "etcdserverpb.Auth"
PASSWORD = "secret"
WAIT_S = 10.0


class Auth:
    """Calls etcd's Auth service on one node. While authentication is on, the calls contain the token of the user
    `root`.
    """

    def __init__(self, channel: grpc.Channel) -> None:
        self._channel = channel
        self._token = ""

    def ask(self, name: str, /, **fields: Any) -> Any:
        method = methods()[AUTH][name]
        call = self._channel.unary_unary(
            f"/{AUTH}/{name}",
            request_serializer=method.request_type.SerializeToString,
            response_deserializer=method.response_type.FromString,
        )
        return call(method.request_type(**fields), metadata=(("token", self._token),), timeout=WAIT_S)

    def add_users(self, roles: int, ranges: int) -> None:
        """Add the user `root`, and the user `load` with all roles."""
        for user in ("root", "load"):
            self.ask("UserAdd", name=user, password=PASSWORD)
        self.ask("UserGrantRole", user="root", role="root")
        in_each = KEYS // (roles * ranges)
        for role in range(roles):
            self.ask("RoleAdd", name=f"role{role}")
            for number in range(role * ranges, (role + 1) * ranges):
                first, last = key_of(number * in_each), key_of((number + 1) * in_each - 1) + b"\0"
                perm = auth_pb2.Permission(key=first, range_end=last, permType=auth_pb2.Permission.READWRITE)
                self.ask("RoleGrantPermission", name=f"role{role}", perm=perm)
            self.ask("UserGrantRole", user="load", role=f"role{role}")

    @contextmanager
    def on(self) -> Iterator[None]:
        self.ask("AuthEnable")
        self._token = self.ask("Authenticate", name="root", password=PASSWORD).token
        try:
            yield
        finally:
            self.ask("AuthDisable")
            self._token = ""
