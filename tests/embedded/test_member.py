"""`raftkv.member`: one member for all processes of a host.

It runs a cluster member for an application, whose processes are called *workers*. `home` is the member's directory.
"""

from __future__ import annotations

import shutil
import signal
import sys
import time
from pathlib import Path

import pytest

import raftkv
from raftkv.embedded.member import own_address
from tests.embedded.conftest import Applications, member_process_in
from tests.support import PROGRAM_S, wait_for

WORKER = """
import os, sys, raftkv

with raftkv.member(sys.argv[1], linger=float(sys.argv[2])) as kv:
    print("ready", flush=True)
    for line in sys.stdin:
        print(kv.increment("requests"), flush=True)
"""
"""Counts the lines that it receives."""

FORKING = """
import os, sys, raftkv

with raftkv.member(sys.argv[1], linger=5) as kv:
    assert kv.increment("requests") == 1
    child = os.fork()
    if not child:
        sys.stdin.readline()
        print(kv.increment("requests"), flush=True)
        os._exit(0)
print("the parent has left", flush=True)
os.waitpid(child, 0)
"""

CLOSING_DURING_FORK = """
import os, socket, sys, threading
from raftkv.embedded.directory import Home, Settings
from raftkv.embedded.supervisor import Supervisor

def close_now():
    socket.socketpair = socketpair
    closing.start()
    closing.join(0.5)
    return socketpair()

member = Supervisor(Home.create(sys.argv[1]), Settings(linger_s=0))
closing = threading.Thread(target=member.close)
member.open(60)
socketpair, socket.socketpair = socket.socketpair, close_now  # Called after the fork, before the member is watched again.
if not os.fork():
    os._exit(0)
closing.join()
print(*(thread.name for thread in threading.enumerate()), flush=True)
sys.stdin.readline()
"""


@pytest.mark.long
def test_a_member_keeps_its_data_and_ends_with_its_block(home: Path) -> None:
    with raftkv.member(home, linger=0) as kv:
        kv.put("config/mode", "blue")
        member = member_process_in(home)

    assert not member.alive
    with raftkv.member(home, linger=0) as kv:
        assert kv.get("config/mode").text == "blue"


@pytest.mark.long
async def test_an_asynchronous_application_has_a_member(home: Path) -> None:
    async with raftkv.aio.member(home, linger=0) as kv:
        await kv.put("config/mode", "blue")
        assert (await kv.get("config/mode")).text == "blue"

    assert not member_process_in(home).alive


@pytest.mark.long
def test_workers_share_a_member_that_outlives_the_one_that_started_it(home: Path, applications: Applications) -> None:
    first = applications.start(WORKER, home, 5)
    assert first.line() == "ready"
    others = [applications.start(WORKER, home, 5) for _ in range(2)]
    assert [other.line() for other in others] == ["ready", "ready"]
    member = member_process_in(home)

    first.kill()

    assert [other.ask() for other in others] == ["1", "2"]
    assert member_process_in(home) == member


@pytest.mark.long
def test_a_killed_member_is_started_again_by_one_of_the_workers(home: Path, applications: Applications) -> None:
    workers = [applications.start(WORKER, home, 0) for _ in range(3)]
    assert [worker.line() for worker in workers] == ["ready"] * 3
    assert workers[0].ask() == "1"
    member = member_process_in(home)

    member.send(signal.SIGKILL)
    wait_for(
        lambda: not member.alive and member_process_in(home).alive and member_process_in(home) != member, "new member"
    )

    assert [worker.ask() for worker in workers] == ["2", "3", "4"]


@pytest.mark.long
def test_a_member_ends_when_its_workers_were_killed(home: Path, applications: Applications) -> None:
    workers = [applications.start(WORKER, home, 1) for _ in range(2)]
    assert [worker.line() for worker in workers] == ["ready"] * 2
    member = member_process_in(home)

    for worker in workers:
        worker.kill()

    wait_for(lambda: not member.alive, "end of the member")


@pytest.mark.long
@pytest.mark.parametrize(
    ("flag", "reason"),
    [
        ("--heartbeat-interval=3", "--heartbeat-interval: 3 is out of range; allowed"),
        ("--nope", "flags: unknown flag --nope .*; allowed: --zone, "),
    ],
)
def test_a_failed_start_shows_the_reason_in_one_line(home: Path, flag: str, reason: str) -> None:
    with pytest.raises(raftkv.MemberStartError, match=reason) as failed:
        raftkv.member(home, flags=[flag])

    assert "\n" not in str(failed.value)


def test_a_lock_that_cannot_be_opened_is_named(home: Path) -> None:
    (home / "start.lock").mkdir(parents=True)

    with pytest.raises(raftkv.MemberStartError, match=r"cannot be started: .* Is a directory: .*start\.lock"):
        raftkv.member(home)


@pytest.mark.parametrize(
    ("flags", "reason"),
    [("--zone 'a", "no closing quotation; allowed"), ([3], "flags: 3 is not text; allowed")],
)
def test_flags_that_are_not_words_are_refused(home: Path, flags: str | list[str], reason: str) -> None:
    with pytest.raises(raftkv.ConfigError, match=reason):
        raftkv.member(home, flags=flags)


@pytest.mark.parametrize("name", ["linger", "start_timeout", "timeout"])
def test_a_wrong_duration_is_refused_before_a_member_starts(home, name):
    with pytest.raises(raftkv.ConfigError, match=f"^{name} is '5 m'"):
        raftkv.member(home, **{name: "5 m"})

    assert not home.exists()


@pytest.mark.long
def test_a_member_with_other_settings_is_shared_with_a_warning(home: Path, caplog: pytest.LogCaptureFixture) -> None:
    with raftkv.member(home, linger=0):
        raftkv.member(home, linger="0s", start_timeout="1m", timeout="1m").close()
        assert "other settings" not in caplog.text

        raftkv.member(home, linger=0, cluster="shop", join="127.0.0.1,127.0.0.2", flags="--zone=secret").close()

    differences = "cluster is 'raftkv', not 'shop'; join is '', not '127.0.0.1:2380,127.0.0.2:2380'; flags differ."
    assert caplog.text.count(f"already runs with other settings: {differences}") == 1
    assert "secret" not in caplog.text


@pytest.mark.long
def test_a_directory_that_others_can_open_is_refused_if_it_has_other_files(home: Path) -> None:
    home.mkdir(mode=0o755)
    (home / "app.py").touch()

    with pytest.raises(raftkv.ConfigError, match=r"has other files \(app.py\)"):
        raftkv.member(home)


@pytest.mark.long
def test_a_member_with_a_long_path_stays_reachable_when_temporary_files_are_deleted(home: Path) -> None:
    directory = home / ("long-" * 20)
    with raftkv.member(directory, linger=0) as first:
        first.put("config/mode", "blue")

        (directory / "sockets").readlink().unlink()

        with raftkv.member(directory, linger=0) as second:
            assert second.require("config/mode").text == "blue"
            assert second.endpoints == first.endpoints
    (directory / "sockets").readlink().unlink()


@pytest.mark.parametrize(
    ("name", "value"), [("frozen", True), ("executable", "/usr/bin/uwsgi-core"), ("executable", "")]
)
def test_a_program_without_a_python_interpreter_is_refused(
    home: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: object
) -> None:
    monkeypatch.setattr(sys, name, value, raising=False)

    with pytest.raises(raftkv.ConfigError, match="needs a Python interpreter"):
        raftkv.member(home)


@pytest.mark.long
def test_a_member_ignores_the_variables_of_another_store(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Containers often share one environment file. `raftkv serve` refuses to start with either variable."""
    monkeypatch.setenv("ALLOW_NONE_AUTHENTICATION", "no")
    monkeypatch.setenv("ETCD_ROOT_PASSWORD", "secret")

    with raftkv.member(home, linger=0) as kv:
        assert kv.count() == 0


def test_the_environment_can_replace_the_member(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTKV_NO_MEMBER", "1")
    monkeypatch.setenv("RAFTKV_ENDPOINTS", endpoint := f"unix://{home}.sock")

    with raftkv.member(home) as kv:
        assert kv.endpoints == (endpoint,)

    assert not home.exists()


@pytest.mark.parametrize(
    ("endpoints", "no_member"),
    [("127.0.0.1:1", ""), ("unix://{}.sock", "0"), ("unix://{}/kv.sock,127.0.0.1:1", ""), ("", "1")],
)
async def test_an_ambiguous_environment_reaches_neither_store(home, monkeypatch, endpoints, no_member):
    monkeypatch.setenv("RAFTKV_ENDPOINTS", endpoints.format(home))
    monkeypatch.setenv("RAFTKV_NO_MEMBER", no_member)

    with pytest.raises(raftkv.ConfigError, match="RAFTKV_NO_MEMBER"):
        raftkv.member(home)
    with pytest.raises(raftkv.ConfigError, match="RAFTKV_NO_MEMBER"):
        await raftkv.aio.member(home).__aenter__()

    assert not home.exists()


@pytest.mark.long
def test_the_test_in_the_manual_runs_if_the_environment_names_its_own_socket(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RAFTKV_ENDPOINTS", f"unix://{home}/kv.sock")
    blocks = (Path(__file__).parents[2] / "docs/embedding.md").read_text().split("```")
    (code,) = (block.removeprefix("py") for block in blocks if "def test_mode" in block)

    exec(f"{code}\ntest_mode(home)", {"raftkv": raftkv, "home": home})

    assert (home / "node").exists()


@pytest.mark.long
@pytest.mark.parametrize("hosts", ["10.0.0.1:", "http://10.0.0.1", "10.0.0.1:99999", "user@10.0.0.1", "a b"])
def test_a_malformed_host_is_refused(home: Path, hosts: str) -> None:
    with pytest.raises(raftkv.ConfigError, match=r"join: .* is not a host; allowed: HOST or HOST:PORT"):
        raftkv.member(home, join=hosts)


@pytest.mark.long
def test_a_member_runs_on_while_its_program_is_replaced(tmp_path: Path, home: Path, applications: Applications) -> None:
    """An upgrade removes the old modules, so the member must have imported all that it needs."""
    package = shutil.copytree(Path(raftkv.__file__).parent, tmp_path / "old" / "raftkv")
    application = applications.start(f"import sys; sys.path.insert(0, {str(package.parent)!r})\n{WORKER}", home, 0)
    assert application.line() == "ready"

    shutil.rmtree(package.parent)

    with raftkv.connect(f"unix://{home}/kv.sock") as kv, kv.lock("a"), kv.watch("b") as watch:
        kv.put("b", "1")
        assert next(watch).events[0].item.text == "1"
        kv.snapshot(tmp_path / "snapshot")
        kv.compact(kv.status().revision)
        assert kv.hash_kv()


@pytest.mark.long
def test_a_forked_process_keeps_the_member_running(home: Path, applications: Applications) -> None:
    application = applications.start(FORKING, home)
    assert application.line() == "the parent has left"

    member_process_in(home).send(signal.SIGKILL)

    assert application.ask() == "2"


@pytest.mark.long
def test_a_member_that_is_closed_during_a_fork_is_not_started_again(home: Path, applications: Applications) -> None:
    application = applications.start(CLOSING_DURING_FORK, home)

    assert application.line() == "MainThread"
    assert not member_process_in(home).alive


@pytest.mark.long
def test_after_sigterm_a_member_waits_until_locks_are_released(home: Path, applications: Applications) -> None:
    """Service managers send the signal to all processes at once."""
    worker = applications.start(WORKER, home, 10 * PROGRAM_S)
    assert worker.line() == "ready"
    member = member_process_in(home)

    member.send(signal.SIGTERM)

    assert worker.ask() == "1"
    assert worker.end() == 0
    wait_for(lambda: not member.alive, "end of the member")


@pytest.mark.long
def test_without_the_packages_of_a_node_the_error_says_what_to_install(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "lmdb", None)

    with pytest.raises(raftkv.ConfigError, match="needs the packages of a node, and lmdb is missing: pip install"):
        raftkv.member(home)


def test_on_other_systems_the_error_names_the_variable_for_a_cluster(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "platform", "win32")

    with pytest.raises(raftkv.ConfigError, match="runs only on Linux and macOS; elsewhere, set RAFTKV_NO_MEMBER"):
        raftkv.member(home)


@pytest.mark.long
def test_a_forgotten_client_lets_the_member_end(home: Path) -> None:
    clients = [raftkv.member(home, linger=0)]
    member = member_process_in(home)

    with pytest.warns(ResourceWarning, match="unclosed"):
        clients.clear()

    wait_for(lambda: not member.alive, "end of the member")


@pytest.mark.parametrize(
    ("address", "own"),
    [("", ""), ("n1", "n1:2390"), ("n1:2390", "n1:2390"), ("n3", "n3:2380"), ("[::1]", "[::1]:2391")],
)
def test_an_address_without_a_port_has_that_of_the_same_host_in_the_list(address: str, own: str) -> None:
    assert own_address(address, ["n1:2390", "n2:2390", "[::1]:2391"]) == own


FORKING_TWICE = """
import os, sys, threading

def fork():
    if not os.fork():
        os._exit(0)

def fork_once_more():
    if threading.current_thread() is threading.main_thread():
        other.start()
        other.join(0.5)

other = threading.Thread(target=fork)
os.register_at_fork(before=fork_once_more)  # Python calls this after the handlers of raftkv, which is imported later.
from raftkv.embedded.directory import Home, Settings
from raftkv.embedded.supervisor import Supervisor

member = Supervisor(Home.create(sys.argv[1]), Settings(linger_s=0))
member.open(60)
fork()
other.join()
closing = threading.Thread(target=member.close, daemon=True)
closing.start()
closing.join(30)
print("hangs" if closing.is_alive() else "closed", flush=True)
sys.stdin.readline()
"""


@pytest.mark.long
def test_a_member_can_be_closed_after_two_threads_have_forked_at_once(home: Path, applications: Applications) -> None:
    application = applications.start(FORKING_TWICE, home)

    assert application.line() == "closed"


@pytest.mark.long
def test_the_ttl_of_a_key_runs_while_the_member_is_stopped(home: Path) -> None:
    with raftkv.member(home, linger=0) as kv:
        kv.put("reset/ann", "token", ttl=3)
        kv.put("session/ann", "token", ttl=600)
        kv.put("owner", "ann", lease=kv.lease(600, renew=False))
    expired_at = time.time() + 3.5  # The TTL of the first key counts from the next advance of the leader's clock.
    wait_for(lambda: time.time() > expired_at, "end of the TTL")

    with raftkv.member(home, linger=0) as kv:
        assert [item.name for item in kv.range()] == ["owner", "session/ann"]


@pytest.mark.long
def test_a_member_that_is_killed_during_its_start_is_started_again(
    home: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    python = tmp_path / "python"
    python.write_text(f'#!/bin/sh\nmkdir "$0.killed" && kill -9 $$\nexec "{sys.executable}" "$@"\n')
    python.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(python))

    with raftkv.member(home, linger=0) as kv:
        assert kv.increment("starts") == 1

    assert (tmp_path / "python.killed").exists()
