"""A plugin of pytest that forks raftkv's programs, except in tests that need real starts."""

import os
import subprocess
import sys

import pytest

from tests.forking import template
from tests.forking.forks import Forks, Templates

REAL_STARTS = (
    # Starts, and what a process reads from /proc.
    "tests/cli/serve/test_health_check.py",
    "tests/server/startup/test_node_process.py",
    "tests/server/test_tls_start.py",
    # Signals and standard streams.
    "tests/cli/etcdctl/test_protections.py",
    "tests/cli/keys/test_import.py",
    "tests/cli/test_main.py",
    "tests/server/test_stopping.py",
    # Memory and CPU time.
    "tests/benchmarks/test_compare.py",
    "tests/benchmarks/test_flatness.py",
    "tests/benchmarks/test_hiccups.py",
    "tests/benchmarks/test_local.py",
    "tests/benchmarks/test_ordinary.py",
    "tests/benchmarks/test_soak.py",
    "tests/benchmarks/test_tiny_runs.py",
    "tests/growth/",
    "tests/server/calls/test_bursts.py",
    "tests/server/calls/test_grpc_clients.py",
    "tests/year/",
    # Installation and the reaper.
    "tests/docs/test_production.py",
    "tests/system/",
    "tests/test_cluster_files.py",
    "tests/test_install.py",
)
"""These files and folders have the effect of the marker `real_starts`."""


class Switch:
    """Turns forking on or off before each test."""

    def __init__(self, forks):
        self._forks = forks
        forks.is_wanted = False

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        self._forks.is_wanted = not (item.nodeid.startswith(REAL_STARTS) or item.get_closest_marker("real_starts"))


def is_enabled():
    is_unwanted = os.environ.get("REAL_STARTS") or any(name.startswith("COVERAGE_") for name in os.environ)
    return not is_unwanted and sys.platform == "linux" and all(template.proc_areas())


def pytest_configure(config):
    config.addinivalue_line("markers", "real_starts: executes nodes and commands, instead of forking them")
    if not is_enabled():
        return
    templates, patch = Templates(), pytest.MonkeyPatch()
    forks = Forks(templates.next_for)
    patch.setattr(subprocess.Popen, "_execute_child", forks.around(subprocess.Popen._execute_child))
    config.add_cleanup(templates.close)
    config.add_cleanup(patch.undo)
    config.pluginmanager.register(Switch(forks))
