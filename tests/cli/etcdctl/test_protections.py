"""Commands protect their user from a lost lock, a range that was not meant, and errors that explain nothing.

docs/glossary.md explains *namespace*. A *side* is a server with the tokens of its users. `relays_to` puts TCP relays
with adjustable faults before servers.
"""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

from raftkv import connect
from raftkv.cli.etcdctl import lock
from raftkv.cli.etcdctl.holding import KILLED
from raftkv.system.process import ProcessRef, family_of
from raftkv.testing import cluster
from tests.cli.conftest import Command
from tests.client.bad_network import relays_to
from tests.server.process import servers_in
from tests.service.guards import wait_until_supervised
from tests.state.auth.signing_in import ServerWithUsers
from tests.support import PROGRAM_S, free_port, wait_for

pytestmark = pytest.mark.long

WORKER = "sh -c 'echo $$; exec sleep 600'; echo still works"
"""A shell script whose child prints its process ID."""


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with cluster(1) as one:
        yield one.endpoints[0]


@contextmanager
def holding(
    endpoint, name, *, ttl=60, on_hangup=signal.SIG_DFL
) -> Iterator[tuple[subprocess.Popen[bytes], ProcessRef]]:
    """Yield `raftkv lock`, and the child of its command."""
    command = [sys.executable, "-m", "raftkv", "--endpoints", endpoint, "lock", f"--ttl={ttl}", name, "--"]
    before = signal.signal(signal.SIGHUP, on_hangup)
    with subprocess.Popen([*command, "sh", "-c", WORKER], stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        signal.signal(signal.SIGHUP, before)
        child = ProcessRef.of(int(process.stdout.readline()))
        try:
            yield process, child
        finally:
            process.kill()
            child.send(signal.SIGKILL)


def test_a_lost_lock_ends_the_command_with_its_children_and_fails(endpoint: str, raftkv: Command) -> None:
    with holding(endpoint, "lost") as (process, child):
        key = raftkv("--endpoints", endpoint, "get", "lost/", "--prefix", "--keys-only").out.decode().strip()

        raftkv("--endpoints", endpoint, "lease", "revoke", key.removeprefix("lost/"))

        out, err = process.communicate(timeout=PROGRAM_S)
        assert (process.returncode, out, child.alive) == (1, b"", False)
        assert err.endswith(b"Error: the lock was lost while the command ran\n")


def test_sigterm_reaches_the_command_and_then_frees_the_lock(endpoint: str, raftkv: Command) -> None:
    with holding(endpoint, "ended") as (process, child):
        process.terminate()

        assert process.communicate(timeout=PROGRAM_S) == (b"", b"Error: signal: terminated\n")
        assert not child.alive
    assert raftkv("--endpoints", endpoint, "get", "ended/", "--prefix").out == b""


def test_a_lost_lock_ends_the_command_even_if_stderr_is_broken(endpoint: str, raftkv: Command) -> None:
    with holding(endpoint, "unread") as (process, child):
        process.stderr.close()

        raftkv("--endpoints", endpoint, "del", "unread/", "--prefix")

        assert process.wait(PROGRAM_S) != 0
        assert not child.alive


def test_sighup_leaves_no_command_running_without_its_lock(endpoint: str) -> None:
    with holding(endpoint, "hangup") as (process, child):
        process.send_signal(signal.SIGHUP)

        assert (process.wait(PROGRAM_S), child.alive) == (KILLED, False)


def test_the_command_of_a_lock_ignores_sighup_under_nohup(endpoint: str) -> None:
    with holding(endpoint, "nohup", on_hangup=signal.SIG_IGN) as (process, child):
        for one in family_of(process.pid):
            one.send(signal.SIGHUP)
        child.send(signal.SIGTERM)

        assert (process.communicate(timeout=PROGRAM_S)[0], process.returncode) == (b"still works\n", 0)


@contextmanager
def cleaning_up(endpoint) -> Iterator[subprocess.Popen[bytes]]:
    """Yield `raftkv lock` in a process group of its own, as soon as its command handles SIGTERM."""
    script = "trap 'echo cleaning; sleep 1 && echo clean; exit 3' TERM; sh -c 'echo ready; exec sleep 60' & wait"
    command = [sys.executable, "-m", "raftkv", "--endpoints", endpoint, "lock", "--ttl=60", "group", "--", "sh", "-c"]
    with subprocess.Popen([*command, script], stdout=subprocess.PIPE, start_new_session=True) as process:
        assert process.stdout.readline() == b"ready\n"
        yield process


def test_sigterm_for_all_processes_does_not_interrupt_the_cleanup_of_the_command(endpoint: str) -> None:
    with cleaning_up(endpoint) as process:
        wait_until_supervised(process.pid)

        os.killpg(process.pid, signal.SIGTERM)

        assert (process.communicate(timeout=PROGRAM_S)[0], process.returncode) == (b"cleaning\nclean\n", 3)


def test_sigterm_for_all_processes_stops_a_command_that_has_only_just_begun(endpoint: str) -> None:
    with cleaning_up(endpoint) as process:
        os.killpg(process.pid, signal.SIGTERM)

        out, _ = process.communicate(timeout=PROGRAM_S)

    assert (out.endswith(b"cleaning\nclean\n"), process.returncode) == (True, 3)


def test_a_command_that_ignores_the_loss_of_its_lock_is_killed(endpoint, raftkv, tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "KILL_AFTER_S", 0.1)
    lose = f"{sys.executable} -m raftkv --endpoints {endpoint} del $ETCD_LOCK_KEY"
    script = f"trap '' TERM; {lose}; sleep 30; touch {tmp_path}/done"

    ended = raftkv("--endpoints", endpoint, "lock", "stubborn", "--", "sh", "-c", script)

    assert b"the lock was lost" in ended.err
    assert not (tmp_path / "done").exists()


def test_a_slow_command_that_is_cut_off_has_ended_when_its_successor_gets_the_lock(endpoint):
    script = "trap 'echo stopping; exec sleep 600' TERM; echo $$; sleep 600 & wait"
    with relays_to([endpoint]) as network, connect(endpoint) as kv:
        command = [sys.executable, "-m", "raftkv", "--endpoints", network.endpoints[0], "lock", "--ttl=4", "cut", "--"]
        with subprocess.Popen([*command, "sh", "-c", script], stdout=subprocess.PIPE) as process:
            first = ProcessRef.of(int(process.stdout.readline()))

            network.is_cut = True

            with kv.lock("cut", timeout=PROGRAM_S):
                was_running = first.alive
            process.kill()
            assert (was_running, process.stdout.read()) == (False, b"stopping\n")


@pytest.mark.parametrize(("number", "ttl"), [(signal.SIGKILL, 600), (signal.SIGSTOP, 3)])
def test_the_command_ends_when_its_wrapper_dies_or_hangs(endpoint, number, ttl):
    with holding(endpoint, number.name, ttl=ttl) as (process, child):
        process.send_signal(number)

        wait_for(lambda: not child.alive, "the end of the command's child")


def test_only_the_command_gets_sigusr1_and_sigusr2_and_it_may_clean_up_without_its_wrapper(endpoint):
    traps = "trap 'echo one' USR1; trap 'echo two' USR2; trap 'sleep 1; echo clean; exit' TERM"
    script = f"sleep 600 & {traps}; echo ready; while kill -0 $!; do sleep 0.05; done"
    command = [sys.executable, "-m", "raftkv", "--endpoints", endpoint, "lock", "usr", "--", "sh", "-c", script]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        lines = [process.stdout.readline()]
        for number in (signal.SIGUSR1, signal.SIGUSR2, signal.SIGKILL):
            process.send_signal(number)
            lines.append(process.stdout.readline())

    assert lines == [b"ready\n", b"one\n", b"two\n", b"clean\n"]


def test_a_finished_script_keeps_its_daemon_and_had_the_process_group_of_its_wrapper(endpoint, raftkv, tmp_path):
    raftkv("--endpoints", endpoint, "lock", "daemon", "--", "sh", "-c", f"sleep 60 & echo $! > {tmp_path}/pid")

    daemon = ProcessRef.of(int((tmp_path / "pid").read_text()))
    assert os.getpgid(daemon.pid) == os.getpgid(0)
    assert daemon.send(signal.SIGKILL)


def test_a_script_that_ends_all_pythons_does_not_hit_its_parent(endpoint, raftkv, tmp_path):
    raftkv("--endpoints", endpoint, "lock", "name", "--", "sh", "-c", f"cat /proc/$PPID/comm > {tmp_path}/name")

    assert (tmp_path / "name").read_text() == "lock-guard\n"


def test_a_command_runs_to_its_end_if_stdin_and_stderr_are_closed(endpoint):
    command = [sys.executable, "-m", "raftkv", "--endpoints", endpoint, "lock", "closed", "--"]
    script = "echo warning >&2; sleep 0.1; exit 3"

    ended = subprocess.run(["sh", "-c", '"$@" <&- 2>&-', "sh", *command, "sh", "-c", script], check=False)

    assert ended.returncode == 3


def test_the_fencing_token_of_a_command_lies_between_those_of_its_neighbours_in_the_queue(endpoint):
    command = [sys.executable, "-m", "raftkv", "--endpoints", endpoint, "lock", "token", "printenv"]
    with connect(endpoint) as kv, kv.lock("token") as first, kv.lease(60) as lease:
        process = subprocess.Popen([*command, "RAFTKV_FENCING_TOKEN", "ETCD_LOCK_REV"], stdout=subprocess.PIPE)
        wait_for(lambda: kv.count(prefix="token/") == 2, "the waiter")
        kv.put(f"token/{lease.id:x}", "", lease=lease)

        first.release()

        token, revision = map(int, process.communicate(timeout=PROGRAM_S)[0].split())
        with kv.lock("token", lease=lease) as last:
            assert first.fencing_token < token < last.fencing_token < revision


def test_elect_asks_for_the_given_ttl_and_prints_its_key_in_a_namespace(endpoint, raftkv):
    command = [sys.executable, "-m", "raftkv", "--endpoints", endpoint, "--namespace=shop/", "elect", "--ttl=37"]
    with subprocess.Popen([*command, "ttl", "me"], stdout=subprocess.PIPE, text=True) as process:
        lease = process.stdout.readline().strip().removeprefix("ttl/")
        shown = raftkv("--endpoints", endpoint, "lease", "timetolive", lease)
        process.terminate()

    assert b"TTL(37s)" in shown.out


def test_a_lock_whose_name_looks_like_a_subcommand_names_the_right_command(endpoint: str, raftkv: Command) -> None:
    mistaken = raftkv("--endpoints", endpoint, "lock", "release", "no-such-program")
    meant = raftkv("--endpoints", endpoint, "lock", "release", "true")

    assert b"`raftkv locks release no-such-program`" in mistaken.err
    assert (meant.code, meant.err) == (0, b"")


@pytest.mark.parametrize("is_in_txn", [False, True])
@pytest.mark.parametrize("flags", ["", "--range"])
def test_a_script_deletes_a_range_only_if_it_confirms(endpoint, raftkv, flags, is_in_txn):
    raftkv("--endpoints", endpoint, "put", "b", "1")
    line = f"del a c {flags}"

    done = raftkv("--endpoints", endpoint, *(["txn"] if is_in_txn else line.split()), stdin=f"\n{line}\n\n\n".encode())

    left = raftkv("--endpoints", endpoint, "get", "b").out
    assert (done.code == 0, b"--range" in done.err, left) == ((True, False, b"") if flags else (False, True, b"b\n1\n"))


def test_a_script_with_closed_stdin_is_told_to_confirm_a_range(endpoint: str) -> None:
    command = ["sh", "-c", '"$@" <&-', "sh", sys.executable, "-m", "raftkv", "--endpoints", endpoint, "del", "x", "y"]

    done = subprocess.run(command, capture_output=True, timeout=PROGRAM_S, check=False)

    assert (done.returncode, done.stderr.startswith(b"Error: nothing was deleted")) == (1, True)


@pytest.mark.parametrize(("answer", "code", "left"), [(b"\n", 1, b"b\n1\n"), (b"y\n", 0, b"")])
def test_a_range_is_deleted_in_a_terminal_only_after_a_yes(endpoint, raftkv, answer, code, left):
    raftkv("--endpoints", endpoint, "put", "b", "1")
    keyboard, terminal = pty.openpty()
    os.write(keyboard, answer)

    command = [sys.executable, "-m", "raftkv", "--endpoints", endpoint, "del", "a", "c"]
    done = subprocess.run(command, stdin=terminal, stdout=terminal, stderr=terminal, timeout=PROGRAM_S, check=False)

    os.close(keyboard)
    os.close(terminal)
    assert (done.returncode, raftkv("--endpoints", endpoint, "get", "b").out) == (code, left)


def test_errors_name_the_wrong_port_and_the_denied_user_whose_password_had_crlf(tmp_path, raftkv):
    peers = f"127.0.0.1:{free_port()}"
    with servers_in(tmp_path) as servers:
        urls = (f"--listen-peer-urls=http://{peers}", f"--initial-advertise-peer-urls=http://{peers}")
        at = servers.start(*urls).ready().endpoint
        raftkv("--endpoints", at, "user", "add", "bob", "--interactive=false", stdin=b"secret\r\n")
        with closing(ServerWithUsers(at)) as side:
            side.enable_auth()

        denied = raftkv("--endpoints", at, "--user", "bob:secret", "put", "mode", "red")
        misled = raftkv("--endpoints", peers, "get", "mode")

    assert (
        denied.err == b'no role of user bob allows this request: Put of "mode"\nError: etcdserver: permission denied\n'
    )
    assert b"this is not a port for clients" in misled.err


@pytest.mark.parametrize("stdin", [b"", b"\n", b"\r\nsecret\n"])
def test_an_empty_input_changes_no_password(endpoint, raftkv, stdin):
    refused = raftkv("--endpoints", endpoint, "user", "passwd", "root", "--interactive=false", stdin=stdin)

    assert (refused.code, refused.out) == (128, b"")
    assert b"the password is empty" in refused.err


@pytest.mark.parametrize(("stdin", "flags", "code"), [(b"", [], 128), (b"x", [], 0), (b"", ["--no-password"], 0)])
def test_no_user_is_added_with_an_empty_password(endpoint, raftkv, stdin, flags, code):
    added = raftkv("--endpoints", endpoint, "user", "add", "new", "--interactive=false", *flags, stdin=stdin)
    deleted = raftkv("--endpoints", endpoint, "user", "delete", "new")

    assert (added.code, b"the password is empty" in added.err, deleted.code != 0) == (code, bool(code), bool(code))


def test_a_password_with_invalid_bytes_is_refused(endpoint, raftkv):
    refused = raftkv("--endpoints", endpoint, "user", "add", "bob", "--interactive=false", stdin=b"\xff\xfe1")

    assert refused.code == 128
    assert refused.err.startswith(b"Error: the password is not UTF-8 text; save it as UTF-8")


@pytest.mark.long
@pytest.mark.parametrize("words", ["put a b", "get a", "ls", "export", "lock l true"])
def test_a_command_works_with_closed_stdout(endpoint: str, words: str) -> None:
    command = ["sh", "-c", '"$@" >&-', "sh", sys.executable, "-m", "raftkv", "--endpoints", endpoint, *words.split()]
    done = subprocess.run(
        [*command[:9], "--dial-timeout=30s", "--command-timeout=30s", *command[9:]], capture_output=True
    )

    assert (done.returncode, b"Traceback" in done.stderr) == (0, False), done.stderr
