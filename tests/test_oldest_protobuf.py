"""The clients and the commands on the oldest protobuf that raftkv installs with."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compat.packages import HOME, create_once, run

pytestmark = pytest.mark.long

ROOT = Path(__file__).parents[1]
(OLDEST,) = re.findall(r'"protobuf>=([\d.]+),', (ROOT / "pyproject.toml").read_text())
TESTS = [
    "tests/client/test_calls.py",
    "tests/client/test_conveniences.py",
    "tests/client/test_transact.py",
    "tests/client/test_lock.py",
    "tests/client/test_watch.py",
    "tests/client/test_namespace.py",
    "tests/cli/test_printers.py",
]


@pytest.fixture(scope="module")
def python():
    """Runs Python with that protobuf, and returns its output. Child processes get the same protobuf."""
    folder = HOME / "oldest-protobuf"
    packages = folder / "packages"
    command = [sys.executable, "-m", "pip", "install", "-qU", "--target", str(packages), f"protobuf=={OLDEST}"]
    create_once(folder, OLDEST, lambda: run(command, folder))
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}

    def output(*arguments):
        variables = environment | {"PYTHONPATH": str(packages)}
        done = subprocess.run([sys.executable, *arguments], cwd=ROOT, env=variables, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-2000:]
        return done.stdout

    assert output("-c", "import google.protobuf as p; print(p.__version__)") == f"{OLDEST}\n"
    return output


def test_quick_tests_of_clients_and_commands_pass_on_the_oldest_protobuf(python):
    assert " passed" in python("-m", "pytest", "-q", "-m", "not long", *TESTS)


@pytest.mark.before_release
def test_all_quick_tests_of_the_clients_pass_on_the_oldest_protobuf(python):
    assert " passed" in python("-m", "pytest", "-q", "-m", "not long", "tests/client")
