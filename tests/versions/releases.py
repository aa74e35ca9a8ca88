"""The last release of raftkv, and its code from the history of this repository.

*The last release* is always a minor release, such as 1.0.0. A patch release, such as 1.0.1, changes nothing here.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from tests.needs import missing

ROOT: Final = Path(__file__).parents[2]
PROGRAMS: Final = Path(__file__).with_name("programs")


@dataclass(frozen=True)
class Release:
    """A released commit, and the highest cluster version that it supports."""

    number: str
    commit: str
    cluster_version: int

    def __str__(self) -> str:
        return self.commit[:7]


LAST_RELEASE: Final = Release("0.15", "583f21f2928aa7e46300ac1ce053ea98458ee700", cluster_version=14)
RELEASE_0_13: Final = Release("0.13", "559f399adebfcc0dc43016eac520e1655e3a5620", cluster_version=12)
"""The last release that stores empty passwords. It cannot share a cluster with this version."""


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
