"""The releases of raftkv, and their code from the history of this repository."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path
from typing import Final

import pytest

from tests.needs import missing
from tests.rotation import SHARE

ROOT: Final = Path(__file__).parents[2]
PROGRAMS: Final = Path(__file__).with_name("programs")


@dataclass(frozen=True)
class Release:
    """A released commit, and the highest cluster version that it supports.

    An interim build stands for a cluster version that no release has as its highest. It takes part in the tests of
    upgrades, data and protocols, but not in those of single features (`since`).
    """

    commit: str
    cluster_version: int
    is_interim: bool = False

    def __str__(self) -> str:
        return self.commit[:7]


RELEASES: Final = (
    Release("15439ec90da1714a03a89eb170bd6960e55f184f", cluster_version=1),
    Release("efda7436c3ad92bbd8af8768611e31e44be4c0a9", cluster_version=4),
    Release("55c204a5bf6c3350aa5b1de561181624b0580cd3", cluster_version=6),
    Release("0084042de66f8a28dd6f31dc1494429989e9987a", cluster_version=7, is_interim=True),
    Release("d7366b5ea0dc0259e437c1c78224662182fb03fb", cluster_version=8),
    Release("54958688306a3f96b61778c2abbccdca0f02c2c4", cluster_version=9),
    Release("1c5800b35dec9364649252281511200d6af65c01", cluster_version=10),
    Release("66b62488ba4b028bfb8d9a71681970d7a33b4cd6", cluster_version=10),
    Release("99ab184a1efbbcb561f54c5e5e36abc8f36a2b2c", cluster_version=10),
    Release("63fb11deb81f81386decb16f3c0c36469c346214", cluster_version=10),
    Release("b317cf680e37c706dbbc82fbfb4f01307a684f4e", cluster_version=10),
    Release("f1a54a225d4d960ee7d4a2db96150927ea147b0e", cluster_version=11),
    Release("7182cf2db29282fcaefbefecff74ff97cde4cdfd", cluster_version=11),
    Release("559f399adebfcc0dc43016eac520e1655e3a5620", cluster_version=12),
)
"""Oldest first. To test a new release, add a line."""


def since(first: str) -> pytest.MarkDecorator:
    """Run a test only with the release that has introduced a feature, and with all later releases."""
    return _each(tuple(release for release in RELEASES[_position(first) :] if not release.is_interim))


def before(first: str) -> pytest.MarkDecorator:
    """Run a test only with the releases that are older than this one."""
    return _each(RELEASES[: _position(first)])


def only(name: str) -> pytest.MarkDecorator:
    """Run a test with this release alone."""
    return _each((RELEASES[_position(name)],))


def _position(name: str) -> int:
    return [str(release) for release in RELEASES].index(name)


def _each(releases: tuple[Release, ...]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("release", matrix(releases), ids=str)


def matrix(releases: tuple[Release, ...]) -> list[object]:
    """CI always tests the newest of these releases, and at most one other, so that a new release adds no time."""
    *older, newest = releases
    rotated = pytest.mark.rotated(share=min(SHARE, Fraction(1, len(older) or 1)))
    return [*(pytest.param(one, marks=rotated) for one in older), newest]


@dataclass(frozen=True)
class Version:
    """A version of raftkv in its own directory, run with the current Python and dependencies."""

    directory: Path
    cluster_version: int

    @property
    def python(self) -> list[str]:
        """-P keeps Python from importing raftkv from the current directory."""
        return ["env", f"PYTHONPATH={self.directory}", sys.executable, "-P"]

    @property
    def raftkv(self) -> list[str]:
        return [*self.python, "-m", "raftkv"]

    @property
    def serve(self) -> list[str]:
        return [*self.raftkv, "serve"]

    def check(self) -> None:
        """Testing the wrong version would prove nothing."""
        where = [*self.python, "-c", "import raftkv; print(raftkv.__file__)"]
        found = subprocess.run(where, capture_output=True, text=True, check=True).stdout
        assert Path(found).is_relative_to(self.directory), f"{found.strip()} is not in {self.directory}"

    @contextmanager
    def run(self, program: str, *arguments: object) -> Iterator[subprocess.Popen[str]]:
        """Start a file of `programs/`. At the end of the block, the process is killed with SIGKILL."""
        command = [*self.python, str(PROGRAMS / program), *map(str, arguments)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
            try:
                yield process
            finally:
                process.kill()


def wait_until_ready(program: subprocess.Popen[str]) -> None:
    """Wait until a program prints "ready". The timeouts of the program's own calls limit the wait."""
    assert program.stdout is not None
    assert program.stdout.readline() == "ready\n", "the program has failed: see its standard error"


def unpack(
    release: Release, directory: Path, *, repository: Path = ROOT, folders: tuple[str, ...] = ("raftkv",)
) -> Version:
    """Write the package of a release into a directory. The test ends if the repository lacks the commit."""
    command = ["git", "-C", str(repository), "archive", release.commit, *folders]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode != 0:
        reason = archive.stderr.decode().partition("\n")[0]
        missing(
            f"the release {release} is not in the git history of {repository}: "
            f"use a full clone, or run `git fetch --unshallow` ({reason})"
        )
    # The files keep the time of the commit, from which `raftkv.build_version` computes the version number.
    subprocess.run(["tar", "-x", "-C", str(directory)], input=archive.stdout, check=True)
    version = Version(directory, release.cluster_version)
    version.check()
    return version
