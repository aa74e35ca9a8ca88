"""The Lock and Election services: the answers of every node compared with etcd, and the keys that failed calls
leave.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import grpc
import pytest

from raftkv.pb import election_pb2, lock_pb2, rpc_pb2
from tests.server.beside_etcd import NodeAndEtcd
from tests.server.grpc_api import Api, Failed

pytestmark = pytest.mark.usefixtures("no_lease_stays")

WAIT_S = 20.0
TTL_S = 60
OPAQUE = re.compile(r"(cluster_id|member_id|revision|raft_term|rev|lease|ID): \d+")


class QueueClient:
    """A client of one server, with its own keys, and leases by name."""

    def __init__(self, api: Api, prefix: bytes) -> None:
        self.api = api
        self.prefix = prefix
        self._leases: dict[str, int] = {}

    def lease(self, name: str) -> int:
        if name not in self._leases:
            request = rpc_pb2.LeaseGrantRequest(TTL=TTL_S)
            self._leases[name] = self.api.call("etcdserverpb.Lease", "LeaseGrant", request).ID
        return self._leases[name]

    def revoke(self, name: str) -> None:
        self.api.call("etcdserverpb.Lease", "LeaseRevoke", rpc_pb2.LeaseRevokeRequest(ID=self.lease(name)))

    def lock(self, lease: int, *, timeout_s: float = WAIT_S) -> Any:
        request = lock_pb2.LockRequest(name=self.prefix + b"lock", lease=lease)
        return self.api.call("v3lockpb.Lock", "Lock", request, timeout_s=timeout_s)

    def unlock(self, key: bytes) -> Any:
        return self.api.call("v3lockpb.Lock", "Unlock", lock_pb2.UnlockRequest(key=key))

    def campaign(self, lease: int, value: bytes, *, timeout_s: float = WAIT_S) -> Any:
        request = election_pb2.CampaignRequest(name=self.prefix + b"office", lease=lease, value=value)
        return self.api.call("v3electionpb.Election", "Campaign", request, timeout_s=timeout_s)

    def proclaim(self, leader: election_pb2.LeaderKey | None, value: bytes) -> Any:
        request = election_pb2.ProclaimRequest(leader=leader, value=value)
        return self.api.call("v3electionpb.Election", "Proclaim", request)

    def resign(self, leader: election_pb2.LeaderKey | None) -> Any:
        return self.api.call("v3electionpb.Election", "Resign", election_pb2.ResignRequest(leader=leader))

    def leader(self) -> Any:
        request = election_pb2.LeaderRequest(name=self.prefix + b"office")
        return self.api.call("v3electionpb.Election", "Leader", request)

    def keys(self) -> list[bytes]:
        request = rpc_pb2.RangeRequest(key=self.prefix, range_end=self.prefix[:-1] + b"0")
        return [pair.key for pair in self.api.kv(request).kvs]

    def wait_for_keys(self, count: int) -> list[bytes]:
        deadline = time.monotonic() + WAIT_S
        while len(keys := self.keys()) != count:
            assert time.monotonic() < deadline, keys
            time.sleep(0.01)
        return keys

    def plain(self, answer: Any) -> str:
        """A response without the ids, and with revisions only by their equality, because two servers differ in both."""
        text = repr(answer) if isinstance(answer, Failed) else f"{type(answer).__name__} {answer}"
        text = re.sub(r", outcome=[^)]*", "", text)
        for name, lease in self._leases.items():
            text = text.replace(f"/{lease:x}", f"/{name}").replace(str(lease), name)
        return OPAQUE.sub(r"\1: N", text)


@pytest.fixture
def ours(node_and_etcd: NodeAndEtcd) -> QueueClient:
    return QueueClient(node_and_etcd.ours, node_and_etcd.prefix)


@pytest.fixture
def both(node_and_etcd: NodeAndEtcd, ours: QueueClient) -> Callable[[Callable[[QueueClient], list[Any]]], None]:
    """Runs a script on both servers and compares the answers."""

    def compare(script: Callable[[QueueClient], list[Any]]) -> None:
        theirs = QueueClient(node_and_etcd.theirs, node_and_etcd.prefix)
        expected = [theirs.plain(answer) for answer in script(theirs)]
        assert [ours.plain(answer) for answer in script(ours)] == expected

    return compare


@pytest.fixture(scope="module")
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(8) as executor:
        yield executor


def test_lock_requests_get_etcds_answers(both: Any, threads: ThreadPoolExecutor) -> None:
    def script(client: QueueClient) -> list[Any]:
        first = client.lock(client.lease("a"))
        again = client.lock(client.lease("a"))
        waiting = threads.submit(client.lock, client.lease("b"))
        client.wait_for_keys(2)
        unlocked = client.unlock(first.key)
        second = waiting.result(WAIT_S)
        return [
            first,
            again,
            unlocked,
            second,
            client.unlock(first.key),
            client.unlock(b""),
            client.lock(987654321),
            client.lock(-1),
            client.unlock(second.key),
            client.keys(),
        ]

    both(script)


def test_election_requests_get_etcds_answers(both: Any, threads: ThreadPoolExecutor) -> None:
    def script(client: QueueClient) -> list[Any]:
        nobody = client.leader()
        elected = client.campaign(client.lease("a"), b"one")
        office = elected.leader
        answers = [
            nobody,
            elected,
            client.leader(),
            client.campaign(client.lease("a"), b"two"),
            client.leader(),
            client.proclaim(office, b"three"),
            client.leader(),
            client.proclaim(None, b"four"),
            client.resign(None),
        ]
        for changed in ({"rev": 1}, {"lease": 99}, {"key": b"elsewhere"}, {"key": b""}):
            wrong = election_pb2.LeaderKey()
            wrong.CopyFrom(office)
            for name, value in changed.items():
                setattr(wrong, name, value)
            answers.append(client.proclaim(wrong, b"five"))
        waiting = threads.submit(client.campaign, client.lease("b"), b"six")
        client.wait_for_keys(2)
        answers += [client.resign(office), waiting.result(WAIT_S), client.leader()]
        answers += [client.resign(office), client.proclaim(office, b"seven"), client.campaign(987654321, b"eight")]
        return [*answers, client.resign(waiting.result().leader), client.keys()]

    both(script)


def test_observing_an_election_gets_etcds_answers(both: Any) -> None:
    def script(client: QueueClient) -> list[Any]:
        observe = client.api.channel.unary_stream(
            "/v3electionpb.Election/Observe",
            request_serializer=election_pb2.LeaderRequest.SerializeToString,
            response_deserializer=election_pb2.LeaderResponse.FromString,
        )
        office = client.campaign(client.lease("a"), b"one").leader
        told = observe(election_pb2.LeaderRequest(name=client.prefix + b"office"), timeout=WAIT_S)
        heard = [next(told)]
        client.proclaim(office, b"two")
        heard.append(next(told))
        client.resign(office)
        client.campaign(client.lease("b"), b"three")
        heard.append(next(told))
        told.cancel()
        return heard

    both(script)


def test_a_campaign_takes_a_value_as_large_as_a_put_does(ours: QueueClient) -> None:
    first = ours.campaign(ours.lease("a"), b"1" * 1_400_000)
    again = ours.campaign(ours.lease("a"), b"2" * 1_400_000)

    assert again.leader == first.leader
    assert ours.leader().kv.value == b"2" * 1_400_000
    assert ours.campaign(ours.lease("a"), bytes(1_600_000)).text == "etcdserver: request is too large"


def test_a_lock_with_a_long_name_can_be_taken_again(ours: QueueClient) -> None:
    request = lock_pb2.LockRequest(name=ours.prefix + b"n" * 100_000, lease=ours.lease("a"))

    first, again = (ours.api.call("v3lockpb.Lock", "Lock", request) for _ in range(2))

    assert first.key == again.key


def test_a_lock_without_a_lease_gets_one_of_a_minute(ours: QueueClient) -> None:
    held = ours.lock(0)

    lease = int(held.key.rpartition(b"/")[2], 16)
    left = ours.api.call("etcdserverpb.Lease", "LeaseTimeToLive", rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True))
    assert (left.grantedTTL, list(left.keys)) == (60, [held.key])


def test_a_lock_request_that_times_out_leaves_no_key(ours: QueueClient) -> None:
    held = ours.lock(ours.lease("a"))

    refused = ours.lock(ours.lease("b"), timeout_s=0.5)

    assert isinstance(refused, Failed)
    assert refused.code == "DEADLINE_EXCEEDED"
    assert ours.wait_for_keys(1) == [held.key]


def test_a_lock_request_whose_client_disconnects_leaves_no_key(ours: QueueClient) -> None:
    held = ours.lock(ours.lease("a"))
    with grpc.insecure_channel(ours.api.endpoint) as channel:
        waiting = _lock_without_deadline(channel, ours)
        ours.wait_for_keys(2)
        waiting.cancel()

    assert ours.wait_for_keys(1) == [held.key]


@pytest.mark.parametrize("service", ["lock", "election"])
def test_a_lock_request_fails_at_once_when_its_lease_expires(
    ours: QueueClient, threads: ThreadPoolExecutor, service: str
) -> None:
    """etcd's server continues to wait, and then returns a lock that does not exist."""

    def contend(name: str) -> Any:
        return ours.lock(ours.lease(name)) if service == "lock" else ours.campaign(ours.lease(name), b"me")

    contend("a")
    (held,) = ours.keys()
    waiting: Future[Any] = threads.submit(contend, "b")
    ours.wait_for_keys(2)
    ours.revoke("b")

    assert waiting.result(WAIT_S) == Failed("UNKNOWN", "etcdserver: requested lease not found")
    assert ours.keys() == [held]


def test_a_lock_request_without_a_deadline_waits_for_its_turn(ours: QueueClient) -> None:
    held = ours.lock(ours.lease("a"))
    with grpc.insecure_channel(ours.api.endpoint) as channel:
        waiting = _lock_without_deadline(channel, ours)
        ours.wait_for_keys(2)
        ours.unlock(held.key)

        assert waiting.result(WAIT_S).key == ours.prefix + b"lock/%x" % ours.lease("b")


def _lock_without_deadline(channel: grpc.Channel, client: QueueClient) -> Any:
    lock = channel.unary_unary(
        "/v3lockpb.Lock/Lock",
        request_serializer=lock_pb2.LockRequest.SerializeToString,
        response_deserializer=lock_pb2.LockResponse.FromString,
    )
    return lock.future(lock_pb2.LockRequest(name=client.prefix + b"lock", lease=client.lease("b")))


@pytest.mark.long
def test_a_lock_request_that_repeats_a_cancelled_one_keeps_the_lock(
    ours: QueueClient, threads: ThreadPoolExecutor
) -> None:
    """The cancelled request must not delete the key that the repeated request has found."""
    for _ in range(10):
        held = ours.lock(ours.lease("a"))
        cancelled = _lock_without_deadline(ours.api.channel, ours)
        ours.wait_for_keys(2)
        unlocking = threads.submit(ours.unlock, held.key)
        cancelled.cancel()
        repeated = ours.lock(ours.lease("b"))
        unlocking.result(WAIT_S)

        assert isinstance(ours.lock(ours.lease("c"), timeout_s=0.1), Failed)
        ours.unlock(repeated.key)


def test_a_repeated_lock_request_that_is_cancelled_leaves_no_key(ours: QueueClient) -> None:
    held = ours.lock(ours.lease("a"))
    waiting = [_lock_without_deadline(ours.api.channel, ours) for _ in range(3)]
    ours.wait_for_keys(2)
    for one in waiting:
        one.cancel()

    assert ours.wait_for_keys(1) == [held.key]


def test_a_key_that_was_detached_from_its_lease_does_not_get_its_place_back(ours: QueueClient) -> None:
    former = ours.lock(ours.lease("a"))
    ours.api.put(former.key, b"")
    held = ours.lock(ours.lease("b"))

    assert isinstance(ours.lock(ours.lease("a"), timeout_s=0.2), Failed)
    ours.unlock(held.key)
    assert ours.lock(ours.lease("a")).key == former.key


def test_other_keys_below_the_name_of_a_lock_do_not_hold_it(ours: QueueClient) -> None:
    """In etcd they do (etcd-io/etcd#6278)."""
    for key in (b"lock/soup", b"lock/42", b"office/soup"):
        ours.api.call("etcdserverpb.KV", "Put", rpc_pb2.PutRequest(key=ours.prefix + key, value=b"leek"))

    assert ours.leader() == Failed("UNKNOWN", "election: no leader")
    assert ours.lock(ours.lease("a")).key == ours.prefix + b"lock/%x" % ours.lease("a")
    assert ours.campaign(ours.lease("a"), b"us").leader.key == ours.prefix + b"office/%x" % ours.lease("a")
    assert ours.leader().kv.value == b"us"


def test_observing_an_election_ignores_other_keys(ours: QueueClient) -> None:
    observe = ours.api.channel.unary_stream(
        "/v3electionpb.Election/Observe",
        request_serializer=election_pb2.LeaderRequest.SerializeToString,
        response_deserializer=election_pb2.LeaderResponse.FromString,
    )
    put = rpc_pb2.PutRequest(key=ours.prefix + b"office/soup", value=b"leek")
    ours.api.call("etcdserverpb.KV", "Put", put)
    told = observe(election_pb2.LeaderRequest(name=ours.prefix + b"office"), timeout=WAIT_S)
    ours.api.call("etcdserverpb.KV", "Put", put)
    ours.campaign(ours.lease("a"), b"us")

    assert next(told).kv.value == b"us"
    told.cancel()
