"""The kinds of requests, as etcd's clients and the Python client send them to one member."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any, Final

import grpc

import raftkv
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.services import method_at

VALUE: Final = bytes(1000)
PASSWORD: Final = "secret"
WAIT_S: Final = 30.0
EVERYTHING: Final = {"key": b"\0", "range_end": b"\0"}
KINDS: Final = (
    *("get", "put", "compare-and-put", "read-only txn", "put and delete", "renewal"),
    *("Python get", "Python put", "Python increment", "Python lock and unlock"),
)


class Caller:
    """Clients of one member, with a key, a lease, and a watch of all keys."""

    def __init__(self, stack: ExitStack, endpoint: str, *, user: str = "") -> None:
        self._channel = stack.enter_context(grpc.insecure_channel(endpoint, [("grpc.enable_http_proxy", 0)]))
        self._metadata: tuple[tuple[str, str], ...] = ()
        if user:
            self._metadata = (("token", self.ask(paths.AUTHENTICATE, name=user, password=PASSWORD).token),)
        login = {"user": user, "password": PASSWORD} if user else {}
        self._client = stack.enter_context(raftkv.connect(endpoint, timeout=WAIT_S, **login))
        self._key = endpoint.encode()
        self._lease = self.ask(paths.LEASE_GRANT, TTL=3600).ID
        self._revision = 0
        self._put()
        self._watch(stack)

    def ask(self, path: str, **fields: Any) -> Any:
        method = method_at(path)
        request = method.request_type(**fields).SerializeToString()
        response = self._channel.unary_unary(path)(request, metadata=self._metadata, timeout=WAIT_S)
        return method.response_type.FromString(response)

    def enable_users(self, user: str) -> None:
        """Add a user who may use all keys, but is not root."""
        self.ask(paths.ROLE_ADD, name=user)
        self.ask(paths.ROLE_GRANT_PERMISSION, name=user, perm={"permType": "READWRITE", **EVERYTHING})
        for name in ("root", user):
            self.ask(paths.USER_ADD, name=name, password=PASSWORD)
            self.ask(paths.USER_GRANT_ROLE, user=name, role=name)
        self.ask(paths.AUTH_ENABLE)

    def request(self, kind: str) -> Callable[[], object]:
        key, client = self._key, self._client
        get, own = {"request_range": {"key": key}}, b"python/" + key
        return {
            "get": lambda: self.ask(paths.RANGE, key=key),
            "put": self._put,
            "compare-and-put": self._compare_and_put,
            "read-only txn": lambda: self.ask(paths.TXN, success=[get, get]),
            "put and delete": lambda: (self.ask(paths.PUT, key=own), self.ask(paths.DELETE_RANGE, key=own)),
            "renewal": lambda: self.ask(paths.LEASE_KEEP_ALIVE, ID=self._lease),
            "Python get": lambda: client.get(key),
            "Python put": lambda: client.put(own, VALUE),
            "Python increment": lambda: client.increment(b"counter/" + key),
            "Python lock and unlock": self._lock,
        }[kind]

    def _put(self) -> None:
        self._revision = self.ask(paths.PUT, key=self._key, value=VALUE).header.revision

    def _compare_and_put(self) -> None:
        same = {"key": self._key, "target": "MOD", "mod_revision": self._revision}
        response = self.ask(paths.TXN, compare=[same], success=[{"request_put": {"key": self._key, "value": VALUE}}])
        assert response.succeeded, f"{self._key!r} has changed since revision {self._revision}"
        self._revision = response.header.revision

    def _lock(self) -> None:
        with self._client.lock(b"lock/" + self._key):
            pass

    def _watch(self, stack: ExitStack) -> None:
        def drain() -> None:
            with suppress(grpc.RpcError):  # The cancellation ends the stream.
                for _ in responses:
                    pass

        request = rpc_pb2.WatchRequest(create_request=EVERYTHING).SerializeToString()
        responses = self._channel.unary_stream(paths.WATCH)(request, metadata=self._metadata)
        next(responses)
        (thread := threading.Thread(target=drain)).start()
        stack.callback(thread.join)
        stack.callback(responses.cancel)
