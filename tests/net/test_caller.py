"""The error of a call that no endpoint has served."""

import time
from types import SimpleNamespace

import pytest

from raftkv.lab.cluster.ports import hold_ports, port_of
from raftkv.net import caller
from raftkv.net.caller import Caller, NoConnection, Timeouts
from raftkv.pb import paths


@pytest.mark.parametrize("path", [paths.RANGE, paths.PUT])
@pytest.mark.parametrize("login", [None, ("user", "password")])
def test_a_last_attempt_without_time_does_not_hide_why_the_others_failed(path, login, monkeypatch):
    stalls_s = []
    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + sum(stalls_s), sleep=lambda _: stalls_s.append(60))
    monkeypatch.setattr(caller, "time", clock)
    (holder,) = hold_ports(1)
    endpoints = [f"127.0.0.1:{port_of(holder)}"]

    with holder, pytest.raises(NoConnection, match="connection refused"):
        Caller(endpoints, Timeouts(call_s=60, dial_s=60), login=login).call(path, key=b"k")
