"""Passwords in addresses: no command shows them.

The doctor is the health check `raftkv doctor`.
"""

from __future__ import annotations

import pytest

from tests.cli.conftest import Command

URL = "http://joe:secret@127.0.0.1:1"
SERVE = "serve --data-dir /dev/null/none"
"""A node that cannot start."""


@pytest.mark.long
@pytest.mark.parametrize(
    "command",
    [
        f"--endpoints {URL} --command-timeout 100ms endpoint health",
        f"--endpoints {URL} --command-timeout 100ms endpoint status",
        f"--endpoints {URL} --command-timeout 100ms get key",
        f"--endpoints {URL} --command-timeout 100ms snapshot save file",
        f"--endpoints {URL} --command-timeout 100ms doctor",
        "--endpoints joe:secret@127.0.0.1:1 get key",
        f"make-mirror --command-timeout 100ms {URL}",
        f"migrate etcd://{URL} --once --command-timeout 100ms",
        "migrate etcd://joe:secret@127.0.0.1:1",
        f"member add n2 --peer-urls {URL}",
        f"{SERVE} --listen-client-urls {URL}",
        f"{SERVE} --initial-cluster n1={URL}",
        f"{SERVE} --initial-cluster n1=http://127.0.0.1:2380 --name n1 --peer-dial n1=joe:secret@127.0.0.1:1",
        f"{SERVE} --discovery {URL}",
        f"{SERVE} --discovery-password secret",
    ],
)
def test_no_command_shows_the_password_in_an_address(raftkv: Command, command: str) -> None:
    done = raftkv(*command.split())

    assert done.code != 0
    assert done.err
    assert b"secret" not in done.out + done.err
