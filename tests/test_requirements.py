"""The allowed and the pinned versions of dependencies."""

import re
import tomllib
from pathlib import Path

import yaml
from packaging.requirements import Requirement

from tests.parts import PARTS
from tests.pinned import pins

ROOT = Path(__file__).parents[1]


def test_the_demo_and_installations_run_on_the_versions_that_the_tests_use():
    assert set() < pins("raftkv/install/server.lock") < pins("requirements.lock")


def test_the_hosted_workflow_runs_each_supported_python_and_each_part():
    jobs = yaml.safe_load((ROOT / ".github/workflows/test.yml").read_text())["jobs"]
    supported = re.findall(r"Python :: (3\.\d+)", (ROOT / "pyproject.toml").read_text())

    assert jobs["python"]["strategy"]["matrix"]["python"] == supported
    assert jobs["part"]["strategy"]["matrix"]["part"] == list(PARTS)


def test_lmdb_versions_that_crash_a_node_are_excluded() -> None:
    """jnwatson/py-lmdb: issues 431 (2.1.0) and 475 (2.2.0, 2.2.1)."""
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    versions = ["1.6.2", "2.0.0", "2.1.0", "2.1.1", "2.2.0", "2.2.1", "2.3.0", "3.0.0", "4.0.0"]

    allowed = {
        extra: list(requirement.specifier.filter(versions))
        for extra, texts in extras.items()
        for requirement in map(Requirement, texts)
        if requirement.name == "lmdb"
    }

    assert allowed == {"server": ["1.6.2", "2.0.0", "2.1.1", "2.3.0", "3.0.0"]}


def test_the_entry_point_for_tracing_has_the_extra_that_opentelemetry_1_27_asks_for():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]

    assert "opentelemetry_instrumentor" in project["entry-points"]
    assert project["optional-dependencies"]["instruments"] == []


def test_only_tested_versions_of_uvloop_are_allowed():
    """TLS handshakes use a method that any later version might remove."""
    server = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]["server"]
    (uvloop,) = (one for one in map(Requirement, server) if one.name == "uvloop")
    tested = ["0.21.0", "0.22.1", "0.23.0", "0.24.0"]

    assert list(uvloop.specifier.filter(["0.20.0", *tested, "0.24.1", "0.25.0"])) == tested
