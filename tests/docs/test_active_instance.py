"""The loop, the watchdog and the systemd unit of "Running one active instance" work as they are printed."""

import os
import subprocess
import sys

import pytest

from raftkv.testing import cluster
from tests.docs.hosts import backup_host
from tests.docs.page import ROOT, Page
from tests.docs.program import deadline
from tests.docs.test_production import output
from tests.needs import needs
from tests.support import PROGRAM_S, wait_for

PAGE = Page(ROOT / "docs/active-instance.md")
LOSING_AND_HANGING = """
import sys, time
kv, tokens = raftkv.connect(sys.argv[1], timeout=60), set()

def work(token):
    if not tokens:
        kv.delete(prefix="scheduler/")
    tokens.add(token)
    if len(tokens) == 2:
        watchdog(0.1)(time.sleep)(600)
    time.sleep(0.01)

serve(kv, work)
"""
SERVER = """#!/bin/sh
trap 'echo reloads >> /tmp/events' HUP
trap 'sleep 0.5 && echo stops >> /tmp/events; exit 0' TERM
echo starts >> /tmp/events
while :; do sleep 0.05; done
"""


def text_of(language):
    return "".join(block.text for block in PAGE.blocks if block.language == language)


@pytest.mark.long
def test_the_loop_leads_again_after_a_loss_and_the_watchdog_ends_a_hanging_leader():
    with cluster(1) as one:
        command = [sys.executable, "-c", text_of("python") + LOSING_AND_HANGING, one.endpoints[0]]

        ended = subprocess.run(command, capture_output=True, text=True, timeout=PROGRAM_S, check=False)

    assert (ended.returncode, "Timeout (" in ended.stderr) == (1, True), ended.stderr


@needs("ip", "mount", "nsenter", "ps", "systemd-analyze", "unshare")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can boot hosts in namespaces")
def test_the_unit_reloads_and_switches_over_under_systemd(tmp_path):
    def events_after(command, count):
        output(bash, command)
        wait_for(lambda: len(output(bash, "cat /tmp/events")) >= count, command)
        return output(bash, "cat /tmp/events")

    with deadline(300), backup_host(tmp_path) as bash:
        output(bash, "python3 -m venv /opt/raftkv && mkdir -p /opt/web/bin && touch /tmp/events")
        output(bash, "ip link set lo up && echo 127.0.0.1 kv1 kv2 kv3 >> /etc/hosts")
        output(bash, f"cat > /opt/web/bin/gunicorn <<'END'\n{SERVER}END")
        output(bash, f"tee /etc/systemd/system/{{web,standby}}.service <<'END'\n{text_of('ini')}END")
        output(bash, "chmod +x /opt/web/bin/gunicorn && systemctl daemon-reload")
        output(bash, "(/opt/raftkv/bin/raftkv serve &> /tmp/store.log &)")
        events_after("systemctl start web", 1)
        events_after("systemctl start standby && systemctl reload web", 2)

        assert events_after("systemctl stop web", 4) == ["starts", "reloads", "stops", "starts"]
        assert output(bash, "systemctl show web --property Result") == ["Result=success"]
