"""The manual's settings for Django's tests keep them away from the real store.

`node` is the address of a one-node cluster.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import raftkv
from tests.support import PROGRAM_S

MANUAL = Path(__file__).parents[2] / "docs/frameworks.md"
SETTINGS = """
import os
REAL = os.environ["RAFTKV_ENDPOINTS"]
CACHES = {"default": {"BACKEND": "raftkv.adapters.django.cache.RaftkvCache", "LOCATION": REAL}}
TASKS = {"default": {"BACKEND": "raftkv.adapters.django.tasks.RaftkvBackend", "OPTIONS": {"endpoints": REAL}}}
"""
TESTS = """
import unittest, django, raftkv
django.setup()
from django.core.cache import cache
from django_tasks import task

@task
def delete_user(number):
    return number

class Test(unittest.TestCase):
    def test_all(self):
        cache.set("menu", "soup")
        assert delete_user.enqueue(1).return_value == 1
        with raftkv.member("data") as first, raftkv.connect() as second:
            first.put("mode", "blue")
            assert second.exists("mode")
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "success"), [("django test", "Ran 1 test"), ("unittest", "Ran 1 test"), ("pytest", "1 passed")]
)
def test_the_tests_of_a_project_write_nothing_to_its_store(
    kv: raftkv.Client, node: str, tmp_path: Path, command: str, success: str
) -> None:
    recipe = MANUAL.read_text().split("## Testing a Django project")[1].split("```")[1].removeprefix("py")
    (tmp_path / "settings.py").write_text(SETTINGS + recipe.replace("django.tasks", "django_tasks"))
    (tmp_path / "test_shop.py").write_text(TESTS)
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}

    done = subprocess.run(
        [sys.executable, "-m", *command.split()],
        cwd=tmp_path,
        env=inherited | {"RAFTKV_ENDPOINTS": node, "DJANGO_SETTINGS_MODULE": "settings"},
        capture_output=True,
        text=True,
        timeout=PROGRAM_S,
    )

    assert (done.returncode, success in done.stdout + done.stderr) == (0, True), done
    assert (kv.count(prefix=""), (tmp_path / "data").exists()) == (0, False)
