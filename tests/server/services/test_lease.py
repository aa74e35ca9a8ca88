"""The Lease service on real nodes, compared with etcd, and the expiry of leases that are not renewed.

An *advance* is a log entry that moves the replicated clock of leases forward. The fixture `node` runs a test on each
node of a cluster of three.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.errors import ResourceExhausted
from raftkv.lab.cluster import LocalCluster
from raftkv.node import Node
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.server.calls.write_checks import WriteChecks
from raftkv.server.services.lease import REQUESTS_WAITING_MAX, STREAMS_PER_CONNECTION_MAX, LeaseService
from raftkv.server.services.renewals import Renewals
from raftkv.state.auth import ANONYMOUS
from tests.node.support import member, run_pending_callbacks
from tests.server.beside_etcd import NodeAndEtcd, delete_op, put_op
from tests.server.calls_counted import calls_in_flight
from tests.server.gates import anonymous_context
from tests.server.grpc_api import Api, Failed
from tests.server.http2_client import speaking_http2
from tests.server.leasing import KeepAlive, granted, keeping_alive, lease, new_id
from tests.server.process import Servers, servers_in
from tests.server.watching import watching
from tests.support import eventually, wait_for

pytestmark = pytest.mark.usefixtures("no_lease_stays")

Grant, Revoke = rpc_pb2.LeaseGrantRequest, rpc_pb2.LeaseRevokeRequest
TimeToLive, Leases = rpc_pb2.LeaseTimeToLiveRequest, rpc_pb2.LeaseLeasesRequest
NOT_FOUND = Failed("NOT_FOUND", "etcdserver: requested lease not found")
HOUR_S = 3600
HAS_LEADER = (("hasleader", "true"),)


# Compared with etcd


@pytest.fixture(scope="module")
def patient(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    """A node with etcd's election timeout, on which the minimum TTL depends."""
    with servers_in(tmp_path_factory.mktemp("patient")) as servers:
        flags = ("--election-timeout", "1000", "--heartbeat-interval", "100")
        api = Api(servers.start(*flags).ready().endpoint)
        yield api
        api.close()


@pytest.mark.parametrize("ttl_s", [-(2**63), -1, 0, 1, 2, 3, HOUR_S, 9_000_000_000, 9_000_000_001, 2**63 - 1])
def test_lease_ttls_are_accepted_or_refused_as_by_etcd(patient: Api, etcd: Api, ttl_s: int) -> None:
    lease_id = new_id()

    answers = [lease(api, Grant(TTL=ttl_s, ID=lease_id)) for api in (patient, etcd)]

    ours, theirs = answers
    if isinstance(theirs, Failed):
        assert ours == theirs
        return
    assert (ours.ID, ours.TTL, ours.error) == (theirs.ID, theirs.TTL, theirs.error)
    assert ours.header.revision > 0
    assert ours.header.raft_term > 0
    for api in (patient, etcd):
        lease(api, Revoke(ID=lease_id))


@pytest.mark.parametrize("lease_id", [1, -1, -(2**63), 2**63 - 1])
def test_lease_ids_are_accepted_once_as_by_etcd(patient: Api, etcd: Api, lease_id: int) -> None:
    for api in (patient, etcd):
        found = [lease(api, Grant(TTL=HOUR_S, ID=lease_id)) for _ in range(2)]
        assert found[0].ID == lease_id
        assert found[1] == Failed("FAILED_PRECONDITION", "etcdserver: lease already exists")
        assert not isinstance(lease(api, Revoke(ID=lease_id)), Failed)
        assert lease(api, Revoke(ID=lease_id)) == NOT_FOUND


def test_lease_id_0_requests_a_random_id(node: Api) -> None:
    first, second = granted(node, HOUR_S), granted(node, HOUR_S)

    assert 0 < min(first, second)
    assert first != second


@pytest.mark.parametrize("lease_id", [0, -1, 77, 2**63 - 1])
def test_requests_for_unknown_leases_get_etcds_answers(node: Api, etcd: Api, lease_id: int) -> None:
    both = NodeAndEtcd(node, etcd)
    for request in (Revoke(ID=lease_id), TimeToLive(ID=lease_id), TimeToLive(ID=lease_id, keys=True)):
        ours, theirs = (both.plain(api, lease(api, request)) for api in (node, etcd))
        assert ours == theirs
    renewals = []
    for api in (node, etcd):
        with keeping_alive(api) as stream:
            stream.renew(lease_id)
            renewals.append(both.plain(api, stream.next()))
    assert renewals[0] == renewals[1]


def test_attaching_and_expiring_keys_of_a_lease_gets_etcds_answers(node: Api, etcd: Api) -> None:
    """Keys are attached and detached in every possible way. The remaining ones are deleted together, in one watch
    response.
    """
    both = NodeAndEtcd(node, etcd)
    lease_id, other_id = new_id(), new_id()
    lives = {api: [both.plain(api, answer) for answer in a_life(both, api, lease_id, other_id)] for api in (node, etcd)}

    assert lives[node] == lives[etcd]


def a_life(both: NodeAndEtcd, api: Api, lease_id: int, other_id: int) -> Iterator[Any]:
    def asked(which: int, *, with_keys: bool) -> Any:
        answer = lease(api, TimeToLive(ID=which, keys=with_keys))
        if answer.TTL > 0:
            assert HOUR_S - 60 <= answer.TTL <= HOUR_S
            answer.TTL = HOUR_S
        assert api is both.theirs or list(answer.keys) == sorted(answer.keys)
        answer.keys.sort()  # etcd returns them in random order.
        return answer

    names = (b"a", b"b", b"c", b"d", b"e", b"f")
    yield lease(api, Grant(TTL=HOUR_S, ID=lease_id))
    yield lease(api, Grant(TTL=HOUR_S, ID=other_id))
    yield asked(lease_id, with_keys=True)
    for name in reversed(names):
        yield api.kv(both.put(name, b"1", lease=lease_id))
    yield asked(lease_id, with_keys=True)
    yield asked(lease_id, with_keys=False)
    yield api.kv(both.put(b"a", b"2"))
    yield api.kv(both.put(b"b", b"2", lease=other_id, prev_kv=True))
    yield api.kv(both.put(b"c", b"2", ignore_lease=True))
    yield api.kv(both.put(b"c", b"", ignore_value=True, lease=lease_id))
    yield api.kv(both.delete(b"d", prev_kv=True))
    yield api.kv(rpc_pb2.TxnRequest(success=[put_op(both.put(b"g", lease=lease_id)), delete_op(both.delete(b"e"))]))
    yield api.kv(rpc_pb2.TxnRequest(success=[put_op(both.put(b"h")), put_op(both.put(b"i", lease=7))]))
    yield api.kv(both.put(b"h", lease=7))
    compare = rpc_pb2.Compare(key=both.key(b"f"), target=rpc_pb2.Compare.LEASE, lease=lease_id)
    yield api.kv(rpc_pb2.TxnRequest(compare=[compare], success=[put_op(both.put(b"f", b"2", ignore_lease=True))]))
    yield asked(lease_id, with_keys=True)
    yield asked(other_id, with_keys=True)
    yield api.kv(both.all())
    with watching(api) as stream:
        yield stream.created(both.prefix, both.end, prev_kv=True)
        yield lease(api, Revoke(ID=lease_id))
        yield stream.next()
    yield api.kv(both.all())
    yield asked(lease_id, with_keys=True)
    yield api.kv(both.put(b"z", lease=lease_id))
    yield lease(api, Revoke(ID=other_id))
    yield api.kv(both.all())


def test_every_node_lists_all_leases(nodes: dict[str, Api]) -> None:
    ids = {granted(api, HOUR_S) for api in nodes.values()}
    gone = granted(nodes["n1"], HOUR_S)
    lease(nodes["n2"], Revoke(ID=gone))

    for api in nodes.values():
        answer = lease(api, Leases())
        listed = {status.ID for status in answer.leases}
        assert ids <= listed
        assert gone not in listed
        assert answer.header.revision > 0


# Renewals


def test_lease_renewals_are_answered_in_order(node: Api) -> None:
    ids = [granted(node, HOUR_S + number) for number in range(5)]
    asked = [*ids, 77, ids[0], 0, *reversed(ids)] * 40  # More than may wait for an answer at a time.

    with keeping_alive(node) as stream:
        stream.renew(*asked)
        answers = [stream.next() for _ in asked]
        stream.stop_sending()
        assert stream.next() is None

    ttls = {lease_id: HOUR_S + number for number, lease_id in enumerate(ids)}
    assert [(answer.ID, answer.TTL) for answer in answers] == [(one, ttls.get(one, 0)) for one in asked]
    assert all(answer.header.revision > 0 for answer in answers)


def test_lease_renewals_and_the_end_of_their_stream_equal_etcds(node: Api, etcd: Api) -> None:
    both, lease_id, seen = NodeAndEtcd(node, etcd), new_id(), {}
    for api in (node, etcd):
        granted(api, HOUR_S, lease_id)
        with keeping_alive(api, HAS_LEADER) as stream:
            stream.renew(lease_id, lease_id, 77)
            seen[api] = [both.plain(api, stream.next()) for _ in range(3)]
            lease(api, Revoke(ID=lease_id))
            stream.renew(lease_id)
            seen[api].append(both.plain(api, stream.next()))
            stream.stop_sending()
            seen[api].append(stream.next())

    assert seen[node] == seen[etcd]
    assert seen[node][-1] is None


def test_a_malformed_renewal_ends_its_stream(node: Api) -> None:
    with keeping_alive(node) as stream:
        stream.send(b"\xff\xff")
        failed = stream.next()

    assert isinstance(failed, Failed)
    assert (failed.code, failed.text.startswith("grpc: error unmarshalling request")) == ("INTERNAL", True)
    assert not isinstance(node.get(b"-"), Failed)


@pytest.mark.long
def test_a_renewal_that_requires_a_leader_fails_without_one(servers: Servers) -> None:
    api = Api(servers.alone_of_three("--election-timeout", "250").ready().endpoint)

    with keeping_alive(api, HAS_LEADER) as stream:
        stream.renew(7)
        assert stream.next() == Failed("UNAVAILABLE", "etcdserver: no leader")
    api.close()


def test_a_renewal_that_waits_for_a_leader_fails_when_the_node_stops(servers: Servers) -> None:
    serving = servers.alone_of_three("--election-timeout", "10000").ready()  # It has not given up on the others yet.
    api = Api(serving.endpoint)

    with keeping_alive(api) as patient:
        patient.renew(7)
        wait_for(lambda: calls_in_flight(serving.endpoint, "LeaseKeepAlive") == 1)
        serving.stop()
        assert patient.next() == Failed("UNAVAILABLE", "etcdserver: server stopped")
    api.close()


async def test_responses_to_a_client_that_never_reads_its_renewals_are_limited(tmp_path: Path) -> None:
    """The connection buffers responses, and then a limited number of requests; after that the server reads no more."""
    async with member(tmp_path) as only:
        await only.leads()
        service = lease_service(only.node)
        client = Caller()
        serving = asyncio.create_task(service.keep_alive(client.flood(), client, anonymous_context(1.0)))

        await eventually(lambda: client.is_written_to)
        await only.put(b"k")
        await run_pending_callbacks()

        assert client.asked <= 2 * REQUESTS_WAITING_MAX + 1
        serving.cancel()
        await asyncio.wait([serving])


async def test_simultaneous_renewals_of_a_lease_share_log_entries(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        await only.leads()
        renewals = Renewals(only.node, timeout_s=10.0, on_late=lambda: None)
        before = only.node.raft.commit_index

        answers = [await answer for answer in [renewals.renew(7, ANONYMOUS) for _ in range(300)]]

        assert {rpc_pb2.LeaseKeepAliveResponse.FromString(answer).ID for answer in answers} == {7}
        assert only.node.raft.commit_index - before <= 2


def test_a_call_with_a_single_renewal_is_answered(servers: Servers) -> None:
    serving = servers.start().ready()
    api = Api(serving.endpoint)
    lease_id = granted(api, HOUR_S)
    renewal = rpc_pb2.LeaseKeepAliveRequest(ID=lease_id).SerializeToString()
    with speaking_http2(serving.endpoint) as client:
        client.ask_often("/etcdserverpb.Lease/LeaseKeepAlive", renewal, 50)
        client.read_until(lambda: len(client.statuses) == 50)

    assert set(client.statuses.values()) == {"0"}
    responses = [rpc_pb2.LeaseKeepAliveResponse.FromString(body[5:]) for body in client.bodies.values()]
    assert {(response.ID, response.TTL, response.header.revision) for response in responses} == {(lease_id, HOUR_S, 1)}
    api.close()


def lease_service(node: Node) -> LeaseService:
    limits = WriteChecks(request_bytes_max=1 << 20, txn_ops_max=128)
    return LeaseService(node, limits, min_ttl_s=1, timeout_s=10.0)


class Caller:
    """A call whose client reads no response."""

    deadline = identity = None
    metadata = ()

    def __init__(self, connection: str = "127.0.0.1:1") -> None:
        self.asked = 0
        self.is_written_to = False
        self.connection_name = connection

    async def flood(self) -> AsyncIterator[bytes]:
        """Sends as much as possible."""
        while True:
            self.asked += 1
            yield rpc_pb2.LeaseKeepAliveRequest(ID=7).SerializeToString()

    async def silence(self) -> AsyncIterator[bytes]:
        """Sends nothing, and does not end."""
        await asyncio.get_running_loop().create_future()
        yield b""

    async def write(self, _response: bytes) -> None:
        self.is_written_to = True
        await asyncio.get_running_loop().create_future()


def test_renewal_streams_of_vanished_clients_end(servers: Servers) -> None:
    """They vanish during their renewals, and there are more of them than the limit of streams."""
    serving = servers.start().ready()
    for _ in range(4):
        api = Api(serving.endpoint)
        lease_id = granted(api, HOUR_S)
        streams = [KeepAlive(api) for _ in range(5)]
        for stream in streams:
            stream.renew(*[lease_id] * 300)
        assert streams[-1].next().TTL == HOUR_S
        api.close()
    api = Api(serving.endpoint)

    assert len(lease(api, Leases()).leases) == 4
    assert serving.stop() == 0
    assert not serving.strange_lines, serving.lines
    api.close()


async def test_too_many_renewal_streams_of_one_connection_are_refused(tmp_path: Path) -> None:
    async with member(tmp_path) as only:
        service = lease_service(only.node)
        streams = [Caller() for _ in range(STREAMS_PER_CONNECTION_MAX)]
        calls = [
            asyncio.create_task(service.keep_alive(stream.silence(), stream, anonymous_context(1.0)))
            for stream in streams
        ]
        await run_pending_callbacks()

        refused, other = Caller(), Caller(connection="127.0.0.1:2")
        with pytest.raises(ResourceExhausted, match=r"too many lease keep-alive streams.*has 1000"):
            await service.keep_alive(refused.silence(), refused, anonymous_context(1.0))
        calls.append(asyncio.create_task(service.keep_alive(other.silence(), other, anonymous_context(1.0))))
        await run_pending_callbacks()
        assert not any(call.done() for call in calls)

        calls[0].cancel()
        await asyncio.wait(calls[:1])
        calls.append(asyncio.create_task(service.keep_alive(refused.silence(), refused, anonymous_context(1.0))))
        await run_pending_callbacks()
        assert not calls[-1].done(), "there is room again"
        service.stop()
        ends = await asyncio.gather(*calls[1:], return_exceptions=True)
        assert {str(end) for end in ends} == {"etcdserver: server stopped"}


def test_a_batch_may_attach_keys_to_leases_but_not_change_leases(node: Api) -> None:
    lease_id = granted(node, HOUR_S)
    command = store_pb2.Command
    request = store_pb2.BatchRequest(
        commands=[
            command(put=rpc_pb2.PutRequest(key=b"batched/lease", lease=lease_id)),
            command(put=rpc_pb2.PutRequest(key=b"batched/lease", lease=77)),
            command(lease_grant=Grant(ID=new_id(), TTL=1)),
            command(clock_advance=store_pb2.ClockAdvance(term=1, now_ms=2**60)),
        ]
    )

    answers = node.batch(request).answers

    assert [answer.WhichOneof("result") for answer in answers] == ["put", "failure", "failure", "failure"]
    assert answers[1].failure.message == NOT_FOUND.text
    assert list(lease(node, TimeToLive(ID=lease_id, keys=True)).keys) == [b"batched/lease"]


# The end

TTL_S = 3
LATE_S = 20.0
"""Two seconds are promised, but the host may be busy with other tests."""


@pytest.mark.long
def test_a_lease_expires_without_its_owner_but_survives_a_failover(tmp_path: Path) -> None:
    """The leader is killed while two leases exist. The one that is not renewed expires in time; the other one stays."""
    with LocalCluster.create(tmp_path / "cluster", proxy=False, with_reaper=True) as cluster:
        cluster.start()
        leader = cluster.wait_for_leader()
        survivor = next(name for name in cluster.names if name != leader)
        api = Api(cluster.endpoint(survivor))
        with watching(api) as watch:
            watch.created(b"", b"\0", filters=[rpc_pb2.WatchCreateRequest.NOPUT])
            alive = granted(api, 10 * TTL_S)
            put_on(api, alive, b"alive")
            silent = granted(api, TTL_S)
            put_on(api, silent, b"silent/1", b"silent/2")
            began = time.monotonic()
            assert renewed(api, silent) == TTL_S
            cluster.kill(leader)
            # While a node gets no messages, it considers itself cut off, and refuses requests.
            wait_for(lambda: renewed(api, alive) == 10 * TTL_S and ids_of(api) == {alive})
            lasted_s = time.monotonic() - began

            assert TTL_S <= lasted_s <= TTL_S + LATE_S, f"{lasted_s:.2f} s"
            gone = watch.events(2)
            assert [(key, is_put) for _, key, is_put in gone] == [(b"silent/1", False), (b"silent/2", False)]
            assert gone[0][0] == gone[1][0], "one revision"
            wait_for(lambda: renewed(api, silent) == 0)
            assert api.get(b"alive").kvs[0].lease == alive
        api.close()


def put_on(api: Api, lease_id: int, *keys: bytes) -> None:
    """Put keys on a lease, all at once because it may be short."""
    puts = [put_op(rpc_pb2.PutRequest(key=key, lease=lease_id)) for key in keys]
    answer = api.kv(rpc_pb2.TxnRequest(success=puts))
    assert not isinstance(answer, Failed), answer


def renewed(api: Api, lease_id: int) -> int | None:
    """Renew a lease and return its TTL; None while the node has no leader."""
    with keeping_alive(api) as stream:
        stream.renew(lease_id)
        answer = stream.next()
    if isinstance(answer, Failed):
        assert answer.code in ("UNAVAILABLE", "DEADLINE_EXCEEDED"), answer
        return None
    return int(answer.TTL)


def ids_of(api: Api) -> set[int] | None:
    """All leases; None while the node has no leader."""
    answer = lease(api, Leases())
    if isinstance(answer, Failed):
        assert answer.code in ("UNAVAILABLE", "DEADLINE_EXCEEDED"), answer
        return None
    return {status.ID for status in answer.leases}


@pytest.mark.long
def test_leases_and_their_ttl_survive_the_death_of_all_nodes(tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "cluster", proxy=False, with_reaper=True) as cluster:
        cluster.start()
        cluster.wait_for_leader()
        api = Api(cluster.endpoint("n1"))
        long = granted(api, HOUR_S)
        put_on(api, long, b"long")
        put_on(api, granted(api, TTL_S), b"short")
        cluster.kill(*cluster.names)
        cluster.start()
        cluster.wait_for_leader()

        wait_for(lambda: isinstance(found := api.get(b"short"), rpc_pb2.RangeResponse) and not found.kvs)

        assert ids_of(api) == {long}
        answer = lease(api, TimeToLive(ID=long, keys=True))
        assert list(answer.keys) == [b"long"]
        assert HOUR_S - 60 < answer.TTL <= HOUR_S
        api.close()
