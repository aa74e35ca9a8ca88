"""Programs of other projects that tests need, and the report of skipped tests. A plugin of pytest.

`make test` uses none of these programs, so its result does not depend on what is installed. A test that needs one is
marked with `needs`, or uses the fixture `needs_etcd`. Both move it to `make test-long`. There, a missing program skips
the test, unless the environment variable CI is set, which makes every skip an error.

Any other test that can be skipped, for example without root or IPv6, moves to `make test-long`, too.
"""

from __future__ import annotations

import inspect
import os
import shutil
from collections import Counter
from collections.abc import Callable
from functools import cache
from typing import NoReturn

import pytest

PACKAGES = {
    "catatonit": "Debian: catatonit",
    "chromedriver": "Debian: chromium-driver",
    "chromium": "Debian: chromium",
    "curl": "Debian: curl",
    "debootstrap": "Debian: debootstrap",
    "etcd": "Debian: etcd-server",
    "etcdctl": "Debian: etcd-client",
    "git": "Debian: git",
    "go": "Debian: golang-go golang-etcd-server-dev",
    "h2load": "Debian: nghttp2-client",
    "haproxy": "Debian: haproxy",
    "ip": "Debian: iproute2",
    "iptables": "Debian: iptables",
    "nft": "Debian: nftables",
    "minio": "conda-forge: minio-server",
    "mkfs.ext4": "Debian: e2fsprogs",
    "mount": "Debian: mount",
    "nginx": "Debian: nginx-light",
    "node": "Debian: nodejs",
    "npm": "Debian: npm",
    "nsenter": "Debian: util-linux",
    "openssl": "Debian: openssl",
    "pg_config": "Debian: postgresql",
    "pk12util": "Debian: libnss3-tools",
    "podman": "Debian: podman netavark aardvark-dns",
    "prometheus": "Debian: prometheus",
    "promtool": "Debian: prometheus",
    "ps": "Debian: procps",
    "runc": "Debian: runc",
    "strace": "Debian: strace",
    "systemd-analyze": "Debian: systemd",
    "systemd-nspawn": "Debian: systemd-container",
    "unshare": "Debian: util-linux",
    "wine": "Debian: wine wine64",
}
"""The source of each program."""

_short_test: str | None = None
"""The name of the running test, if it belongs to `make test`."""


def needs(*programs: str) -> pytest.MarkDecorator:
    """Mark a test, or one of its parameters, that runs these programs."""
    assert set(programs) <= set(PACKAGES), f"add to PACKAGES: {set(programs) - set(PACKAGES)}"
    return pytest.mark.needs(*programs)


@pytest.fixture(scope="session")
def needs_etcd() -> None:
    """Has the effect of `needs("etcd")` on all tests that use it through another fixture."""
    require("etcd")


def require(program: str) -> str:
    """Return the path of a program, or end the test because it is not installed."""
    if _short_test is not None:
        pytest.fail(f'{_short_test} runs {program}: mark it with needs("{program}")', pytrace=False)
    return shutil.which(program) or missing(f"{program} is not installed ({PACKAGES[program]})")


def missing(reason: str) -> NoReturn:
    """End a test that lacks a program."""
    pytest.skip(reason)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    report = yield
    if report.skipped and not hasattr(report, "wasxfail") and os.environ.get("CI"):
        report.outcome = "failed"
        report.longrepr = f"{report.longrepr[2].removeprefix('Skipped: ')}; with CI set, no test may be skipped"
    return report


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "needs(*programs): runs programs of other projects; implies `long`")


def pytest_itemcollected(item: pytest.Function) -> None:
    if item.get_closest_marker("needs") or "needs_etcd" in item.fixturenames or _can_be_skipped(item):
        item.add_marker(pytest.mark.long)


def _can_be_skipped(item: pytest.Function) -> bool:
    """Look at its markers, its own code, and that of its fixtures."""
    if item.get_closest_marker("skipif") or item.get_closest_marker("skip"):
        return True
    fixtures = [found[-1].func for found in item._fixtureinfo.name2fixturedefs.values()]
    return any(map(_calls_skip, [item.function, *fixtures]))


@cache
def _calls_skip(function: Callable[..., object]) -> bool:
    function = inspect.unwrap(function)
    names = set(function.__code__.co_names)
    if "pytest" in names and not names.isdisjoint({"skip", "importorskip"}):
        return True
    return "missing" in names and function.__globals__.get("missing") is missing


def pytest_runtest_setup(item: pytest.Item) -> None:
    global _short_test
    _short_test = None if item.get_closest_marker("long") else item.name
    for mark in item.iter_markers("needs"):
        for program in mark.args:
            require(program)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print one line for each reason of a skip, where pytest would print one for each test."""
    skipped = terminalreporter.stats.get("skipped", [])
    reasons = Counter(report.longrepr[2].removeprefix("Skipped: ") for report in skipped)
    if reasons:
        terminalreporter.section("skipped tests", yellow=True)
    for reason, count in reasons.most_common():
        terminalreporter.line(f"{count:5}  {reason}")
