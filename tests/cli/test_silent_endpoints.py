"""Commands beside a member that does not answer, as in a zone that drops all packets.

A drill (`raftkv drill`) injects faults into a running cluster.
"""

import select
import socket
import socketserver
import threading
import time
from contextlib import contextmanager, suppress

import grpc
import pytest

from raftkv import connect
from raftkv.cli.clients import caller_of
from raftkv.cli.options import Settings
from raftkv.errors import DeadlineExceeded, Unavailable
from raftkv.pb import paths
from tests.cli.test_rpc import GET, PUT, connection, refusing, respond_normally, serving
from tests.server.process import servers_in

pytestmark = pytest.mark.long

SILENT = None


@contextmanager
def balancer(*backends, delay_s=0.0):
    """Deal connections to the backends in turn. Yields the address, and the backend of each connection so far.

    A connection is silent while its entry in that list is `SILENT`.
    """
    chosen, lock = [], threading.Lock()

    def relay(client, *_):
        with lock:
            number = len(chosen)
            chosen.append(backends[number % len(backends)])
        time.sleep(delay_s)
        with suppress(ConnectionError):
            if chosen[number]:
                with socket.create_connection(chosen[number].split(":")) as server:
                    while chosen[number]:
                        source, *_ = select.select([client, server], [], [])[0]
                        if not (data := source.recv(1 << 16)):
                            return
                        (server if source is client else client).sendall(data if chosen[number] else b"")
            while client.recv(1 << 16):
                pass

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), relay) as listener:
        threading.Thread(target=listener.serve_forever, args=(0.01,)).start()
        try:
            yield f"127.0.0.1:{listener.server_address[1]}", chosen
        finally:
            listener.shutdown()


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        endpoint = servers.start().ready().endpoint
        with connect(endpoint, timeout=60) as kv:
            kv.put_many({f"app/{folder}/{key}": "" for folder in range(5) for key in range(200)})
        yield endpoint


@pytest.mark.parametrize("command", ["ls app/", "history app/1/1", "revert --prefix app/1/ 1 --yes", "lease list"])
def test_a_command_dials_a_silent_endpoint_once(raftkv, node, command):
    with balancer(SILENT) as (silent, dials):
        done = raftkv("--endpoints", f"{silent},{node},http://{node}", *command.split())

    assert (done.code, len(dials)) == (0, 1), done.err


def test_the_login_and_the_discovery_of_a_drill_dial_a_failing_endpoint_once(raftkv, node):
    with serving(refusing(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")) as failing:
        done = raftkv("--endpoints", f"{failing.endpoint},{node}", "--user", "root:secret", "drill")

    assert b"this cluster has 1 voting node" in done.err
    assert failing.calls == [paths.AUTHENTICATE]


def test_backup_forget_reaches_the_members_after_a_silent_one(raftkv, node):
    with connection(node) as caller:
        caller.call(paths.BACKUP_REPORT, archive="s3://old", stored_at=7)

    with balancer(SILENT) as (silent, _):
        done = raftkv("--endpoints", f"{silent},{node}", "backup", "forget", "s3://old")

    assert (done.code, done.out) == (0, b"members that have forgotten s3://old: 1\n")
    assert f"{silent} does not answer".encode() in done.err


def test_backup_forget_fails_if_no_member_answers(raftkv, dead_endpoint):
    done = raftkv("--endpoints", dead_endpoint, "--dial-timeout", "0.2s", "backup", "forget", "s3://old")

    assert done.code != 0
    assert b"cannot connect" in done.err


def test_callers_of_one_command_stay_with_an_endpoint_until_it_fails():
    stopping = refusing(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader", "not-applied")
    with serving(stopping) as first, serving(respond_normally) as second:
        settings = Settings(endpoints=(first.endpoint, second.endpoint), dial_timeout=30)

        def calls_after_a_put():
            with caller_of(settings) as caller:
                caller.call(paths.PUT, PUT)
            return len(first.calls), len(second.calls)

        assert [calls_after_a_put(), calls_after_a_put()] == [(1, 1), (1, 2)]
        first.behave, second.behave = respond_normally, stopping
        assert [calls_after_a_put(), calls_after_a_put()] == [(2, 3), (3, 3)]


def test_only_the_next_write_goes_elsewhere_after_an_unknown_outcome():
    vague = refusing(grpc.StatusCode.UNAVAILABLE, "etcdserver: request timed out")
    with (
        serving(vague) as first,
        serving(respond_normally) as second,
        connection(first.endpoint, second.endpoint) as caller,
    ):
        with pytest.raises(Unavailable, match="may have been applied"):
            caller.call(paths.PUT, PUT)
        caller.call(paths.PUT, PUT)

    assert (len(first.calls), len(second.calls)) == (1, 1)


@pytest.mark.parametrize("silent_count", [0, 1, 2])
def test_a_write_passes_the_silent_members_of_a_balancer_and_is_sent_once(raftkv, silent_count):
    with serving(respond_normally) as member, balancer(*[SILENT] * silent_count, member.endpoint) as (address, dials):
        done = raftkv("--endpoints", address, "--dial-timeout", "4s", "put", "key", "value")

    assert (done.code, member.calls, len(dials)) == (0, [paths.PUT], silent_count + 1)


def test_a_slow_server_still_gets_the_whole_dial_timeout(raftkv):
    with serving(respond_normally) as member, balancer(member.endpoint, SILENT, SILENT, delay_s=2.2) as (address, _):
        assert raftkv("--endpoints", address, "--dial-timeout", "4s", "put", "key", "value").code == 0


def test_a_caller_leaves_a_connection_that_has_become_silent(node):
    with balancer(node) as (address, dials), connection(address) as caller:
        caller.call(paths.RANGE, GET)
        dials[:] = [SILENT] * len(dials)
        with pytest.raises(DeadlineExceeded):
            caller.call_at(address, paths.RANGE, GET, 0.1)

        assert caller.call(paths.RANGE, GET).header.revision
