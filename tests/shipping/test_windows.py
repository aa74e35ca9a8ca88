"""Both clients and the commands on Windows, against a Linux node with mutual TLS and users.

Each test runs in a quick simulation, and before a release on Windows' Python under Wine. Neither is Windows.

The doctor is the health check `raftkv doctor`. `production` runs three members with TLS and users, called a *site*.
"""

import json
import re
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest

import raftkv
from raftkv.testing import cluster
from tests.needs import needs
from tests.rigs.production import production
from tests.server.flags.nodes import WATCHDOGS_OFF
from tests.shipping.wine import windows_python
from tests.support import PROGRAM_S, free_port, memory_directory, wait_for

pytestmark = pytest.mark.long

TEXT = "grüße 世界"
"""No code page of Windows has all of these."""
CLIENTS = """
import asyncio, json, sys, raftkv, raftkv.aio

settings = json.loads(sys.argv[1])
with raftkv.connect(**settings) as kv, kv.lock("lock"), kv.watch("key") as watch:
    kv.queue("jobs").put("done")
    kv.queue("jobs").drain(lambda job: kv.put("key", job.text))
    print(next(watch).events[0].text, kv.snapshot(sys.argv[2]) > 0)

async def read():
    async with raftkv.aio.connect(**settings) as kv, kv.lock("lock"):
        print((await kv.get("key")).text)

asyncio.run(read())
"""


@pytest.fixture(
    scope="module", params=["simulated", pytest.param("wine", marks=[pytest.mark.before_release, needs("wine")])]
)
def python(request, tmp_path_factory):
    if request.param == "simulated":
        yield [sys.executable, str(Path(__file__).with_name("like_windows.py"))]
        return
    with windows_python(tmp_path_factory.mktemp("wine")) as command:
        yield command


@pytest.fixture(scope="module")
def site():
    """A slow disk or a stall would change what the doctor prints between two calls."""
    with memory_directory("raftkv-windows-") as parent, production(nodes=1, flags=WATCHDOGS_OFF, parent=parent) as site:
        yield site


@pytest.fixture
def kv(site):
    with raftkv.connect(site.endpoints, timeout=PROGRAM_S, **site.files("root")) as client:
        yield client
        client.delete(prefix="")


@pytest.fixture
def program(python, site):
    """The command line of raftkv, as the user root."""
    return [*python, "-m", "raftkv", *site.etcdctl("root")[1:], f"--command-timeout={PROGRAM_S}s"]


def attempt(*command, stdin=b""):
    return subprocess.run(command, input=stdin, capture_output=True, timeout=PROGRAM_S, check=False)


def output(*command, stdin=b""):
    done = attempt(*command, stdin=stdin)
    assert done.returncode == 0, done.stderr.decode(errors="replace")
    return done.stdout


@contextmanager
def running(*command):
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def lines(process, count):
    return [process.stdout.readline().decode().removesuffix("\n") for _ in range(count)]


@pytest.mark.usefixtures("kv")
def test_both_clients_work_with_a_client_certificate(python, site, tmp_path):
    settings = json.dumps({"endpoints": site.endpoints, "timeout": 30, **site.files("root")})

    assert output(*python, "-c", CLIENTS, settings, tmp_path / "snapshot.db").split() == [b"done", b"True", b"done"]


def test_put_get_and_del_change_no_byte(program, kv):
    value = bytes(range(256)) * 4096 + b"\r\n"

    output(*program, "put", TEXT, stdin=value)

    assert kv.get(TEXT).value == value
    assert output(*program, "get", TEXT) == b"%s\n%s\n" % (TEXT.encode(), value)
    assert output(*program, "del", TEXT) == b"1\n"


def test_txn_reads_lines_that_end_with_cr_lf(program, kv):
    kv.put("a", "1")

    printed = output(*program, "txn", stdin=f'value("a") = "1"\r\n\r\nput b "{TEXT}"\r\n\r\n\r\n'.encode())

    assert (printed.split()[0], kv.get("b").text) == (b"SUCCESS", TEXT)


def test_an_export_and_a_folder_can_be_imported(program, kv, tmp_path):
    values = {f"app/{number:03}": f"{TEXT}\r\n" for number in range(100)}
    for key, value in values.items():
        kv.put(key, value)
    (tmp_path / "app").mkdir()
    (tmp_path / "app/file").write_bytes(b"a\r\nb")

    exported = output(*program, "export")
    kv.delete(prefix="")
    output(*program, "import", "-", stdin=exported)
    output(*program, "import", tmp_path)

    assert {key: kv.get(key).text for key in [*values, "app/file"]} == values | {"app/file": "a\r\nb"}


@pytest.mark.parametrize("words", ["ls", "member list -w table", "queue count", "locks", "user list", "doctor"])
def test_a_command_prints_the_same_as_on_linux(python, program, kv, words):
    def result(*start):
        done = attempt(*start, *program[len(python) :], *words.split())
        return done.returncode, re.sub(rb"[\d.]+", b"0", done.stdout)  # Ages and durations differ.

    kv.queue(TEXT).put("job")

    with kv.lock("lock"):
        here, there = result(sys.executable), result(*python)

    assert there == here
    assert here[1]


@pytest.mark.parametrize("words", ["top --once --interval=10ms", "why", "endpoint status", "history a"])
def test_a_command_that_looks_inside_works(program, kv, words):
    kv.put("a", "1")

    assert output(*program, *words.split())


def test_a_snapshot_is_saved(program, tmp_path):
    output(*program, "snapshot", "save", tmp_path / "snapshot.db")

    assert [(one.name, one.stat().st_size > 0) for one in tmp_path.iterdir()] == [("snapshot.db", True)]


def test_migrate_copies_keys_and_ends_at_ctrl_c(python):
    with cluster(1) as old, cluster(1) as new, old.connect() as source, new.connect() as destination:
        source.put("a", "1")
        words = ["migrate", old.endpoints[0], f"--endpoints={new.endpoints[0]}"]
        with running(*python, "-m", "raftkv", *words) as migration:
            wait_for(lambda: destination.get("a"), "the copy")
            source.put("b", "2")
            wait_for(lambda: destination.get("b"), "the change")

            migration.send_signal(signal.SIGINT)

            assert migration.wait(PROGRAM_S) == 0, migration.stderr.read()


def test_watch_prints_events_until_ctrl_c(program, kv):
    kv.put("key", "first")
    with running(*program, "watch", "key", f"--rev={kv.get('key').mod_revision}") as watch:
        assert lines(watch, 3) == ["PUT", "key", "first"]
        kv.put("key", TEXT)
        assert lines(watch, 3) == ["PUT", "key", TEXT]

        watch.send_signal(signal.SIGINT)

        assert watch.wait(PROGRAM_S) == 130


def test_watch_runs_a_command_for_an_event(python, program, kv):
    kv.put("key", "1")
    own = python[-1] if "wine" in python else sys.executable
    command = [own, "-c", "import os; print(os.environ['ETCD_WATCH_KEY']); exit(1)"]

    done = attempt(*program, "watch", "key", f"--rev={kv.get('key').mod_revision}", "--", *command)

    assert (done.returncode, done.stdout.split()[:4]) == (1, [b"PUT", b"key", b"1", b'"key"'])


@pytest.mark.parametrize("words", ["get key", "ls"], ids=["without asyncio", "with asyncio"])
def test_a_refused_connection_is_named(python, words):
    flags = [f"--endpoints=127.0.0.1:{free_port()}", "--dial-timeout=1s", "--command-timeout=1s"]

    assert b"connection refused" in attempt(*python, "-m", "raftkv", *flags, *words.split()).stderr


def test_a_command_ends_silently_when_its_reader_has_ended(program, kv):
    kv.put("key", bytes(1 << 20))
    with running(*program, "get", "key") as get:
        get.stdout.close()

        assert (get.wait(PROGRAM_S), get.stderr.read()) == (141, b"")


@pytest.mark.parametrize(
    "words",
    [
        "serve",
        "demo",
        "cluster up",
        "drill",
        "lock name",
        "cert create",
        "snapshot restore file",
        "backup run archive",
        "data status",
        "bench",
        "revert --prefix key 1 --from=archive",
        "--endpoints=unix://socket get key",
    ],
)
def test_what_needs_linux_says_so_in_one_line_without_advice_to_install(program, words):
    done = attempt(*program, *words.split())

    (line,) = done.stderr.decode().splitlines()
    assert done.returncode > 0
    assert line.endswith("does not work on Windows; it needs Linux or macOS")


def test_a_test_cluster_says_that_it_needs_linux(python):
    done = attempt(*python, "-c", "import raftkv.testing; raftkv.testing.cluster(1).__enter__()")

    assert done.stderr.decode().strip().endswith("does not work on Windows; it needs Linux or macOS")
