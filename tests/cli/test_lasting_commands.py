"""`watch`, `lease keep-alive` and `history` when their member fails, and the flags for their connections.

Some endpoints are TCP relays, and `reroute` changes the servers behind them.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from raftkv import connect
from raftkv.cli.clients import caller_of, client_of
from raftkv.cli.etcdctl.lease import renewed
from raftkv.cli.etcdctl.watch import open_watch
from raftkv.cli.options import Settings
from raftkv.cli.past_changes import changes_of_range
from raftkv.errors import Unreachable
from raftkv.net import blocking_channel
from raftkv.pb.rpc_pb2 import WatchCreateRequest
from tests.client.bad_network import relays_to
from tests.client.test_own_cluster import reroute, unused_address
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        yield servers.start().ready().endpoint


@pytest.fixture
def kv(node):
    with connect(node, timeout=WAIT_S) as client:
        yield client


def patient(*endpoints, **flags):
    return Settings(endpoints=endpoints, **{"command_timeout": WAIT_S, "dial_timeout": WAIT_S} | flags)


def test_a_watch_leaves_a_hanging_member_and_shows_each_event_once(node, kv):
    start = kv.put("hang", "1").revision
    with relays_to([node]) as first:
        settings = patient(*first.endpoints, node)
        with client_of(settings) as client:
            request = WatchCreateRequest(key=b"hang", start_revision=start)
            with closing(open_watch(client, settings, request).responses()) as responses:
                shown = [next(responses)]
                first.is_cut = True
                kv.put("hang", "2")
                shown.append(next(responses))

    assert [[event.kv.value for event in one.events] for one in shown] == [[b"1"], [b"2"]]
    assert all(one.header.cluster_id and one.header.member_id and one.header.raft_term for one in shown)


@pytest.mark.parametrize("flag", ["keepalive_time", "keepalive_timeout"])
def test_a_watch_stays_with_a_hanging_member_for_as_long_as_a_flag_says(node, kv, flag):
    request = WatchCreateRequest(key=b"stay", start_revision=kv.put("stay", "").revision)
    with relays_to([node]) as first:
        settings = patient(*first.endpoints, node, chosen=frozenset([flag]), **{flag: 2.0})
        with client_of(settings) as client, closing(open_watch(client, settings, request).responses()) as responses:
            began = time.monotonic()
            next(responses)
            first.is_cut = True
            kv.put("stay", "")
            next(responses)

    assert time.monotonic() - began > 2.0


def test_watches_that_share_a_client_all_have_the_id_0(node, kv):
    request = WatchCreateRequest(key=b"shared", start_revision=kv.put("shared", "").revision)
    with client_of(patient(node)) as client:
        watches = [open_watch(client, patient(node), request).responses() for _ in range(3)]

        assert [next(responses).watch_id for responses in watches] == [0, 0, 0]
        for responses in watches:
            responses.close()


def test_a_renewal_outlasts_the_command_timeout_only_while_the_lease_is_known_to_last(node, kv):
    lease = kv.lease(600, renew=False).id
    with relays_to([node]) as network, client_of(patient(*network.endpoints, command_timeout=0.01)) as client:
        network.new_connections = "refused"
        with pytest.raises(Unreachable):
            renewed(client, lease, 0.0)

        with ThreadPoolExecutor(1) as pool:
            renewal = pool.submit(renewed, client, lease, time.monotonic() + WAIT_S)
            wait_for(lambda: len(network.accepted_at) > 5)
            network.new_connections = "served"

            assert renewal.result().TTL == 600


@pytest.mark.parametrize("fault", ["breaks", "hangs"])
def test_history_continues_at_another_member(node, kv, fault, monkeypatch):
    monkeypatch.setattr(blocking_channel, "PING_AFTER_S", 0.5)
    revisions = [kv.put(fault, bytes(1_000_000)).revision for _ in range(24)]
    with (
        relays_to([node]) as first,
        caller_of(patient(*first.endpoints, node, keepalive_time=0.5, keepalive_timeout=2.0)) as caller,
    ):
        changes = changes_of_range(caller, fault.encode(), b"")
        found = [next(changes)]
        if fault == "breaks":
            reroute(first, unused_address())
        first.is_cut = True
        found += changes

        assert ([one.mod_revision for one in found], caller.in_turn()[0]) == (revisions, node)


@pytest.mark.parametrize("words", ["watch a", "lease keep-alive 1"])
def test_the_dial_timeout_ends_the_wait_for_a_server_and_debug_shows_the_attempts(raftkv, dead_endpoint, words):
    flags = (f"--endpoints={dead_endpoint}", "--dial-timeout=100ms", "--command-timeout=1h")
    reason = f"cannot connect to {dead_endpoint}: connection refused\n".encode()

    debugged, plain = raftkv(*flags, "--debug", *words.split()), raftkv(*flags, *words.split())

    assert (plain.code, plain.err) == (1, b"Error: " + reason)
    assert debugged.err.startswith(b"debug: " + reason)


def test_a_long_dial_timeout_outlasts_the_command_timeout(node):
    with relays_to([node]) as network, ThreadPoolExecutor(1) as pool:
        network.new_connections = "refused"
        settings = patient(*network.endpoints, command_timeout=0.01)
        with client_of(settings) as client:
            opening = pool.submit(open_watch, client, settings, WatchCreateRequest(key=b"late"))
            wait_for(lambda: len(network.accepted_at) > 3)
            assert not opening.done()
            network.new_connections = "served"

            opening.result(WAIT_S).close()
