"""Processes of an application work together while some of them run another release.

The *wrapper* is `raftkv lock --service`, and its *guard* is the child process that runs the service.
"""

import shutil
import subprocess

import pytest

from tests.versions.releases import Version

pytestmark = [pytest.mark.long, pytest.mark.parametrize("is_upgrade", [True, False], ids=["upgrade", "rollback"])]

WRAPPER = """
import os, sys
from raftkv.system.guard.wrapper import Guard
os.rename(sys.argv[1], "replaced")
os.rename("next", sys.argv[1])
with Guard(is_service=True) as guard:
    guard.wait_until_ready()
    print(guard.run(["sh", "-c", "exit 3"], os.environb, left_s=lambda: 60, grace_s=1, on_lost=print).status)
"""
DUMP = """
import pickle, raftkv
print(pickle.dumps(raftkv.connect("127.0.0.1:1", user="shop", password="secret")).hex())
"""
LOAD = """
import pickle, sys, raftkv
with pickle.loads(bytes.fromhex(sys.argv[1])) as kv:
    print(isinstance(kv, raftkv.Client))
"""


def output_of(version, program, *arguments, cwd=None):
    command = [*version.python, "-c", program, *arguments]
    return subprocess.check_output(command, cwd=cwd, text=True, timeout=60).strip()


def test_a_wrapper_of_a_service_works_with_the_guard_of_the_files_that_replace_its_own(
    last_release, current_version, is_upgrade, tmp_path
):
    first, second = (last_release, current_version) if is_upgrade else (current_version, last_release)
    installed = shutil.copytree(first.directory / "raftkv", tmp_path / "site/raftkv")
    shutil.copytree(second.directory / "raftkv", tmp_path / "next")

    assert output_of(Version(installed.parent, first.cluster_version), WRAPPER, installed, cwd=tmp_path) == "3"


def test_a_worker_loads_a_client_with_a_user_that_another_release_has_pickled(
    last_release, current_version, is_upgrade
):
    first, second = (last_release, current_version) if is_upgrade else (current_version, last_release)

    assert output_of(second, LOAD, output_of(first, DUMP)) == "True"
