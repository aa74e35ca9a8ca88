"""A plugin of pytest: `--folder-times` shows where the time of a run goes."""

from collections import Counter


def pytest_addoption(parser):
    parser.addoption("--folder-times", action="store_true", help="show the time of the tests in each folder")


def pytest_terminal_summary(terminalreporter, config):
    if not config.getoption("--folder-times"):
        return
    seconds = Counter()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if hasattr(report, "duration"):
                seconds["/".join(report.nodeid.partition("::")[0].split("/")[:-1][:2])] += report.duration
    terminalreporter.section("seconds of all workers, by folder")
    for folder, spent_s in seconds.most_common():
        terminalreporter.line(f"{spent_s:7.0f}  {folder}")
