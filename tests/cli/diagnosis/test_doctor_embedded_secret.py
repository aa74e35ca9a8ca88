"""Embedded members with a secret list http:// peer URLs, at which they use TLS.

An embedded member is one that an application starts with `raftkv.member`. The doctor is the health check `raftkv
doctor`. docs/glossary.md explains *secret*.
"""

import json

import pytest

from raftkv.net.secret import Secret
from tests.embedded.conftest import applications
from tests.secret.test_embedded import start_hosts
from tests.support import free_port, wait_for

__all__ = ["applications"]
pytestmark = pytest.mark.long


def test_the_doctor_reaches_an_embedded_member_with_a_secret_after_its_move(applications, raftkv, tmp_path):
    secret = tmp_path / "secret"
    secret.write_text(Secret.create().text)
    secret.chmod(0o600)
    addresses = [f"127.0.0.{number}:{free_port()}" for number in (2, 3, 4)]
    running = start_hosts(applications, tmp_path, addresses, (0, 1, 2), secret=str(secret))
    assert [one.line() for one in running] == ["ready"] * 3
    wait_for(lambda: running[0].ask("sum(not one.is_learner for one in kv.members())") == "3", "three voters")
    assert running[2].end() == 0
    addresses[2] = f"127.0.0.4:{free_port()}"

    (moved,) = start_hosts(applications, tmp_path, addresses, [2], secret=str(secret))

    assert moved.line() == "ready"
    wait_for(lambda: addresses[2] in running[0].ask("[one.peer_urls for one in kv.members()]"), "its new address")
    doctor = raftkv(f"--secret-file={secret}", f"--endpoints=unix://{tmp_path}/0/kv.sock", "doctor", "--json")
    assert [one["trouble"] for one in json.loads(doctor.out)["members"]] == [None] * 3
