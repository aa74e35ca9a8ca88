"""`raftkv check perf` and `raftkv make-mirror`, compared with etcdctl on a real etcd.

docs/glossary.md explains *namespace*. `etcd_pair` has one empty etcd for each tool.
"""

from __future__ import annotations

import os
import pty
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

import raftkv as library
from raftkv.cli.etcdctl.check import LOADS, judgement
from raftkv.lab.bench.tally import Tally
from tests.cli.conftest import Command, Etcd, etcdctl
from tests.support import wait_for

WAIT_S = 30.0

# check perf


def test_check_perf_reports_the_same_errors_as_etcdctl(etcd: Etcd, raftkv: Command) -> None:
    etcdctl("--endpoints", etcd.endpoint, "put", "/etcdctl-check-perf/k", "v")
    for words in (["check", "perf", "--load", "bad"], ["check", "perf"]):
        theirs = etcdctl("--endpoints", etcd.endpoint, *words)
        ours = raftkv("--endpoints", etcd.endpoint, *words)
        assert (ours.code, ours.out) == (theirs.code, theirs.out), words
        assert ours.err.replace(b"'", b"") == theirs.err.replace(b"'", b""), words  # etcdctl 3.4 has no quotes.


def test_check_perf_does_not_advise_deleting_the_keys_of_an_application(etcd, raftkv):
    etcdctl("--endpoints", etcd.endpoint, "put", "/there/k", "v")

    done = raftkv("--endpoints", etcd.endpoint, "check", "perf", "--prefix", "/there/")

    assert done.code == 3
    assert done.err == b'Error: prefix "/there/" has keys. Choose an unused one, such as --prefix /there/check/\n'


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize(
    ("command", "output"), [("perf", b""), ("datascale --load=l", b"Start .*\n")], ids=["perf", "datascale"]
)
def test_an_interrupted_check_deletes_its_keys_and_does_not_compact(etcd, command, output, number):
    words = ["--endpoints", etcd.endpoint, "check", *command.split(), "--prefix", "/stop/", "--auto-compact"]
    with (
        library.connect(etcd.endpoint, timeout=WAIT_S) as kv,
        subprocess.Popen([sys.executable, "-m", "raftkv", *words], stdout=subprocess.PIPE) as check,
    ):
        wait_for(lambda: kv.count(prefix="/stop/"))

        check.send_signal(number)

        assert re.fullmatch(output, check.communicate(timeout=WAIT_S)[0])
        assert check.returncode == 130
        assert kv.count(prefix="/stop/") == 0


def test_check_perf_does_not_compact_the_whole_store_for_a_namespace(raftkv, dead_endpoint):
    done = raftkv("--endpoints", dead_endpoint, "--namespace", "shop/", "check", "perf", "--auto-compact")

    assert (done.code, b"only without --namespace" in done.err) == (128, True)


def test_check_perf_prints_a_verdict_and_deletes_its_keys(etcd: Etcd, raftkv: Command) -> None:
    words = ["check", "perf", "--duration", "1s", "--prefix", "/check/", "--auto-compact", "--auto-defrag"]

    done = raftkv("--endpoints", etcd.endpoint, *words)

    lines = done.out.decode().splitlines()
    revision = re.fullmatch(r"Compacting with revision (\d+)", lines[0])
    assert revision is not None
    assert lines[1:4] == [
        f"Compacted with revision {revision[1]}",
        f'Defragmenting "{etcd.endpoint}"',
        f'Defragmented "{etcd.endpoint}"',
    ]
    for line, pattern in zip(
        lines[4:],
        (
            r"(PASS: Throughput is|FAIL: Throughput too low:) \d+ writes/s",
            r"(PASS: Slowest request took|Slowest request took too long:) \d+\.\d{6}s",
            r"(PASS: Stddev is|Stddev too high:) \d+\.\d{6}s",
            r"PASS|FAIL",
        ),
        strict=True,
    ):
        assert re.fullmatch(pattern, line), line
    assert done.code == (0 if lines[-1] == "PASS" else 1)
    assert etcdctl("--endpoints", etcd.endpoint, "get", "/check/", "--prefix").out == b""


@pytest.mark.parametrize(
    ("latencies", "error_count", "expected"),
    [
        ([0.001] * 140, 0, ["PASS: Throughput is 141 writes/s", "PASS"]),
        ([0.001] * 100, 0, ["FAIL: Throughput too low: 101 writes/s", "FAIL"]),
        ([0.001] * 149 + [0.6], 0, ["Slowest request took too long: 0.600000s", "FAIL"]),
        ([0.001, 0.4] * 75, 0, ["Stddev too high: 0.199500s", "FAIL"]),
        ([0.001] * 152, 2, ["FAIL: too many errors", "FAIL: ERROR(no) -> 2", "FAIL"]),
        ([], 0, ["FAIL: Throughput too low: 1 writes/s", "FAIL"]),
    ],
)
def test_check_perf_passes_only_if_throughput_and_latency_suffice(latencies, error_count, expected) -> None:
    puts = Tally()
    for latency_s in latencies:
        puts.add(latency_s)
    for _ in range(error_count):
        puts.add_error("failed", "no")

    lines, is_fast_enough = judgement(puts, 1.0, LOADS["s"])

    assert [line for line in lines if line in expected] == expected
    assert is_fast_enough == (lines[-1] == "PASS")


@pytest.mark.parametrize(
    ("count", "latency_s", "verdict"),
    [(300, 0.001, "INCOMPLETE"), (300, 1, "FAIL"), (200, 0.001, "FAIL"), (1, 0.001, "INCOMPLETE")],
)
def test_check_perf_does_not_pass_a_test_that_ended_early(count, latency_s, verdict):
    puts = Tally()
    for _ in range(count):
        puts.add(latency_s)

    lines, is_fast_enough = judgement(puts, 2, LOADS["s"], is_complete=False)

    assert (lines[-1], is_fast_enough, "PASS" in "".join(lines)) == (verdict, verdict != "FAIL", False)


# make-mirror


@contextmanager
def mirroring(source: Etcd, *arguments: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-m", "raftkv", "--endpoints", source.endpoint, "make-mirror", *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_until_mirrored(kv: library.Client, expected: dict[bytes, bytes]) -> None:
    end = time.monotonic() + WAIT_S
    while (found := {item.key: item.value for item in kv.range()}) != expected:
        assert time.monotonic() < end, found
        time.sleep(0.02)


@pytest.mark.long
def test_make_mirror_copies_existing_and_new_keys(etcd_pair: tuple[Etcd, Etcd]) -> None:
    source, destination = etcd_pair
    with library.connect(source.endpoint) as here, library.connect(destination.endpoint) as there:
        for number in range(300):
            here.put(f"app/{number:03}", "old")
        here.put("other", "v")
        expected = {b"copy/%03d" % number: b"old" for number in range(300)}
        with mirroring(source, "--prefix", "app/", "--dest-prefix", "copy/", destination.endpoint) as process:
            wait_until_mirrored(there, expected)
            here.txn().then(here.op.put("app/000", "new"), here.op.delete("app/001"), here.op.put("x", "y")).commit()
            del expected[b"copy/001"]
            wait_until_mirrored(there, expected | {b"copy/000": b"new"})
            here.delete(prefix="app/")  # More keys than one transaction may have.
            wait_until_mirrored(there, {})
            process.send_signal(signal.SIGINT)
            out, err = process.communicate(timeout=WAIT_S)
        assert (process.returncode, out, err) == (130, b"", b"")


def test_make_mirror_from_a_revision_on_copies_only_later_changes(etcd_pair: tuple[Etcd, Etcd]) -> None:
    source, destination = etcd_pair
    with library.connect(source.endpoint) as here, library.connect(destination.endpoint) as there:
        here.put("old", "v")
        revision = here.put("new", "v").revision
        here.txn().then(*(here.op.put(f"many/{number}", "v") for number in range(5))).commit()
        with mirroring(source, "--rev", str(revision), "--max-txn-ops", "2", destination.endpoint):
            wait_until_mirrored(there, {b"new": b"v"} | {b"many/%d" % number: b"v" for number in range(5)})


def test_make_mirror_can_add_a_prefix(etcd_pair: tuple[Etcd, Etcd]) -> None:
    source, destination = etcd_pair
    with library.connect(source.endpoint) as here, library.connect(destination.endpoint) as there:
        here.put("k", "v")
        with mirroring(source, destination.endpoint):
            wait_until_mirrored(there, {b"k": b"v"})
        with mirroring(source, "--dest-prefix", "copy/", destination.endpoint):
            wait_until_mirrored(there, {b"k": b"v", b"copy/k": b"v"})
        with mirroring(source, "--prefix", "k", "--no-dest-prefix", destination.endpoint) as process:
            _, err = process.communicate(timeout=WAIT_S)  # Its name is no longer listed.
        assert b"key is not provided" in err
        assert process.returncode == 1


def test_make_mirror_ends_when_its_output_is_closed(etcd_pair: tuple[Etcd, Etcd]) -> None:
    source, destination = etcd_pair
    impatient = "from raftkv.cli import main; from raftkv.cli.etcdctl import mirror; mirror.REPORT_S = 0.01; main()"
    read_end, write_end = os.pipe()
    os.close(read_end)

    done = subprocess.run(
        [sys.executable, "-c", impatient, "--endpoints", source.endpoint, "make-mirror", destination.endpoint],
        stdout=write_end,
        stderr=subprocess.PIPE,
        timeout=WAIT_S,
    )

    os.close(write_end)
    assert (done.returncode, done.stderr) == (141, b"")


@pytest.mark.long
def test_make_mirror_asks_for_both_passwords(dead_endpoint: str) -> None:
    ours, theirs = pty.openpty()
    words = ["--endpoints", dead_endpoint, "--user", "root", "make-mirror", "--dest-user", "bob", dead_endpoint]
    command = [sys.executable, "-m", "raftkv", *words]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True) as process:
        for question in (b"Password: ", b"Password for --dest-user bob: "):
            asked = b""
            while not asked.endswith(question):
                asked += os.read(ours, 1)
            os.write(ours, b"secret\n")
        process.kill()
    os.close(theirs)
    os.close(ours)


def test_make_mirror_reports_the_same_errors_as_etcdctl(etcd: Etcd, raftkv: Command) -> None:
    for words in (["make-mirror"], ["make-mirror", "a", "b"]):
        theirs = etcdctl("--endpoints", etcd.endpoint, *words)
        ours = raftkv("--endpoints", etcd.endpoint, *words)
        assert ours == theirs, words
    both = ["make-mirror", "--dest-prefix", "a", "--no-dest-prefix", etcd.endpoint]
    assert raftkv("--endpoints", etcd.endpoint, *both) == etcdctl("--endpoints", etcd.endpoint, *both)
