"""Sends random requests to two equal nodes: in an unusual encoding to one, and in the usual one to the other.

Messages are drawn from their descriptors, so new fields and commands take part without being listed.
"""

from __future__ import annotations

import random
from collections import Counter
from contextlib import ExitStack, contextmanager

from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.message import DecodeError

from raftkv.pb import paths, rpc_pb2, store_pb2
from tests.guards.encodings import Dialect
from tests.guards.installation import AUTH, KEY, LEASE, SECRET
from tests.guards.requests import harmless_fields
from tests.guards.routes import JSON_ROUTES, METHODS, as_json, by_grpc
from tests.server.process import READY_LOG_LINE, servers_in
from tests.state.auth.signing_in import READ_WRITE, ServerWithUsers

OWN_KEYS = (b"bob/", b"bob/a", b"bob/b", b"bob/c/", b"bob0")
OTHER_KEYS = (b"", b"\0", KEY, b"root0", b"z")
NUMBERS = (1, 2, LEASE, 99, 2**31 - 1)
DEPTHS = (1, 2, 16, 30, 31, 32, 33)
RANDOM_PATHS = (paths.PUT, paths.RANGE, paths.RANGE_STREAM, paths.DELETE_RANGE, paths.TXN, paths.TXN)
"""These get random requests of a user with one prefix, like batches. The others get a fixed request of root."""


class Messages:
    """Draws messages. An *odd* one has numbers that no enum defines, and keys that its caller may not use."""

    def __init__(self, rng):
        self._rng = rng

    def draw(self, message_type, *, is_odd=False, levels=3):
        message, rng = message_type(), self._rng
        oneofs = {oneof: rng.choice(oneof.fields) for oneof in message.DESCRIPTOR.oneofs}
        for field in message.DESCRIPTOR.fields:
            is_needed = field.name in ("key", "value", "prefix") or field.type in (Field.TYPE_MESSAGE, Field.TYPE_ENUM)
            if oneofs.get(field.containing_oneof, field) is field and (is_needed or rng.random() < 0.2):
                self._fill(message, field, is_odd, levels)
        return message

    def _fill(self, message, field, is_odd, levels):
        target = getattr(message, field.name)
        if field.type != Field.TYPE_MESSAGE:
            value = self._scalar(field, is_odd)
            target.append(value) if field.is_repeated else setattr(message, field.name, value)
        elif levels:
            for one in [target.add() for _ in range(self._rng.randint(0, 3))] if field.is_repeated else [target]:
                one.SetInParent()
                one.MergeFrom(self.draw(type(one), is_odd=is_odd, levels=levels - 1))

    def _scalar(self, field, is_odd):
        rng = self._rng
        if field.type == Field.TYPE_BYTES:
            return rng.choice(OTHER_KEYS if is_odd and rng.random() < 0.2 else OWN_KEYS)
        if field.type == Field.TYPE_STRING:
            return rng.choice(("root", "bob"))
        if field.type == Field.TYPE_ENUM:
            return -1 if is_odd else rng.choice(field.enum_type.values).number
        if field.type == Field.TYPE_BOOL:
            return True
        return 3600 if "ttl" in field.name.lower() else rng.choice(NUMBERS)  # The twins must not depend on the time.

    def usual(self, message_type):
        """A request as most clients send it."""
        if message_type is rpc_pb2.PutRequest:
            return rpc_pb2.PutRequest(key=self._rng.choice(OWN_KEYS[:-1]), value=b"v")
        return self.draw(message_type, levels=1)

    def decoy(self, message_type):
        return self.usual(message_type) if self._rng.random() < 0.8 else self.draw(message_type, is_odd=True, levels=1)

    def request(self, message_type):
        rng = self._rng
        if message_type is rpc_pb2.TxnRequest and rng.random() < 0.4:
            return self._nested_txn(rng.choice(DEPTHS))
        return self.usual(message_type) if rng.random() < 0.3 else self.draw(message_type, is_odd=rng.random() < 0.3)

    def _nested_txn(self, depth):
        outermost = txn = rpc_pb2.TxnRequest()
        for _ in range(depth):
            txn = txn.success.add().request_txn
        txn.success.add(request_put=self.usual(rpc_pb2.PutRequest))
        return outermost

    def batch(self):
        """Usual puts, as the fast paths expect them, and a few commands of any kind. Or one read alone."""
        rng = self._rng
        if rng.random() < 0.15:
            return store_pb2.BatchRequest(commands=[store_pb2.Command(range=self.request(rpc_pb2.RangeRequest))])
        commands = [store_pb2.Command(put=self.usual(rpc_pb2.PutRequest)) for _ in range(rng.choice((0, 1, 8, 8, 12)))]
        for _ in range(rng.choice((0, 1, 1, 2)) if commands else 1):
            commands.insert(rng.randint(0, len(commands)), self._write())
        return store_pb2.BatchRequest(commands=commands)

    def _write(self):
        """A read would race with the writes of its batch."""
        if (share := self._rng.random()) < 0.5:
            is_nested = share < 0.1
            return store_pb2.Command(
                txn=self._nested_txn(31) if is_nested else self.draw(rpc_pb2.TxnRequest, is_odd=True)
            )
        while (command := self.draw(store_pb2.Command, is_odd=self._rng.random() < 0.3)).HasField("range"):
            pass
        return command


def comparable(path, result):
    """A result without what differs between two clusters. Of root's calls, only the errors are equal."""
    if path == paths.BATCHES:
        responses = [store_pb2.BatchResponse.FromString(one.response).answers[:] for one in result.responses]
    elif path in RANDOM_PATHS:
        responses = result.responses
        for response in responses:
            header = getattr(response, "range_response", response).header
            header.cluster_id = header.member_id = header.raft_term = 0
    else:
        responses = [result.is_served]
    return result.refusals, responses


class Twin:
    """A node with a secret, and a user who may use only the prefix `bob/`."""

    def __init__(self, serving):
        serving.wait_for(READY_LOG_LINE)
        self.serving = serving
        self.side = side = ServerWithUsers(serving.endpoint)
        side.call("etcdserverpb.Lease", "LeaseGrant", ID=LEASE, TTL=3600)
        side.call("etcdserverpb.KV", "Put", key=KEY, value=SECRET.encode(), lease=LEASE)
        side.add_role("bob", (b"bob/", b"bob0", READ_WRITE))
        side.add_user("bob", "bob")
        side.enable_auth()
        side.sign_in("bob")

    def send(self, route, path, request, user):
        token = self.side.tokens[user]
        if route == "JSON":
            return as_json(self.serving.endpoint, path, request, token)()
        return by_grpc(self.side.api.channel, path, request, token)()

    def contents(self):
        everything = self.side.call("etcdserverpb.KV", "Range", "root", key=b"\0", range_end=b"\0")
        return [(one.key, one.value, one.mod_revision, one.lease) for one in everything.kvs]

    def protected(self):
        """What bob may not change."""
        status = self.side.call("etcdserverpb.Maintenance", "Status", "root")
        keys = [one for one in self.contents() if not one[0].startswith(b"bob/")]
        return keys, self.side.auth("AuthStatus").authRevision, status.clusterVersion, status.errors[:]


class Twins:
    """`served` counts the unusual requests that have succeeded, by route and method."""

    def __init__(self, unusual, usual):
        self.served = Counter()
        self._unusual = unusual
        self._usual = usual

    def try_every_method(self, seed):
        """Send root's request of each method on each route."""
        rng, fields = random.Random(seed), harmless_fields()
        for path, method in METHODS.items():
            user = "bob" if path == AUTH + "AuthDisable" else "root"
            for route in ("gRPC", "JSON") if path in JSON_ROUTES else ("gRPC",):
                if path not in (paths.BATCHES, paths.SKIP_REVISIONS):  # A jump follows each twin's clock.
                    self._compare(route, path, method.request_type(**fields.get(path, {})), user, rng)

    def try_random_requests(self, seed, count, *, only=None):
        """Send bob's requests, which may neither reveal nor change anything outside his prefix."""
        before = self._unusual.protected()
        for number in range(count):
            rng = random.Random(f"{seed} {number}")
            path = only or (paths.BATCHES if rng.random() < 0.5 else rng.choice(RANDOM_PATHS))
            route = "JSON" if path in JSON_ROUTES and rng.random() < 0.25 else "gRPC"
            request = (
                Messages(rng).batch() if path == paths.BATCHES else Messages(rng).request(METHODS[path].request_type)
            )
            result = self._compare(route, path, request, "bob", rng)
            assert SECRET.encode() not in result.content, f"request {number} has read the secret: {request}"
        assert self._unusual.protected() == before
        assert self._unusual.contents() == self._usual.contents()

    def _compare(self, route, path, request, user, rng):
        dialect = Dialect(rng, Messages(rng).decoy)
        encoded = dialect.as_json(request) if route == "JSON" else _checked(dialect.encode(request), request)
        if path == paths.BATCHES:
            encoded = dialect.encode(store_pb2.NumberedRequest(number=1, batch=encoded))
            request = store_pb2.NumberedRequest(number=1, batch=request.SerializeToString())
        case = f"{path} by {route} with {sorted(dialect.tricks)}: {encoded!r:.2000}"
        found = self._unusual.send(route, path, encoded, user)
        assert found.code not in ("UNAVAILABLE", "DEADLINE_EXCEEDED"), f"the member has stopped: {found.error}; {case}"
        assert "failed to answer" not in found.error, case
        if found.is_served:
            self.served[route, path] += 1
            expected = self._usual.send(route, path, request, user)
            assert comparable(path, found) == comparable(path, expected), f"another result than usual; {case}"
        return found


def _checked(data, message):
    """The encoder must not change the meaning, or a difference would prove nothing."""
    try:
        parsed = type(message).FromString(data)
    except DecodeError:  # It is nested too deeply.
        return data
    parsed.DiscardUnknownFields()
    assert parsed == message or parsed.ByteSize() > message.ByteSize(), (
        f"{data!r} is not {message.SerializeToString()!r}"
    )
    return data


@contextmanager
def twins_in(directory, environment=None):
    with servers_in(directory) as servers, ExitStack() as stack:
        started = [
            servers.start("--enable-drills", data_dir=directory / name, environment=environment) for name in ("a", "b")
        ]
        twins = [Twin(serving) for serving in started]
        for twin in twins:
            stack.callback(twin.side.close)
        yield Twins(*twins)
