"""`raftkv.member` with a secret, and its refusal to be open by default.

The *secret* is a line of text from which members derive their certificates, and a *login* is a file with which an
application connects. `home` is the member's directory. A `site` is a directory with a secret, in which a test starts
members.
"""

from __future__ import annotations

import json
import socket
from contextlib import suppress
from pathlib import Path

import pytest

import raftkv
from raftkv.embedded.rotating import is_next_step
from raftkv.net.secret import PREFIX, Secret
from tests.embedded.conftest import Applications, applications, home, member_process_in
from tests.secret.members import succeeds
from tests.support import WAIT_S, free_port, wait_for

__all__ = ["applications", "home"]
pytestmark = pytest.mark.long

HOST = """
import io, logging, sys, raftkv

logging.getLogger("raftkv.member").addHandler(logging.StreamHandler(warnings := io.StringIO()))
try:
    with raftkv.member(sys.argv[1], linger=0, **eval(sys.argv[2])) as kv:
        print("ready", flush=True)
        for line in sys.stdin:
            print(eval(line), flush=True)
except raftkv.MemberStartError as error:
    print(str(error).splitlines()[0], flush=True)
"""


def start_hosts(applications: Applications, directory, addresses, numbers, **arguments):
    arguments |= {"join": addresses}
    return [applications.start(HOST, directory / str(one), arguments | {"address": addresses[one]}) for one in numbers]


def test_hosts_move_to_a_secret_and_then_admit_only_a_host_that_has_it(applications, tmp_path):
    port, secret = free_port(), Secret.create().text
    addresses = [f"127.0.0.{number}:{port}" for number in (2, 3, 4)]
    pair = start_hosts(applications, tmp_path, addresses[:2], (0, 1))
    assert [one.line() for one in pair] == ["ready"] * 2
    pair[0].ask("kv.put('mode', 'blue')")
    assert [one.end() for one in pair] == [0, 0]
    pair = start_hosts(applications, tmp_path, addresses[:2], (0, 1), secret=secret)
    assert [one.line() for one in pair] == ["ready"] * 2

    for wrong in ({}, {"secret": Secret.create().text}):
        (stranger,) = start_hosts(applications, tmp_path, addresses, [2], start_timeout=3, **wrong)
        assert ("is not ready in time" in stranger.line(), stranger.end()) == (True, 0)
        wait_for(lambda: not (tmp_path / "2/member.sock").exists() or not is_listening(tmp_path / "2/member.sock"))
    (third,) = start_hosts(applications, tmp_path, addresses, [2], secret=secret)

    assert (third.line(), third.ask("kv.get('mode').text"), third.ask("len(kv.members())")) == ("ready", "blue", "3")
    assert PREFIX.encode() not in Path(f"/proc/{member_process_in(tmp_path / '2').pid}/cmdline").read_bytes()


def is_listening(path):
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0


def test_the_own_socket_is_root_and_another_client_needs_a_login(home, site):
    port = free_port()
    flags = [f"--listen-client-urls=http://127.0.0.1:{port},unix://{site.directory}/other.sock"]
    with raftkv.member(home, secret=site.secret_file, flags=flags, linger=0, backup=site.directory / "archive") as kv:
        kv.put("shop/a", "1")
        login = succeeds(
            site.with_secret, f"--endpoints={kv.endpoints[0]}", "login", "create", "shop", "--prefix=shop/"
        )

        with raftkv.connect(login=login.encode()) as other:
            assert other.get("shop/a").text == "1"
        with raftkv.connect(f"unix://{site.directory}/other.sock") as other, pytest.raises(raftkv.InvalidArgument):
            other.get("shop/a")
    assert "restored revision" in succeeds(
        "backup", "restore", site.directory / "archive", "--data-dir", site.directory / "new"
    )


def test_a_worker_with_a_secret_does_not_use_a_member_without_one(home, site):
    with raftkv.member(home, linger=0) as kv:
        running = member_process_in(home)

        with pytest.raises(raftkv.MemberStartError, match="runs without a secret; stop all processes"):
            raftkv.member(home, secret=str(site.secret_file), start_timeout=6)

        assert (kv.get("a"), member_process_in(home)) == (None, running)


@pytest.mark.parametrize("is_rotation", [False, True])
def test_a_restarted_application_gets_a_member_with_its_new_secret_although_the_old_one_lingers(
    home, site, is_rotation, caplog
):
    with raftkv.member(home, linger=3, secret=site.secret_file if is_rotation else None) as kv:
        kv.put("a", "1")
    lingering = member_process_in(home)

    with raftkv.member(home, linger=0, secret=site.secret.with_successor().text) as kv:
        assert is_rotation or not lingering.alive
        wait_for(lambda: not lingering.alive, "the replacement of the member")
        assert kv.get("a", timeout=WAIT_S).text == "1"
    assert "the secret differs" not in caplog.text


def test_a_worker_with_an_older_secret_warns_and_replaces_nothing(home, site, caplog):
    with raftkv.member(home, linger=0, secret=site.secret.with_successor().text):
        running = member_process_in(home)

        with raftkv.member(home, linger=0, secret=site.secret_file, start_timeout=6):
            assert (caplog.text.count("the secret differs"), member_process_in(home)) == (1, running)


def test_only_one_step_forward_counts_as_the_next_secret():
    old = Secret.create()
    both = old.with_successor()
    secrets = [(), *(one.fingerprints for one in (old, both, both.newest(), Secret.create()))]

    steps = [(own, running) for own in secrets for running in secrets if is_next_step(own, running)]

    assert steps == [(secrets[2], secrets[1]), (secrets[3], secrets[2])]


def test_reloads_rotate_the_secret_and_a_host_waits_for_a_peer_that_has_missed_a_step(applications, tmp_path):
    port, old = free_port(), Secret.create()
    addresses, both = [f"127.0.0.{number}:{port}" for number in (2, 3, 4)], old.with_successor()
    workers = dict(enumerate(start_hosts(applications, tmp_path, addresses, range(3), secret=old.text)))
    assert [one.line() for one in workers.values()] == ["ready"] * 3

    def reload(secret, *hosts):
        """As gunicorn does at SIGHUP, start the new workers, and then end the old ones."""
        started = start_hosts(applications, tmp_path, addresses, hosts, secret=secret.text)
        for host, worker in zip(hosts, started, strict=True):
            assert (worker.line(), workers[host].end()) == ("ready", 0)
            workers[host] = worker

    def have(*secrets):
        return [lines_of(tmp_path / str(host)) for host in range(3)] == [one.fingerprints for one in secrets]

    reload(both, 0, 1)
    wait_for(lambda: have(both, both, old), "the first step on two hosts")
    reload(both.newest(), 0)
    workers[0].ask("(lock := kv.lock('lock', ttl=60)).acquire()")
    wait_for(
        lambda: "lack the newer one: raftkv@127.0.0.4" in workers[0].ask("repr(warnings.getvalue())"), "the warning"
    )
    assert have(both, both, old)

    reload(both, 2)
    wait_for(lambda: have(both.newest(), both, both), "the host that has waited")
    reload(both.newest(), 1, 2)
    wait_for(lambda: have(*[both.newest()] * 3), "the last step")

    assert workers[0].ask("kv.exists(lock.key), lock.lost.is_set()") == "(True, False)"


def test_reloads_rotate_the_secret_of_two_hosts_although_neither_can_be_spared(applications, tmp_path):
    port, old = free_port(), Secret.create()
    addresses, both = [f"127.0.0.{number}:{port}" for number in (2, 3)], old.with_successor()
    workers = start_hosts(applications, tmp_path, addresses, range(2), secret=old.text)
    assert [one.line() for one in workers] == ["ready"] * 2

    for secret in (both, both.newest()):
        former, workers = workers, start_hosts(applications, tmp_path, addresses, range(2), secret=secret.text)
        assert [one.line() for one in workers] == ["ready"] * 2
        assert [one.end() for one in former] == [0, 0]

        wait_for(lambda: {lines_of(tmp_path / host) for host in "01"} == {secret.fingerprints}, "the step")  # noqa: B023


def lines_of(home):
    """Return the fingerprints of the secret of the member that is ready; None if there is none."""
    with suppress(OSError, ValueError), socket.socket(socket.AF_UNIX) as worker:
        worker.connect(str(home / "member.sock"))
        with worker.makefile() as messages:
            told = json.loads(messages.readline())
        if told["state"] == "ready":
            return tuple(told["settings"]["secret_fingerprints"])
    return None


def test_a_member_that_would_be_open_is_refused_at_the_call_and_a_running_one_stays(home):
    address = f"0.0.0.0:{free_port()}"
    with pytest.raises(raftkv.MemberStartError, match=r"would admit any host as a member\. To close it, run"):
        raftkv.member(home, join=address, address=address)
    assert not (home / "node").exists()
    wait_for(lambda: not is_listening(home / "member.sock"))

    with raftkv.member(home, linger=0) as kv:
        running = member_process_in(home)
        with pytest.raises(
            raftkv.MemberStartError, match=r"keeps running, but would not start .* would admit any host"
        ):
            raftkv.member(home, join=address, address=address)

        assert (kv.get("a"), member_process_in(home)) == (None, running)


@pytest.mark.parametrize("secret", ["", "hunter2", 7, f"{PREFIX}short"])
def test_a_wrong_secret_is_refused_without_being_quoted(home, secret):
    with pytest.raises(raftkv.ConfigError, match=r"^secret") as refusal:
        raftkv.member(home, secret=secret)

    assert "hunter2" not in str(refusal.value)
    assert not home.exists()
