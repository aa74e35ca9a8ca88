"""The promises of `raftkv lock --service` about processes, signals, exit codes and its log.

The *wrapper* is that command. It runs a service while it holds the lock, and is a *standby* while it waits. Its
*guard* is a child process that ends the service if the lock is lost. A *side* is a server with the tokens of its
users, and `by` names the user who makes a call. `production` runs three members with TLS and users, called a *site*.
`relays_to` puts TCP relays with adjustable faults before servers.
"""

import os
import shlex
import signal
import socket
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.system.process import ProcessRef, end_all, family_of, processes_with
from raftkv.testing import cluster
from tests.client.bad_network import relays_to
from tests.needs import missing, needs
from tests.pinned import installed
from tests.rigs.production import production
from tests.server.grpc_api import Failed
from tests.server.process import servers_in
from tests.service.guards import wait_until_supervised
from tests.service.hosts import service_hosts
from tests.state.auth.signing_in import PASSWORD, ServerWithUsers
from tests.support import PROGRAM_S, free_port, memory_directory, wait_for

pytestmark = pytest.mark.long

SERVICE = [sys.executable, "-m", "raftkv", "lock", "--service"]
SERVER = "echo $$; exec sleep 600"
WITH_DAEMON = f"""(setsid sh -c 'trap "" TERM; {SERVER}' &); exec sleep 600"""
"""Its worker has no parent, has a session of its own, and ignores SIGTERM."""
MIXED = "--kill-mode=mixed"
POOL = """
import subprocess, signal, sys
for number in (signal.SIGTERM, signal.SIGINT):
    signal.signal(number, lambda *_: print("stopping", flush=True))
sys.exit(abs(subprocess.run(["sh", "-c", "echo $$; until test -e $TEST/go; do sleep 0.05; done"]).returncode))
"""
"""Waits for its job, and exits with the number of the signal that has ended it."""


@pytest.fixture(scope="module")
def kv():
    with cluster(1) as one, raftkv.connect(one.endpoints, timeout=PROGRAM_S) as client:
        yield client


@pytest.fixture
def start(kv, tmp_path):
    """Start a wrapper for the lock "web"."""
    started = []
    environment = os.environ | {"TEST": str(tmp_path), "RAFTKV_ENDPOINTS": kv.endpoints[0]}

    def start(script, *flags, before=()):
        command = [*before, *SERVICE, "--ttl=600", *flags, "web", "--", "sh", "-c"]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
        started.append(subprocess.Popen([*command, script], env=environment, **pipes))
        return started[-1]

    yield start
    for process in started:
        process.kill()
    while found := processes_with("TEST", str(tmp_path)):
        end_all(found, grace_s=0)
    for process in started:
        with process:
            process.wait()
    kv.delete(prefix="web/")


def printed_process(wrapper):
    printed = ProcessRef.of(int(wrapper.stdout.readline()))
    wait_until_supervised(wrapper.pid)
    return printed


@pytest.mark.parametrize(
    ("victim", "number"),
    [("wrapper", "SIGKILL"), ("wrapper", "SIGSTOP"), ("guard", "SIGKILL"), ("command", "SIGKILL")],
)
def test_a_stubborn_daemon_has_ended_before_the_successor_begins(kv, start, victim, number):
    wrapper = start(WITH_DAEMON, "--ttl=3")
    daemon = printed_process(wrapper)
    family = [one for one in family_of(wrapper.pid) if one != daemon]

    family[["wrapper", "guard", "command"].index(victim)].send(signal.Signals[number])

    with kv.lock("web", timeout=PROGRAM_S):
        assert not daemon.alive


@pytest.mark.parametrize("fault", ["SIGKILL", "SIGSTOP"])
def test_in_mixed_mode_a_stubborn_command_and_its_worker_end_before_the_successor_begins(kv, start, fault):
    wrapper = start(f"""trap "" TERM; {WITH_DAEMON}""", "--ttl=3", MIXED)
    printed_process(wrapper)
    processes = family_of(wrapper.pid)[2:]

    wrapper.send_signal(signal.Signals[fault])

    with kv.lock("web", timeout=PROGRAM_S):
        assert {process.alive for process in processes} == {False}


@pytest.mark.parametrize(
    ("flag", "script"),
    [("--service", f"sh -c '{SERVER}'; true"), ("--service=false", SERVER)],
    ids=["service", "script"],
)
def test_the_command_ends_if_wrapper_and_guard_are_killed_together(start, flag, script):
    wrapper = start(script, flag)
    server = printed_process(wrapper)

    for number in (signal.SIGSTOP, signal.SIGKILL):
        for process in family_of(wrapper.pid)[:2]:
            process.send(number)

    wait_for(lambda: not server.alive, "the end of the command")


def test_a_service_ends_if_wrapper_and_guard_are_killed_in_the_moment_of_its_start(start):
    wrapper = start("kill -STOP $PPID; echo $$; kill -9 $(cut -d' ' -f4 /proc/$PPID/stat) $PPID; exec sleep 600")

    server = ProcessRef.of(int(wrapper.stdout.readline()))

    wait_for(lambda: not server.alive, "the end of the command")


@pytest.mark.parametrize("has_hanging_guard", [False, True])
def test_after_a_lost_lock_the_wrapper_is_a_standby_again_and_logs_each_change(kv, start, has_hanging_guard):
    with kv.lock("web"):
        wrapper = start(SERVER, "--ttl=5")
        assert wrapper.stderr.readline() == f"web: standby behind {socket.gethostname()}:{os.getpid()}\n"
    first = printed_process(wrapper)
    if has_hanging_guard:
        family_of(wrapper.pid)[1].send(signal.SIGSTOP)

    kv.delete(prefix="web/")

    assert (printed_process(wrapper).alive, first.alive) == (True, False)
    assert [wrapper.stderr.readline().split()[1] for _ in range(3)] == ["active", "lost", "active"]


def test_a_standby_takes_over_although_its_idle_guard_was_killed(kv, start):
    with kv.lock("web"):
        wrapper = start(SERVER)
        wrapper.stderr.readline()

        end_all(family_of(wrapper.pid)[1:], grace_s=0)

    assert printed_process(wrapper).alive


def test_a_standby_takes_over_and_stops_although_nothing_reads_its_log(kv, start):
    with kv.lock("web"):
        wrapper = start(SERVER)
        wrapper.stderr.readline()
        with Path(f"/proc/{wrapper.pid}/fd/2").open("wb", buffering=0) as log:
            os.set_blocking(log.fileno(), False)
            while log.write(bytes(4096)):
                pass

    wait_for(lambda: len(family_of(wrapper.pid)) > 2, "the command")
    wrapper.terminate()
    wait_for(lambda: not kv.count(prefix="web/"), "the release")


def test_a_cut_of_two_seconds_ends_nothing(kv, start):
    with relays_to(kv.endpoints) as network:
        server = printed_process(start(SERVER, "--ttl=5", f"--endpoints={network.endpoints[0]}"))
        time.sleep(1.5)  # With three renewals per TTL, this would be the worst moment.

        network.is_cut = True
        time.sleep(2)
        network.is_cut = False

        time.sleep(1)
        assert server.alive


@pytest.mark.parametrize("flags", [(), (MIXED,)], ids=["", "mixed"])
@pytest.mark.parametrize("is_for_all", [False, True], ids=["wrapper", "all processes"])
def test_a_slow_stop_behind_a_shell_keeps_the_lock_and_is_not_interrupted(kv, start, tmp_path, is_for_all, flags):
    slow = """trap "sleep 1.5 && touch $TEST/clean; exit" TERM; echo $$; while :; do sleep 0.05; done"""
    wrapper = start(f"sh -c '{slow}'; true", "--ttl=5", *flags)
    printed_process(wrapper)

    for process in family_of(wrapper.pid)[: None if is_for_all else 1]:
        process.send(signal.SIGTERM)

    with kv.lock("web", timeout=PROGRAM_S):
        assert (tmp_path / "clean").exists()


@pytest.mark.parametrize(
    ("flag", "number", "code"),
    [(MIXED, signal.SIGTERM, 0), (MIXED, signal.SIGINT, 0), ("--kill-mode=control-group", signal.SIGTERM, 15)],
)
def test_only_mixed_mode_lets_a_pool_finish_its_job_at_a_stop(start, tmp_path, flag, number, code):
    wrapper = start(f"exec {sys.executable} -c {shlex.quote(POOL)}", flag)
    job = printed_process(wrapper)

    wrapper.send_signal(number)
    assert wrapper.stdout.readline() == "stopping\n"
    wait_for(lambda: flag == MIXED or not job.alive, "the end of the job")
    (tmp_path / "go").touch()

    assert wrapper.wait(PROGRAM_S) == code


def test_celery_finishes_its_task_at_a_switchover_in_mixed_mode(kv, start, tmp_path):
    celery = f"cd $TEST && PYTHONPATH={installed('celery')}:{Path(__file__).parent} exec {sys.executable} -m celery -A"
    wrapper = start(f"{celery} celery_app worker --concurrency=1 --without-mingle --without-gossip", MIXED)
    wait_for((tmp_path / "started").exists, "the task")

    wrapper.terminate()
    assert any("Warm shutdown" in line for line in wrapper.stdout)
    assert kv.count(prefix="web/") == 1
    (tmp_path / "go").touch()

    with kv.lock("web", timeout=PROGRAM_S):
        assert (tmp_path / "finished").exists()
    assert wrapper.wait(PROGRAM_S) == 0


@pytest.mark.parametrize(
    ("script", "code", "count"),
    [("setsid sleep 600 &", 0, 1), ("true", 0, 0), ("sleep 0.01 &", 0, 0), ("sleep 600 & exit 7", 7, 0)],
    ids=["daemon", "plain end", "helper that ends", "crash"],
)
def test_only_a_program_that_goes_into_the_background_is_told_to_stay_in_the_foreground(start, script, code, count):
    wrapper = start(script)

    _, log = wrapper.communicate(timeout=PROGRAM_S)

    assert (wrapper.returncode, log.count("must stay in the foreground")) == (code, count)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_stopped_service_frees_its_lock_and_has_the_exit_code_of_its_command(kv, start, number):
    wrapper = start(f"trap 'exit 7' {number.value}; sh -c '{SERVER}' & wait")
    worker = printed_process(wrapper)

    wrapper.send_signal(number)

    assert (wrapper.wait(PROGRAM_S), worker.alive, kv.count(prefix="web/")) == (7, False, 0)


@pytest.mark.parametrize(
    ("receiver", "number", "code"), [("wrapper", "SIGTERM", 0), ("wrapper", "SIGINT", 0), ("command", "SIGTERM", 255)]
)
def test_a_command_without_a_handler_has_failed_unless_its_wrapper_was_stopped(start, receiver, number, code):
    wrapper = start(SERVER)
    processes = {"command": printed_process(wrapper), "wrapper": ProcessRef.of(wrapper.pid)}

    processes[receiver].send(signal.Signals[number])

    assert wrapper.wait(PROGRAM_S) == code


def test_a_standby_ignores_a_reload_and_leaves_the_queue_when_it_is_stopped(kv, start):
    with kv.lock("web"):
        wrapper = start(SERVER)
        wait_for(lambda: kv.count(prefix="web/") == 2, "the standby")

        for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGTERM):
            wrapper.send_signal(number)

        assert (wrapper.wait(PROGRAM_S), kv.count(prefix="web/")) == (0, 1)


def test_the_wrapper_waits_for_an_unreachable_store_and_says_why(kv, start):
    with relays_to(kv.endpoints) as network:
        network.new_connections = "refused"
        wrapper = start("true", f"--endpoints={network.endpoints[0]}", "--command-timeout=1s")
        line = wrapper.stderr.readline()

        network.new_connections = "served"

        assert wrapper.wait(PROGRAM_S) == 0
    assert line.startswith("web: waiting for the store: ")
    assert network.endpoints[0] in line


@pytest.mark.parametrize(
    ("command", "text"),
    [
        (["no-such-program"], "not found"),
        ([__file__], "permission denied"),
        ([], "needs a command"),
        (["--kill-mode=none", "true"], "'control-group', 'mixed'"),
        (["--service=false", MIXED, "true"], "--kill-mode needs --service"),
    ],
)
def test_a_missing_program_or_a_wrong_flag_is_an_error_before_any_wait(command, text):
    line = [*SERVICE, f"--endpoints=127.0.0.1:{free_port()}", "web", *command]

    ended = subprocess.run(line, capture_output=True, text=True, timeout=PROGRAM_S, check=False)

    assert (ended.returncode > 0, text in ended.stderr) == (True, True), ended.stderr


def test_a_service_and_its_standby_move_to_a_second_user(start, tmp_path):
    with (
        servers_in(tmp_path) as servers,
        closing(ServerWithUsers(endpoint := servers.start().ready().endpoint)) as side,
    ):
        side.enable_auth()

        def start_as(user, role):
            wrapper = start(SERVER, f"--endpoints={endpoint}", f"--user={user}:{PASSWORD.format(name=user)}")
            assert wrapper.stderr.readline().split()[1] == role
            return wrapper

        side.add_user("first", "root", by="root")
        active, standby = start_as("first", "active"), start_as("first", "standby")

        side.add_user("second", "root", by="root")
        moved = []
        for wrapper in standby, active:
            wrapper.terminate()
            wrapper.wait(PROGRAM_S)
            moved.append(start_as("second", "standby"))
        assert not isinstance(side.auth("UserDelete", "root", name="first"), Failed)

        for wrapper in moved:
            assert printed_process(wrapper).alive
            wrapper.terminate()
            assert wrapper.wait(PROGRAM_S) == 0


def test_wrong_credentials_are_errors(start):
    with production(nodes=1) as site:
        _, endpoints, ca, *own = site.etcdctl("shop")
        wrappers = [
            ("permission denied", start(SERVER, endpoints, ca, *own)),
            ("authentication failed", start(SERVER, endpoints, ca, *own, "--user=shop:wrong")),
            ("certificate", start(SERVER, endpoints, ca, "--command-timeout=1h")),
            ("certificate", start(SERVER, endpoints, *own, "--command-timeout=1h")),
        ]

        for text, wrapper in wrappers:
            assert text in wrapper.communicate(timeout=PROGRAM_S)[1]
            assert wrapper.returncode == 1


@needs("unshare")
def test_the_first_process_of_a_container_reaps_orphans_and_stops_for_sigterm(kv, start):
    if os.geteuid() != 0:
        missing("a PID namespace needs root")
    reaped = "orphan=$(sleep 0.1 & echo $!); while test -e /proc/$orphan; do sleep 0.05; done"
    script = f"{reaped}; trap 'exit 7' TERM; sh -c '{SERVER}' & wait"
    container = start(script, before=["unshare", "--pid", "--fork", "--mount-proc"])
    container.stdout.readline()

    family_of(container.pid)[1].send(signal.SIGTERM)

    assert (container.wait(PROGRAM_S), kv.count(prefix="web/")) == (7, 0)


@needs("nsenter", "unshare")
@pytest.mark.parametrize("flag", ["--service", "--service=false"])
def test_the_first_process_reaps_the_orphans_of_health_checks_and_keeps_the_exit_code(kv, start, tmp_path, flag):
    def leaves_no_zombie():
        before = family_of(first.pid)
        subprocess.run(["nsenter", f"--target={first.pid}", "--pid", "sh", "-c", "sleep 0.1 &"], check=True)
        wait_for(lambda: family_of(first.pid) == before, "the end of the orphan")

    if os.geteuid() != 0:
        missing("a PID namespace needs root")
    os.mkfifo(tmp_path / "end")
    with kv.lock("web"):
        container = start("echo; read < $TEST/end line; exit 7", flag, before=["unshare", "-pf", "--mount-proc"])
        wait_for(lambda: kv.count(prefix="web/") == 2, "the standby")
        first = family_of(container.pid)[1]
        leaves_no_zombie()
    container.stdout.readline()
    leaves_no_zombie()

    (tmp_path / "end").write_text("\n")

    assert container.wait(PROGRAM_S) == 7


@needs("unshare")
@pytest.mark.real_starts
@pytest.mark.parametrize("words", [["serve"], ["lock", "--service", "web", "true"]], ids=["node", "wrapper"])
def test_the_first_process_obeys_sigterm_during_its_imports(tmp_path, words):
    if os.geteuid() != 0:
        missing("a PID namespace needs root")
    (tmp_path / "click.py").write_text("import time; print(flush=True); time.sleep(600)")
    command = ["unshare", "--pid", "--fork", "--kill-child", sys.executable, "-m", "raftkv", *words]
    with subprocess.Popen(command, env=os.environ | {"PYTHONPATH": str(tmp_path)}, stdout=subprocess.PIPE) as container:
        try:
            container.stdout.readline()

            family_of(container.pid)[1].send(signal.SIGTERM)

            assert container.wait(PROGRAM_S) == 128 + signal.SIGTERM
        finally:
            container.kill()


@needs("etcd")
def test_a_service_switches_over_on_etcd(start):
    with LocalCluster.temporary(nodes=1, command=["etcd"], proxy=False) as etcd:
        flag = f"--endpoints={etcd.endpoint(etcd.up())}"
        active = start(SERVER, flag)
        first = printed_process(active)
        standby = start(SERVER, flag)
        assert standby.stderr.readline().endswith(f":{active.pid}\n")

        active.terminate()

        assert (printed_process(standby).alive, first.alive) == (True, False)


def test_sighup_reloads_gunicorn_without_dropping_a_request(kv):
    def wrapper(endpoints):
        return [*SERVICE, f"--endpoints={endpoints[0]}", "--ttl=60", "reload"]

    with (
        memory_directory("service") as directory,
        service_hosts(directory, kv.endpoints, wrapper, {"a": 0}) as hosts,
        socket.socket(socket.AF_UNIX) as connection,
        connection.makefile("rb") as response,
    ):
        host = hosts.wait_for_work()
        connection.connect(str(host.socket))
        connection.sendall(b"POST / HTTP/1.0\r\nContent-Length: 4\r\n\r\n")
        worker = ProcessRef.of(next(int(line) for line in response if line.strip().isdigit()))
        before = set(host.processes())

        host.wrapper.send_signal(signal.SIGHUP)

        wait_for(lambda: len(set(host.processes()) - before) >= 2, "new workers")
        connection.sendall(b"done")
        assert response.read() == b"done"
        wait_for(lambda: not worker.alive, "the end of the old worker")
        assert host.wrapper.poll() is None
