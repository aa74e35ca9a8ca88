"""A plugin of pytest that shows and saves where the time of a run goes, and begins with the longest tests."""

import csv
import os
import time
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path

import pytest

from raftkv.system.process import family_of

UNKNOWN_FILE_S = 10.0


def pytest_addoption(parser):
    parser.addoption("--folder-times", action="store_true", help="show the time of the tests in each folder")
    parser.addoption("--file-times", type=Path, metavar="PATH", help="save the wall and CPU time of each test file")


def pytest_configure(config):
    if config.getoption("--folder-times") or config.getoption("--file-times"):
        config.pluginmanager.register(Stopwatch())


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config, log):
    from tests.times.scheduler import LongestFirst  # The environments of tests/compat have no xdist.

    return LongestFirst(config, log) if config.getoption("dist") == "worksteal" else None


def file_of(case):
    return case.partition("::")[0]


def folder_of(file):
    """Return the folder directly in `tests`. A file in `tests` itself stands alone."""
    return "/".join(file.split("/")[:2])


def wall_times(path):
    """Return the seconds of each file in a saved table."""
    lines = path.read_text().splitlines() if path.exists() else []
    return {row["file"]: float(row["wall_s"]) for row in csv.DictReader(lines, delimiter="\t")}


def longest_first(cases, seconds):
    """Return the indexes of each folder's cases, beginning with the folder whose files take longest."""
    indexes, total_s = defaultdict(list), Counter()
    for index, case in enumerate(cases):
        indexes[folder_of(file_of(case))].append(index)
    for file in dict.fromkeys(map(file_of, cases)):
        total_s[folder_of(file)] += seconds.get(file, UNKNOWN_FILE_S)
    return [indexes[folder] for folder, _ in total_s.most_common()]


class Stopwatch:
    """A worker adds the CPU time to its last report of each file, and the main process sums up the reports."""

    def __init__(self):
        self._began_s = time.monotonic()
        self._counted_s = 0.0
        self._ends_file = False
        self._wall_s, self._cpu_s = Counter(), Counter()

    def pytest_collection_finish(self):
        self._counted_s = family_cpu_seconds()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item, nextitem):
        self._ends_file = nextitem is None or nextitem.path != item.path

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call):
        report = yield
        if call.when == "teardown" and self._ends_file:
            before_s, self._counted_s = self._counted_s, family_cpu_seconds()
            report.cpu_s = max(0.0, self._counted_s - before_s)
        return report

    def pytest_runtest_logreport(self, report):
        self._wall_s[file_of(report.nodeid)] += report.duration
        self._cpu_s[file_of(report.nodeid)] += getattr(report, "cpu_s", 0.0)

    def pytest_terminal_summary(self, terminalreporter, config):
        if hasattr(config, "workerinput"):
            return
        if config.getoption("--folder-times"):
            self._show(terminalreporter)
        if path := config.getoption("--file-times"):
            rows = [f"{wall_s:.1f}\t{self._cpu_s[file]:.1f}\t{file}\n" for file, wall_s in self._wall_s.most_common()]
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text("".join(["wall_s\tcpu_s\tfile\n", *rows]))

    def _show(self, terminal):
        wall_s, cpu_s = Counter(), Counter()
        for file in self._wall_s:
            wall_s[folder_of(file)] += self._wall_s[file]
            cpu_s[folder_of(file)] += self._cpu_s[file]
        terminal.section("wall and CPU seconds of all workers, by folder")
        for folder, spent_s in wall_s.most_common():
            terminal.line(f"{spent_s:7.0f}{cpu_s[folder]:7.0f}  {folder}")
        cores = cpu_s.total() / (time.monotonic() - self._began_s)
        terminal.line(f"{wall_s.total():7.0f}{cpu_s.total():7.0f}  in total: {cores:.1f} busy cores")


def family_cpu_seconds():
    """Return the CPU time of this process and its descendants, running or ended. Daemons are not counted."""
    ticks = 0
    for process in family_of(os.getpid())[1:]:
        with suppress(OSError):  # It has ended, or the system has no /proc.
            ticks += sum(map(int, Path(f"/proc/{process.pid}/stat").read_bytes().rpartition(b")")[2].split()[11:15]))
    return sum(os.times()[:4]) + ticks / os.sysconf("SC_CLK_TCK")
