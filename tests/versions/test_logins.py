"""The secret and the login files of the last release keep working, also through a rotation that begins with it."""

from __future__ import annotations

import subprocess
from contextlib import closing

import pytest

import raftkv
from raftkv.system.process import environment_without_settings
from tests.secret.members import Site, command
from tests.support import PROGRAM_S
from tests.versions.releases import Version

pytestmark = pytest.mark.long


def test_the_secret_and_the_logins_of_the_last_release_work_and_the_doctor_tells_their_lines_apart(
    last_release: Version, tmp_path
):
    def old(*words):
        words = [*last_release.raftkv, *map(str, words)]
        return subprocess.check_output(words, env=environment_without_settings(), timeout=PROGRAM_S)

    with closing(Site(tmp_path)) as site:
        (member,), as_root = site.add(), (site.with_secret, f"--endpoints={site.endpoints}")
        site.secret_file.unlink()
        old("secret", "create", site.secret_file)
        member.start(site.with_secret, program=last_release.raftkv).wait()
        older = old(*as_root, "login", "create", "older", "--prefix=shop/")
        old("secret", "add", site.secret_file)
        newer = old(*as_root, "login", "create", "newer", "--prefix=shop/")
        member.stop()

        member.start(site.with_secret).wait()

        for login in (older, newer):
            with raftkv.connect(login=login) as kv:
                assert kv.put("shop/a", "1").revision
        findings = command(
            *as_root, f"--dial-timeout={PROGRAM_S:g}s", f"--command-timeout={PROGRAM_S:g}s", "doctor"
        ).stdout
        assert ("revoke older." in findings, "newer." in findings) == (True, False)
