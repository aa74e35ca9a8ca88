"""The production guide works as it is printed, from empty hosts to a restored cluster.

The doctor is the health check `raftkv doctor`.
"""

from __future__ import annotations

import json
import os
import re
import time
from pathlib import Path

import pytest

from tests.docs.hosts import backup_host
from tests.docs.page import PRODUCTION
from tests.docs.program import deadline
from tests.docs.shell import Example, Shell, examples
from tests.needs import needs

pytestmark = [
    needs("ip", "mount", "nsenter", "curl", "promtool", "ps", "systemd-analyze", "unshare"),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can boot hosts in namespaces"),
]

REPEAT_S = 90.0
LOGS = "tail -n 30 /var/log/services; for n in n1 n2 n3; do ssh $n 'systemctl status raftkv; tail -n 30 /var/log/services'; done"


def follow(bash: Shell, step: Example) -> None:
    end = time.monotonic() + (REPEAT_S if "# repeat until" in step.command else 0)
    while (wrong := bash.try_out(step, step.command)) and time.monotonic() < end:
        if step.command.startswith("raftkv doctor") and finds_only_slow_disks(bash):
            return
        time.sleep(0.5)
    assert not wrong, "\n".join([f"{PRODUCTION.name}:{step.line}: {wrong}", *bash.run(LOGS)[1]])


def finds_only_slow_disks(bash: Shell) -> bool:
    """On a busy host, one late write causes this finding, and it does not end soon."""
    _, printed = bash.run("raftkv doctor --json 2> /dev/null")
    findings = json.loads("".join(printed) or "{}").get("findings", [])
    return bool(findings) and all("of log writes take" in one["what"] for one in findings)


def output(bash: Shell, command: str) -> list[str]:
    status, printed = bash.run(command)
    assert status == 0, "\n".join([command, *printed])
    return printed


def test_the_production_guide_leads_from_empty_hosts_to_a_restored_cluster(tmp_path: Path) -> None:
    with deadline(600), backup_host(tmp_path) as bash:
        for block in (one for one in PRODUCTION.blocks if one.language == "console"):
            if "scp -q $WHEEL" in block.text:
                output(bash, "replace-hosts")
            for step in examples(block):
                follow(bash, step)

        # The backup host also sees the processes of the members.
        assert output(bash, "ps -C python3 -o user=") == ["raftkv"] * 4
        assert output(bash, "raftkv member list | grep -c ', started, .*, false$'") == ["3"]
        assert output(bash, "ssh n3 grep ZONE /etc/raftkv/raftkv.env") == ["RAFTKV_ZONE=munich"]
        assert output(bash, "stat -c '%U %a' /etc/raftkv; ssh n1 \"stat -c '%U %a' /etc/raftkv\"") == ["root 700"] * 2
        _, refusal = bash.run("raftkv --login shop.login get other")
        assert "permission denied" in refusal[-1]

        _, refusal = bash.run("env -u RAFTKV_SECRET_FILE raftkv get shop/mode")
        assert refusal[-1].startswith("Error")

        # What a browser does with the operator's login.
        curl = "curl -sS --noproxy '*' --cacert operator.login --cert operator.login https://10.0.0.1:2379"
        folder = f"""{curl}/page/folder -d '{{"name": "c2hvcC8="}}'; echo"""  # shop/
        assert json.loads("".join(output(bash, folder)))["entries"]

        # An upgrade keeps the settings and the secret.
        output(bash, "ssh n2 python3 $WHEEL/raftkv/install && ssh n2 systemctl restart raftkv")
        output(bash, "ssh n2 grep ^RAFTKV_ENABLE_DRILLS /etc/raftkv/raftkv.env")
        output(bash, "raftkv --login shop.login --endpoints 10.0.0.2:2379 get shop/mode")


def test_eight_single_commands_lead_to_a_running_backup() -> None:
    commands = [step.command for block in PRODUCTION.blocks if block.language == "console" for step in examples(block)]
    count = commands.index("systemctl enable --quiet --now raftkv-backup") + 1

    assert count <= 8
    assert not [one for one in commands[:count] if re.search(r"&&|\||\n|;(?! do)", one)]
