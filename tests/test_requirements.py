"""The pinned dependencies."""

import re
from pathlib import Path


def pins(name):
    return set(re.findall(r"^\S+==\S+", (Path(__file__).parent.parent / name).read_text(), re.MULTILINE))


def test_the_demo_runs_on_the_versions_that_the_tests_use():
    assert set() < pins("requirements-demo.lock") < pins("requirements.lock")
