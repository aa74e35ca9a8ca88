"""A log that blocks, fills up or vanishes costs only lines."""

import os
import shutil
import subprocess
import sys

import pytest

from raftkv.system import log_output
from raftkv.system.log_output import LogFile, LogOutput
from tests.hanging import full_pipe
from tests.support import wait_for

CRASH = """
import logging, warnings
from raftkv.system.log_output import unblock_stream
unblock_stream("stderr")
warnings.warn("a warning")
for number in range(2000):
    logging.getLogger("asyncio").error("line %d", number)
raise RuntimeError("the reason")
"""


def write(output, text):
    output.write(text)
    assert output.drain(20)


def test_a_blocked_log_keeps_the_newest_lines_and_counts_the_others(monkeypatch):
    monkeypatch.setattr(log_output, "WAITING_BYTES_MAX", 40)
    monkeypatch.setattr(log_output, "BLOCKED_S", 0)
    with full_pipe() as (reader, writer), LogOutput("pipe", writer.fileno) as output:
        output.write("first\n")
        wait_for(lambda: output.trouble == "it blocks")
        for number in range(1000):
            output.write(f"{number:03}\n")

        lines = filter(None, map(str.strip, reader))

        expected = ["first", "dropped 990 log lines for pipe: it was blocked", *map(str, range(990, 1000))]
        assert [next(lines) for _ in expected] == expected
        wait_for(lambda: not output.trouble)


def test_a_full_non_blocking_pipe_loses_no_line():
    with full_pipe() as (reader, writer), LogOutput("pipe", writer.fileno) as output:
        os.set_blocking(writer.fileno(), False)
        output.write("late\n")

        assert next(filter(str.strip, reader)) == "late\n"


def test_a_log_whose_directory_returns_reports_the_lost_lines_by_itself(tmp_path):
    path = tmp_path / "logs" / "log"
    path.parent.mkdir()
    with LogOutput("log", LogFile(path).descriptor) as output:
        shutil.rmtree(path.parent)
        write(output, "one\ntwo\n")
        path.parent.mkdir()

        wait_for(lambda: path.exists() and path.read_text())

    assert path.read_text() == "dropped 2 log lines for log: no such file or directory\n"


def test_a_log_on_a_full_disk_counts_its_lines():
    with LogOutput("log", LogFile("/dev/full").descriptor) as output:
        write(output, "one\n")
        write(output, "two\n")

        assert (output.dropped_count, output.trouble) == (2, "no space left on device")


def test_a_rotated_log_is_created_again(tmp_path):
    with LogOutput("log", LogFile(tmp_path / "log").descriptor) as output:
        write(output, "old\n")
        (tmp_path / "log").rename(tmp_path / "log.1")
        write(output, "new\n")

    assert [(tmp_path / name).read_text() for name in ("log.1", "log")] == ["old\n", "new\n"]


def test_lines_wait_for_a_log_that_hangs_at_the_start(tmp_path, monkeypatch):
    monkeypatch.setattr(log_output, "BLOCKED_S", 0.01)
    os.mkfifo(tmp_path / "log")
    with LogOutput("log", LogFile(tmp_path / "log").descriptor) as output:
        output.write("early\n")

        with (tmp_path / "log").open() as reader:
            assert reader.readline() == "early\n"


def test_all_lines_and_the_reason_for_a_crash_precede_the_exit():
    done = subprocess.run([sys.executable, "-c", CRASH], capture_output=True, text=True, timeout=30, check=False)

    assert "".join(f"line {number}\n" for number in range(2000)) in done.stderr
    assert done.stderr.endswith("RuntimeError: the reason\n")


@pytest.mark.long
def test_a_process_with_a_blocked_stderr_ends_after_a_crash():
    with full_pipe() as (_, writer):
        assert subprocess.run([sys.executable, "-c", CRASH], stderr=writer, timeout=30, check=False).returncode == 1
