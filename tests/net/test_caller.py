"""How a caller spends its time on several endpoints, and the error of a call that none has served.

A `Caller` makes the blocking gRPC calls of the command line.
"""

import threading
import time
from contextlib import ExitStack
from types import SimpleNamespace

import grpc
import pytest

from raftkv.errors import DeadlineExceeded, Unavailable
from raftkv.lab.cluster.ports import hold_ports, port_of
from raftkv.net import caller, endpoint_race
from raftkv.net.caller import Caller, NoConnection, Timeouts
from raftkv.pb import paths
from tests.cli.test_rpc import refusing, respond_normally, serving
from tests.cli.test_silent_endpoints import SILENT, balancer
from tests.support import WAIT_S, wait_for

LONG_TIMEOUTS = Timeouts(call_s=WAIT_S, dial_s=WAIT_S)


@pytest.mark.parametrize("path", [paths.RANGE, paths.PUT])
@pytest.mark.parametrize("login", [None, ("user", "password")])
def test_a_last_attempt_without_time_does_not_hide_why_the_others_failed(path, login, monkeypatch):
    stalls_s = []
    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + sum(stalls_s))
    retry = endpoint_race.EndpointRace.retry
    monkeypatch.setattr(caller, "time", clock)
    monkeypatch.setattr(endpoint_race, "time", clock)
    monkeypatch.setattr(endpoint_race.EndpointRace, "retry", lambda *given: (retry(*given), stalls_s.append(60)))
    stopping = refusing(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader", "not-applied")

    with (
        serving(stopping) as server,
        Caller([server.endpoint], Timeouts(call_s=60, dial_s=60), login=login) as one,
        pytest.raises(Unavailable, match="no leader"),
    ):
        one.call(path, key=b"k")


@pytest.mark.long
def test_dead_and_silent_endpoints_end_a_call_with_all_their_reasons():
    (holder,) = hold_ports(1)
    dead = f"127.0.0.1:{port_of(holder)}"

    with (
        holder,
        balancer(SILENT) as (silent, _),
        Caller([silent, dead], Timeouts(call_s=WAIT_S, dial_s=0.5)) as one,
        pytest.raises(NoConnection, match=f"{silent}: no answer in time, {dead}: connection refused"),
    ):
        one.call(paths.PUT)


@pytest.mark.long
def test_silent_endpoints_are_not_dialed_again_after_the_dial_timeout():
    with balancer(SILENT) as (silent, dials):
        one = Caller([silent, f"http://{silent}"], Timeouts(call_s=WAIT_S, dial_s=0.5))
        with pytest.raises(NoConnection):
            one.call(paths.PUT)
        wait_for(lambda: len(dials) >= 2)

    assert len(dials) == 2


@pytest.mark.long
def test_a_silent_first_endpoint_is_overtaken_and_then_comes_last():
    with (
        balancer(SILENT) as (silent, _),
        serving(respond_normally) as member,
        Caller([silent, member.endpoint], LONG_TIMEOUTS) as one,
    ):
        one.call(paths.PUT)

        assert (member.calls, one.in_turn()) == ([paths.PUT], [member.endpoint, silent])


@pytest.mark.long
@pytest.mark.parametrize(("path", "login"), [(paths.RANGE, None), (paths.PUT, ("user", "password"))])
def test_a_slow_read_or_login_keeps_its_time_while_the_next_endpoint_is_asked(path, login):
    has_asked_second, is_over = threading.Event(), threading.Event()

    def hang(_):
        has_asked_second.set()
        is_over.wait(WAIT_S)

    with ExitStack() as stack:
        first = stack.enter_context(serving(lambda _: has_asked_second.wait(WAIT_S)))
        second = stack.enter_context(serving(hang))
        stack.callback(is_over.set)
        holders = [stack.enter_context(holder) for holder in hold_ports(28)]
        endpoints = [first.endpoint, second.endpoint, *(f"127.0.0.1:{port_of(holder)}" for holder in holders)]

        stack.enter_context(Caller(endpoints, LONG_TIMEOUTS, login=login)).call(path)

    assert first.calls == ([paths.AUTHENTICATE, path] if login else [path])
    assert second.calls == first.calls[:1]


@pytest.mark.long
def test_a_slow_write_is_not_sent_to_the_next_endpoint():
    with (
        serving(lambda context: time.sleep(context.time_remaining() + 0.1)) as first,
        serving(respond_normally) as second,
        Caller([first.endpoint, second.endpoint], Timeouts(call_s=3, dial_s=3)) as one,
        pytest.raises(DeadlineExceeded, match="may have been applied"),
    ):
        one.call(paths.PUT)

    assert (first.calls, second.calls) == ([paths.PUT], [])


@pytest.mark.long
def test_a_refusing_endpoint_is_asked_again_while_another_one_is_silent():
    with serving(refusing(grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")) as member:
        refuse = member.behave
        member.behave = lambda context: len(member.calls) > 3 or refuse(context)
        with balancer(SILENT) as (silent, dials), Caller([silent, member.endpoint], LONG_TIMEOUTS) as one:
            one.call(paths.RANGE)
            wait_for(lambda: dials)

    assert (len(member.calls), len(dials)) == (4, 1)
