"""`raftkv watch` compared with `etcdctl watch` on the same real etcd: equal output, equal exit codes.

`quiet_etcd` is an etcd in which no lease expires.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from tests.cli.conftest import Etcd, Outcome, etcdctl

pytestmark = pytest.mark.long

WAIT_S = 30.0
OURS = [sys.executable, "-m", "raftkv"]
THEIRS = ["etcdctl"]


def environment(**variables: str) -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("ETCDCTL_", "RAFTKV_"))}
    return kept | {"ETCDCTL_API": "3", "PYTHONPATH": str(Path(__file__).parents[3])} | variables


def ended(program: list[str], endpoint: str, *arguments: str, stdin: bytes = b"", **variables: str) -> Outcome:
    """Run a watch that ends by itself."""
    command = [*program, "--endpoints", endpoint, "watch", *arguments]
    done = subprocess.run(command, input=stdin, capture_output=True, env=environment(**variables), timeout=WAIT_S)
    return Outcome(done.returncode, done.stdout, done.stderr)


def first_lines(
    program: list[str], endpoint: str, count: int, *arguments: str, stdin: bytes = b"", then: bytes = b""
) -> list[bytes]:
    """The first lines of a watch that does not end. The command `then` is entered after them, and adds a line."""
    command = [*program, "--endpoints", endpoint, "watch", *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment()) as process:
        lines = []
        for text, more in ((stdin, count), (then, 1 if then else 0)):
            process.stdin.write(text)
            process.stdin.flush()
            lines += [process.stdout.readline() for _ in range(more)]
        process.kill()
    return lines


@pytest.fixture
def key(quiet_etcd: Etcd) -> str:
    """A key with a history of two puts and a deletion."""
    key = uuid.uuid4().hex
    for arguments in (["put", key, "v"], ["put", key, "v2 é\n"], ["del", key]):
        assert etcdctl("--endpoints", quiet_etcd.endpoint, *arguments).code == 0
    return key


def revision(quiet_etcd: Etcd) -> int:
    answer = etcdctl("--endpoints", quiet_etcd.endpoint, "get", "x", "-w", "json").out
    found = re.search(rb'"revision":(\d+)', answer)
    assert found is not None
    return int(found[1])


@pytest.mark.parametrize(
    ("flags", "lines"),
    [
        ([], 10),
        (["--prev-kv"], 15),
        (["--prev-kv", "--hex"], 13),
        (["--prefix"], 10),
        (["-w", "json"], 1),
        (["-w", "json", "--prev-kv"], 1),
        (["-w", "fields", "--prev-kv"], 37),
        (["--", "sh", "-c", "env | grep ETCD_WATCH | sort"], 22),
    ],
)
def test_watch_prints_events_as_etcdctl(quiet_etcd: Etcd, key: str, flags: list[str], lines: int) -> None:
    start = str(revision(quiet_etcd) - 2)
    theirs, ours = (first_lines(who, quiet_etcd.endpoint, lines, key, "--rev", start, *flags) for who in (THEIRS, OURS))

    assert ours == theirs
    assert all(theirs), "fewer lines than expected"


@pytest.mark.parametrize(
    "arguments",
    [
        [],
        ["--", "echo", "hi"],
        ["k", "l", "--prefix"],
        ["k", "l", "--"],
        ["k", "a"],
        ["KEY", "--rev", "REV", "--", "sh", "-c", "exit 3"],
        ["KEY", "--rev", "REV", "--", "there-is-no-such-command"],
    ],
)
def test_watch_ends_with_the_same_exit_code_and_text_as_etcdctl(
    quiet_etcd: Etcd, key: str, arguments: list[str]
) -> None:
    words = [key if word == "KEY" else str(revision(quiet_etcd)) if word == "REV" else word for word in arguments]
    theirs, ours = (ended(who, quiet_etcd.endpoint, *words) for who in (THEIRS, OURS))

    assert (ours.code, ours.out, ours.err) == (theirs.code, theirs.out, theirs.err)


def test_an_unsupported_format_of_watch_is_refused_at_once(quiet_etcd: Etcd) -> None:
    """etcdctl prints the same text, but only with the first event."""
    ours = ended(OURS, quiet_etcd.endpoint, "k", "-w", "table")
    assert (ours.code, ours.err) == (4, b"Error: table not supported as output format\n")


def test_watch_from_a_compacted_revision_ends_as_with_etcdctl(quiet_etcd: Etcd, key: str) -> None:
    now = revision(quiet_etcd)
    assert etcdctl("--endpoints", quiet_etcd.endpoint, "compaction", str(now)).code == 0
    for flags in ([], ["-w", "json"]):
        theirs, ours = (ended(who, quiet_etcd.endpoint, key, "--rev", str(now - 1), *flags) for who in (THEIRS, OURS))
        assert ours == theirs


def test_watch_reads_its_key_from_the_environment(quiet_etcd: Etcd, key: str) -> None:
    for variables in ({"ETCDCTL_WATCH_KEY": key}, {"ETCDCTL_WATCH_RANGE_END": "x"}):
        theirs, ours = (ended(who, quiet_etcd.endpoint, key, **variables) for who in (THEIRS, OURS))
        assert (ours.code, ours.err) == (theirs.code, theirs.err) == (128, ours.err)


def test_watch_interactive_reads_commands_from_stdin(quiet_etcd: Etcd, key: str) -> None:
    start = revision(quiet_etcd) - 2
    lines = f"watch {key} --rev {start} --prev-kv\n".encode()
    theirs, ours = (first_lines(who, quiet_etcd.endpoint, 15, "-i", stdin=lines) for who in (THEIRS, OURS))
    assert ours == theirs

    # etcd 3.5 ignores a request for progress until the watch has caught up.
    told = first_lines(OURS, quiet_etcd.endpoint, 15, "-i", stdin=lines, then=b"progress\n")
    assert b"progress notify" in told[-1]


def test_watch_ends_when_its_output_is_closed(quiet_etcd: Etcd, key: str) -> None:
    command = [*OURS, "--endpoints", quiet_etcd.endpoint, "watch", "-i"]
    streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, env=environment(), **streams) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        process.stdin.write(f"watch {key} --rev {revision(quiet_etcd) - 2}\n".encode())
        process.stdin.flush()
        process.stdout.readline()
        process.stdout.close()
        etcdctl("--endpoints", quiet_etcd.endpoint, "put", key, "v")
        assert (process.wait(WAIT_S), process.stderr.read()) == (141, b"")


@pytest.mark.parametrize(
    "stdin",
    [b"foo\n\n", b"watch\n", b"watch k l --prefix\n", b"watch k --bogus\n", b"watch k -- \n", b"progress\n", b""],
)
def test_watch_interactive_answers_invalid_lines_as_etcdctl(quiet_etcd: Etcd, stdin: bytes) -> None:
    theirs, ours = (ended(who, quiet_etcd.endpoint, "-i", stdin=stdin) for who in (THEIRS, OURS))

    assert (ours.code, ours.out, ours.err.lower()) == (theirs.code, theirs.out, theirs.err.lower())
