"""An operator's mistakes with the secret, and the words with which real members and `raftkv doctor` name them.

A `site` is a directory with a secret, in which a test starts members.
"""

from __future__ import annotations

import json

import pytest

import raftkv
from raftkv.net.secret import Secret
from tests.secret.members import command, succeeds
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long
SAFE = "raftkv secret retire is safe"


def doctor(site, check=None):
    """Return the findings as one text."""
    patience = f"--dial-timeout={WAIT_S:g}s", f"--command-timeout={WAIT_S:g}s"  # The host might be busy.
    done = command(site.with_secret, f"--endpoints={site.endpoints}", *patience, "doctor", "--json")
    findings = json.loads(done.stdout)["findings"]
    return "\n".join(f"{one['what']}: {one['mend']}" for one in findings if check in (None, one["check"]))


def restart(site, member, secret):
    member.stop()
    return member.start(site.initial_cluster, RAFTKV_SECRET=secret.text)


def test_the_doctor_names_a_missed_member_and_a_line_that_was_added_on_its_host(site):
    *others, last = site.add(3)
    site.start_all(site.with_secret)
    old = site.secret
    succeeds("secret", "add", site.secret_file)
    for member in others:
        restart(site, member, site.secret).wait()
    assert doctor(site, "secret").startswith("n3 has not got the new line")

    restart(site, last, old.with_successor()).wait()
    assert "as if raftkv secret add ran on each host: n1 and n2 have" in doctor(site, "secret")

    last.stop()
    assert "cannot be checked: n3 has sent no report" in doctor(site, "secret")

    restart(site, last, site.secret).wait()
    wait_for(lambda: doctor(site, "secret").startswith(SAFE))


def test_the_doctor_names_a_forgotten_application_until_its_login_is_revoked(site):
    (member,) = site.add()
    site.start_all(site.with_secret)
    forgotten, weekly = site.login("shop", "--prefix=shop/"), site.login("weekly", "--prefix=shop/")
    with raftkv.connect(login=forgotten) as kv, site.root() as old_root:
        kv.put("shop/a", "1")
        assert doctor(site, "secret") == ""

        succeeds("secret", "add", site.secret_file)
        restart(site, member, site.secret).wait()
        assert kv.get("shop/a") == old_root.get("shop/a")
        itself, in_use, unused = doctor(site, "secret").splitlines()

    assert itself.startswith("a program with the older secret itself is connected to n1")
    assert in_use.startswith(f"logins of the older secret are in use: {forgotten.stem}:")
    assert f"might be of the older secret: {weekly.stem}:" in unused
    wait_for(lambda: doctor(site, "secret").startswith("logins of the older secret were used"))

    succeeds(f"--login={site.login('new', '--prefix=shop/')}", "member", "list")
    site.as_root("login", "revoke", "shop")
    site.as_root("login", "revoke", "weekly")
    assert doctor(site, "secret").startswith(SAFE)


def test_a_first_start_with_a_secret_for_each_host_advises_to_copy_the_file(site):
    first, second = site.add(2)
    restart(site, second, Secret.create())

    first.start(site.initial_cluster, site.with_secret).wait("it has another secret")

    (line,) = (line for line in first.log.splitlines() if "it has another secret" in line)
    assert ("copy that file to all hosts" in line, "restore a backup" in line) == (True, False)


def test_another_secret_is_named_while_its_member_runs_and_not_after_it_has_stopped(site):
    members = {one.name: one for one in site.add(3)}
    site.start_all(site.with_secret)
    with site.root() as kv:  # The member with the lowest ID opens the streams, so the others only ask for its table.
        odd = members[min(kv.members(), key=lambda one: one.id).name]

    restart(site, odd, Secret.create())
    wait_for(lambda: f"its own: give {odd.name} the same secret file" in doctor(site))

    odd.stop()
    wait_for(lambda: f"is already missing: start {odd.name} again" in doctor(site))
