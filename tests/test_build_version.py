"""Each build has its own version, and later builds have higher ones, wherever the source code comes from."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.version import Version

import raftkv
from raftkv.build_version import RELEASE, build_version
from tests.needs import needs

pytestmark = needs("git")

ROOT = Path(__file__).parent.parent
IDENTITY = {"GIT_AUTHOR_NAME": "a", "GIT_AUTHOR_EMAIL": "a@b", "GIT_COMMITTER_NAME": "a", "GIT_COMMITTER_EMAIL": "a@b"}


def git(directory: Path, *words: str) -> None:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")} | IDENTITY
    subprocess.run(["git", "-C", str(directory), *words], check=True, capture_output=True, env=environment)


@pytest.fixture
def package(tmp_path: Path) -> Path:
    """A repository with one commit."""
    package = tmp_path / "checkout" / "raftkv"
    package.mkdir(parents=True)
    change(package, "first")
    git(package.parent, "init", "-q")
    commit(package)
    return package


def change(package: Path, text: str) -> None:
    (package / "code.py").write_text(f"# {text}\n")


def commit(package: Path) -> None:
    git(package.parent, "add", ".")
    git(package.parent, "commit", "-qm", "change")


def test_each_commit_has_a_higher_version_than_the_last_one(package: Path) -> None:
    versions = [build_version(package)]
    for number in range(3):  # All within a second.
        change(package, str(number))
        commit(package)
        versions.append(build_version(package))

    assert sorted(set(map(Version, versions))) == list(map(Version, versions))
    assert Version(versions[0]) > Version("0.1.0")


def test_a_change_that_is_not_committed_has_a_higher_version(package: Path) -> None:
    before = build_version(package)

    change(package, "changed")

    assert Version(build_version(package)) > Version(before)


def test_the_tagged_commit_has_the_plain_version_and_later_builds_sort_after_it(package):
    git(package.parent, "tag", f"v{RELEASE}")
    assert build_version(package) == RELEASE

    change(package, "later")
    assert Version(build_version(package)) > Version(RELEASE)
    commit(package)
    assert Version(build_version(package)) > Version(RELEASE)


def test_the_package_has_its_version():
    assert Version(raftkv.__version__).public.partition(".post")[0] == RELEASE


def test_a_shallow_clone_has_the_version_of_the_whole_one(package: Path, tmp_path: Path) -> None:
    shallow = tmp_path / "shallow"

    git(tmp_path, "clone", "-q", "--depth=1", f"file://{package.parent}", str(shallow))

    assert build_version(shallow / "raftkv") == build_version(package)


def test_a_copy_without_a_repository_has_a_version_that_grows(package: Path, tmp_path: Path) -> None:
    copy = Path(shutil.copytree(package, tmp_path / "copy" / "raftkv"))
    before = build_version(copy)

    os.utime(copy / "code.py", (2_000_000_000, 2_000_000_000))

    assert Version("0.1.0") < Version(before) < Version(build_version(copy))


def test_a_wheel_and_a_source_distribution_know_their_version(package: Path, tmp_path: Path) -> None:
    """Built by setuptools as pip does it, from a repository with the project file of raftkv."""
    for name in (
        "pyproject.toml",
        "README.md",
        "LICENSE",
        "raftkv/__init__.py",
        "raftkv/version.py",
        "raftkv/build_version.py",
    ):
        shutil.copy(ROOT / name, package.parent / name)
    commit(package)
    expected = build_version(package)
    build = "from setuptools import build_meta as b; import sys; print(getattr(b, 'build_' + sys.argv[1])(sys.argv[2]))"

    for kind in ("sdist", "wheel"):
        subprocess.run(
            [sys.executable, "-c", build, kind, str(tmp_path)], check=True, capture_output=True, cwd=package.parent
        )
    (tmp_path / "sdist").mkdir()
    subprocess.run(["tar", "-xzf", next(tmp_path.glob("*.tar.gz"))], cwd=tmp_path / "sdist", check=True)
    shutil.unpack_archive(next(tmp_path.glob("*.whl")), tmp_path / "wheel", "zip")

    (unpacked,) = (tmp_path / "sdist").iterdir()
    assert build_version(unpacked / "raftkv") == build_version(tmp_path / "wheel" / "raftkv") == expected
    assert expected in next(tmp_path.glob("*.whl")).name
