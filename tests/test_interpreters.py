"""The newest Python that the manual names, as conda-forge builds it: with old C headers, like most builds outside
distributions.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.compat.packages import HOME, FetchError, create_once, run
from tests.needs import missing

pytestmark = pytest.mark.before_release

PYTHON = "python=3.15"
FOLDER = HOME / "newest-python"
MAKE = ("make", f"VENV={FOLDER / 'venv'}", f"PYTHON={FOLDER / 'environment/bin/python'}")
TESTS = "tests/client tests/testing"
"""Areas in which interpreters differ: threads, forks, processes, sockets and warnings."""
OUR_RUN = ("MAKEFLAGS", "MAKELEVEL", "MFLAGS", "PYTEST_ADDOPTS", "PYTEST_CURRENT_TEST", "PYTEST_XDIST_WORKER")


def make(*words: str) -> None:
    """Run make without the environment of a running make or pytest."""
    environment = {name: value for name, value in os.environ.items() if name not in OUR_RUN}
    root = Path(__file__).parents[1]
    done = subprocess.run([*MAKE, *words], cwd=root, env=environment, capture_output=True, text=True, timeout=1800)
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-2000:]


@pytest.fixture(scope="module")
def _newest_python() -> None:
    command = ["micromamba", "create", "-y", "-q", "-p", str(FOLDER / "environment"), "-c", "conda-forge", PYTHON]
    try:
        create_once(FOLDER, PYTHON, lambda: run(command, FOLDER))
    except FetchError as error:
        missing(f"no {PYTHON} from conda-forge: {error}")
    make("setup")


@pytest.mark.usefixtures("_newest_python")
def test_the_client_keeps_its_promises_on_the_newest_python() -> None:
    """`compiled` would compile the whole tree, of which these tests import a small part."""
    make("--assume-old=compiled", "test", "WORKERS=0", "ARGS=tests/client/promises")


@pytest.mark.usefixtures("_newest_python")
def test_clusters_and_clients_run_on_the_newest_python() -> None:
    make("test", "WORKERS=2", f"ARGS={TESTS} -m 'not before_release'")
