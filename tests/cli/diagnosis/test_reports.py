"""The time limits with which the diagnostic commands ask the members."""

import signal
import threading

import pytest

from raftkv.cli.diagnosis import reports
from raftkv.cli.options import Settings
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths
from tests.server.process import READY_LOG_LINE, servers_in
from tests.support import WAIT_S


@pytest.mark.long
def test_only_a_request_that_needs_a_login_gets_the_whole_command_timeout(tmp_path, monkeypatch):
    monkeypatch.setattr(reports, "ANSWER_WAIT_S", 0.0)
    monkeypatch.setattr(reports, "DIAL_WAIT_S", WAIT_S)
    with servers_in(tmp_path) as servers:
        node = servers.start()
        node.wait_for(READY_LOG_LINE)
        with Caller([node.endpoint], Timeouts(call_s=WAIT_S, dial_s=WAIT_S)) as caller:
            caller.call(paths.USER_ADD, name="root", password="secret")
            caller.call(paths.USER_GRANT_ROLE, user="root", role="root")
            caller.call(paths.AUTH_ENABLE)
        settings = Settings(endpoints=(node.endpoint,), user="root:secret", command_timeout=WAIT_S, dial_timeout=WAIT_S)

        with reports.Reports(settings) as asking:
            assert len(asking.ask().reports) == 1
            with pytest.raises(reports.NoAnswer):
                asking.ask()


@pytest.mark.parametrize(
    ("flags", "dial_s", "call_s"),
    [
        ({}, 0.5, 2.0),
        ({"dial_timeout": 10.0}, 10.0, 11.5),
        ({"dial_timeout": 2.0, "command_timeout": 5.0}, 2.0, 5.0),
        ({"command_timeout": 0.1}, 0.5, 0.1),
    ],
)
def test_only_the_default_timeouts_are_shortened(flags, dial_s, call_s):
    used = reports.with_short_timeouts(Settings(**flags, chosen=frozenset(flags)))

    assert (used.dial_timeout, used.command_timeout) == (dial_s, call_s)


@pytest.mark.long
def test_the_usual_timeouts_apply_if_no_endpoint_answers_within_the_short_ones(tmp_path, monkeypatch):
    monkeypatch.setattr(reports, "ANSWER_WAIT_S", 0.3)
    with servers_in(tmp_path) as servers:
        node = servers.start()
        node.wait_for(READY_LOG_LINE)
        node.process.send_signal(signal.SIGSTOP)
        threading.Timer(1.0, node.process.send_signal, [signal.SIGCONT]).start()

        with reports.Reports(
            Settings(endpoints=(node.endpoint,), command_timeout=WAIT_S, dial_timeout=WAIT_S)
        ) as asking:
            assert len(asking.ask().reports) == 1
