"""`raftkv lease|lock|elect` compared with etcdctl on the same real etcd: equal output, equal exit codes, and no keys
left.

`quiet_etcd` is an etcd in which no lease expires.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.cli.conftest import Command, Etcd, Outcome, etcdctl

pytestmark = pytest.mark.long

WAIT_S = 60.0
OURS = [sys.executable, "-m", "raftkv"]
THEIRS = ["etcdctl"]


def environment() -> dict[str, str]:
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("ETCDCTL_", "RAFTKV_"))}
    return kept | {"ETCDCTL_API": "3", "PYTHONPATH": str(Path(__file__).parents[3])}


def ids_out(text: bytes) -> bytes:
    """The output with lease ids replaced by a word, also as numbers and in base64 keys."""
    text = re.sub(rb"\b[0-9a-f]{9,}\b", b"ID", text)
    return re.sub(rb'"key":"[^"]*"|"revision":\d+|_revision":\d+|Revision" : \d+|REV=\d+', b"N", text)


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex[:9]


@pytest.fixture
def lease(quiet_etcd: Etcd) -> Iterator[str]:
    granted = etcdctl("--endpoints", quiet_etcd.endpoint, "lease", "grant", "1000").out.split()[1].decode()
    yield granted
    etcdctl("--endpoints", quiet_etcd.endpoint, "lease", "revoke", granted)


@pytest.mark.parametrize("write_out", ["simple", "json", "fields"])
def test_lease_commands_print_the_same_as_with_etcdctl(
    quiet_etcd: Etcd, raftkv: Command, lease: str, write_out: str
) -> None:
    assert raftkv("--endpoints", quiet_etcd.endpoint, "put", f"of/{lease}", "v", f"--lease={lease}").code == 0
    for arguments in (
        ["timetolive", lease],
        ["timetolive", lease, "--keys"],
        ["timetolive", "123"],
        ["keep-alive", "--once", lease],
        ["keep-alive", "--once", "123"],
        ["list"],
        ["grant", "1000"],
        ["revoke", "123"],
    ):
        flags = ["--endpoints", quiet_etcd.endpoint, "lease", *arguments, "-w", write_out]
        theirs, ours = etcdctl(*flags), raftkv(*flags)
        if arguments[0] == "grant" and theirs.code == 0 and write_out == "simple":
            for granted in (theirs, ours):
                etcdctl("--endpoints", quiet_etcd.endpoint, "lease", "revoke", granted.out.split()[1].decode())
        if arguments[0] == "list":  # etcd lists leases in any order.
            assert sorted(ours.out.split()) == sorted(theirs.out.split()) or write_out == "json"
            assert ours.code == theirs.code
            continue
        assert (ours.code, _times_out(ids_out(ours.out))) == (theirs.code, _times_out(ids_out(theirs.out))), arguments


def _times_out(text: bytes) -> bytes:
    return re.sub(rb'remaining\(\d+s\)|"ttl":\d+|"TTL" : \d+', b"TIME", text)


def test_an_unsupported_format_of_lease_revoke_revokes_nothing(quiet_etcd: Etcd, raftkv: Command, lease: str) -> None:
    """etcdctl revokes the lease before it reports the format."""
    refused = raftkv("--endpoints", quiet_etcd.endpoint, "lease", "revoke", lease, "-w", "table")

    assert (refused.code, refused.err) == (4, b"Error: table not supported as output format\n")
    assert b"granted with" in raftkv("--endpoints", quiet_etcd.endpoint, "lease", "timetolive", lease).out


@pytest.mark.parametrize(
    "arguments",
    [
        ["grant"],
        ["grant", "99999999999"],
        ["revoke"],
        ["revoke", "123"],
        ["timetolive"],
        ["keep-alive"],
        ["keep-alive", "123"],
    ],
)
def test_an_invalid_lease_id_is_refused_with_etcdctls_text(etcd: Etcd, raftkv: Command, arguments: list[str]) -> None:
    theirs, ours = (run("--endpoints", etcd.endpoint, "lease", *arguments) for run in (etcdctl, raftkv))

    assert (ours.code, ours.out) == (theirs.code, theirs.out)
    assert ours.err.splitlines()[-1:] == theirs.err.splitlines()[-1:]


@pytest.mark.parametrize("words", ["grant 5m", f"grant {'9' * 30}", "revoke zz", "timetolive zz", "keep-alive zz"])
def test_a_malformed_number_has_etcdctls_exit_code_and_says_what_is_allowed(etcd, raftkv, words):
    theirs, ours = (run("--endpoints", etcd.endpoint, "lease", *words.split()) for run in (etcdctl, raftkv))

    assert (ours.code, ours.out) == (theirs.code, theirs.out)
    assert f'"{words.split()[1]}"; allowed: a '.encode() in ours.err


@contextmanager
def started(program: list[str], endpoint: str, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [*program, "--endpoints", endpoint, *arguments]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, stdin=subprocess.DEVNULL, env=environment(), bufsize=0
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def ended(process: subprocess.Popen[bytes]) -> Outcome:
    out, err = process.communicate(timeout=WAIT_S)
    return Outcome(process.returncode, ids_out(out), ids_out(err))


def keys(etcd: Etcd, name: str) -> list[str]:
    flags = ["get", f"{name}/", "--prefix", "--keys-only"]
    return etcdctl("--endpoints", etcd.endpoint, *flags).out.decode().split()


def wait_for_keys(etcd: Etcd, name: str, count: int) -> list[str]:
    deadline = time.monotonic() + WAIT_S
    while len(found := keys(etcd, name)) != count:
        assert time.monotonic() < deadline, found
        time.sleep(0.05)
    return found


@pytest.mark.parametrize(
    "arguments",
    [
        ["lock"],
        ["lock", "NAME", "true"],
        ["lock", "NAME", "false"],
        ["lock", "NAME", "there-is-no-such-command"],
        ["lock", "NAME", "/etc/passwd"],
        ["lock", "--ttl=0", "NAME", "true"],
        ["lock", "NAME", "--", "sh", "-c", "env | grep ETCD_LOCK; cat; echo told >&2"],
        ["elect"],
        ["elect", "NAME"],
        ["elect", "-l", "NAME", "me"],
        ["elect", "a", "b", "c"],
    ],
)
def test_lock_and_elect_end_with_the_same_output_as_etcdctl(etcd: Etcd, name: str, arguments: list[str]) -> None:
    words = [name if word == "NAME" else word for word in arguments]
    outcomes = []
    for program in (THEIRS, OURS):
        with started(program, etcd.endpoint, *words) as process:
            outcomes.append(ended(process))
    assert outcomes[1] == outcomes[0]
    assert keys(etcd, name) == []


def test_lock_returns_the_exit_code_of_its_command(etcd: Etcd, name: str) -> None:
    """etcdctl 3.4 prints the same text, but always exits with 1."""
    for script, code, words in (("exit 7", 7, b"exit status 7"), ("kill -9 $$", 255, b"signal: killed")):
        with started(OURS, etcd.endpoint, "lock", name, "--", "sh", "-c", script) as process:
            assert ended(process) == Outcome(code, b"", b"Error: " + words + b"\n")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("arguments", [["lock", "NAME"], ["elect", "NAME", "me", "-w", "json"]])
def test_a_signal_releases_a_held_lock_or_election(
    etcd: Etcd, name: str, arguments: list[str], number: signal.Signals
) -> None:
    words = [name if word == "NAME" else word for word in arguments]
    outcomes = []
    for program in (THEIRS, OURS):
        with started(program, etcd.endpoint, *words) as process:
            assert process.stdout is not None
            first = ids_out(process.stdout.readline())
            process.send_signal(number)
            outcomes.append((first, ended(process)))
        assert keys(etcd, name) == []
    assert outcomes[1] == outcomes[0]


@pytest.mark.parametrize("arguments", [["lock", "NAME"], ["elect", "NAME", "me"]])
def test_a_signal_removes_a_waiting_lock_command_from_the_queue(etcd: Etcd, name: str, arguments: list[str]) -> None:
    words = [name if word == "NAME" else word for word in arguments]
    with started(THEIRS, etcd.endpoint, *words):
        (held,) = wait_for_keys(etcd, name, 1)
        with started(OURS, etcd.endpoint, *words) as waiting:
            wait_for_keys(etcd, name, 2)
            waiting.send_signal(signal.SIGINT)
            assert ended(waiting) == Outcome(1, b"", b"Error: context canceled\n")
        assert keys(etcd, name) == [held]


def test_etcdctl_waits_for_a_lock_held_by_raftkv_lock(etcd: Etcd, name: str) -> None:
    with started(OURS, etcd.endpoint, "lock", name) as holder:
        wait_for_keys(etcd, name, 1)
        with started(THEIRS, etcd.endpoint, "lock", name, "echo", "mine") as waiting:
            wait_for_keys(etcd, name, 2)
            assert waiting.poll() is None
            holder.send_signal(signal.SIGTERM)
            assert ended(waiting) == Outcome(0, b"mine\n", b"")


def test_lock_ends_when_its_lease_is_revoked(etcd: Etcd, name: str) -> None:
    with started(OURS, etcd.endpoint, "lock", "--ttl=3", name) as holder:
        (held,) = wait_for_keys(etcd, name, 1)
        assert holder.stdout is not None
        assert holder.stdout.readline() == f"{held}\n".encode()
        etcdctl("--endpoints", etcd.endpoint, "lease", "revoke", held.rpartition("/")[2])
        assert ended(holder) == Outcome(1, b"\n", b"Error: session expired\n")


@pytest.mark.parametrize("write_out", ["simple", "json", "fields"])
def test_elect_listen_prints_the_same_as_with_etcdctl(etcd: Etcd, name: str, write_out: str) -> None:
    with started(THEIRS, etcd.endpoint, "elect", name, "me"):
        wait_for_keys(etcd, name, 1)
        shown = []
        for program in (THEIRS, OURS):
            with started(program, etcd.endpoint, "elect", "-l", name, "-w", write_out) as audience:
                assert audience.stdout is not None
                lines = {"simple": 2, "json": 1, "fields": 12}[write_out]
                # Without revisions, which may change between the two when leases of other tests expire.
                first = ids_out(b"".join(audience.stdout.readline() for _ in range(lines)))
                audience.send_signal(signal.SIGINT)
                shown.append((first, ended(audience)))
    assert shown[1] == shown[0]


@pytest.mark.parametrize("arguments", [["lock", "NAME"], ["elect", "NAME", "me"]])
def test_deleting_the_key_of_a_holder_ends_its_command(etcd: Etcd, name: str, arguments: list[str]) -> None:
    words = [name if word == "NAME" else word for word in arguments]
    with started(OURS, etcd.endpoint, *words) as process:
        assert process.stdout is not None
        assert process.stdout.readline()
        etcdctl("--endpoints", etcd.endpoint, "del", "--prefix", f"{name}/")

        outcome = ended(process)

    assert (outcome.code, outcome.err.splitlines()[-1][-15:]) == (1, b"session expired")
