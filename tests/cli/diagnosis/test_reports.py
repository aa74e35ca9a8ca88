"""The time limits with which the diagnostic commands ask the members."""

import pytest

from raftkv.cli.diagnosis import reports
from raftkv.cli.options import Settings
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths
from tests.server.process import READY, servers_in
from tests.support import WAIT_S


@pytest.mark.long
def test_only_a_request_that_needs_a_login_gets_the_whole_command_timeout(tmp_path, monkeypatch):
    monkeypatch.setattr(reports, "ANSWER_WAIT_S", 0.0)
    monkeypatch.setattr(reports, "DIAL_WAIT_S", WAIT_S)
    with servers_in(tmp_path) as servers:
        node = servers.start()
        node.wait_for(READY)
        with Caller([node.endpoint], Timeouts(call_s=WAIT_S, dial_s=WAIT_S)) as caller:
            caller.call(paths.USER_ADD, name="root", password="secret")
            caller.call(paths.USER_GRANT_ROLE, user="root", role="root")
            caller.call(paths.AUTH_ENABLE)
        settings = Settings(endpoints=(node.endpoint,), user="root:secret", command_timeout=WAIT_S, dial_timeout=WAIT_S)

        with reports.Reports(settings) as asking:
            assert len(asking.ask().reports) == 1
            with pytest.raises(reports.NoAnswer):
                asking.ask()
