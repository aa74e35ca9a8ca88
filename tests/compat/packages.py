"""Downloads test suites from their registries, pinned by hash, into a folder that git ignores, each installed
separately.
"""

from __future__ import annotations

import fcntl
import hashlib
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

HOME = Path(".raftkv/downloads").absolute()
COMMAND_S = 600.0


class FetchError(Exception):
    """A package cannot be downloaded, or its hash is wrong."""


@dataclass(frozen=True)
class Package:
    """One archive of a registry.

    Attributes:
        registry: ``pypi`` (its source distribution) or ``npm``.
        sha256: of the archive.
        wheel: of PyPI, instead of the source distribution.
    """

    registry: str
    name: str
    version: str
    sha256: str
    wheel: str = ""

    @property
    def archive(self) -> str:
        return self.wheel or f"{self.name}-{self.version}.{'tar.gz' if self.registry == 'pypi' else 'tgz'}"

    def fetch(self, folder: Path, *, python: str = sys.executable) -> Path:
        """The archive, from the folder or from the registry. `python` runs pip, and must be new enough for the package.

        Raises:
            FetchError: the registry has no such archive, or another one.
        """
        path = folder / self.archive
        if not path.exists():
            folder.mkdir(parents=True, exist_ok=True)
            asked = f"{self.name}=={self.version}" if self.registry == "pypi" else f"{self.name}@{self.version}"
            form = "--only-binary" if self.wheel else "--no-binary"
            pip = [*_pip(python), "download", "--quiet", "--no-deps", form, self.name, asked]
            run(pip if self.registry == "pypi" else ["npm", "pack", "--silent", asked], folder)
        found = hashlib.sha256(path.read_bytes()).hexdigest()
        if found != self.sha256:
            path.unlink()
            raise FetchError(f"{self.archive} has the digest {found}, not {self.sha256}")
        return path


def _pip(python: str) -> list[str]:
    """Our pip, run by another Python. Installing pip there would take longer than most packages."""
    return [sys.executable, "-m", "pip", "--python", python]


def run(command: Sequence[str], folder: Path) -> None:
    """Run a command that downloads or installs. Its output is shown only if it fails.

    Raises:
        FetchError: it fails, or does not exist.
    """
    try:
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=COMMAND_S)
    except FileNotFoundError:
        raise FetchError(f"{command[0]} is not installed") from None
    if done.returncode:
        raise FetchError(f"{' '.join(command)} failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")


def unpack(archive: Path, folder: Path) -> Path:
    """Unpack the archive's only directory in place of an existing one."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    # Debian's Python 3.11.2 lacks the filters that make `tarfile` safe.
    run(["tar", "-x", "--no-same-owner", "-f", str(archive.absolute())], folder)
    (root,) = folder.iterdir()
    return root


def virtual_environment(folder: Path, requirements: Sequence[str], *, of: str = sys.executable) -> Path:
    """Create a virtual environment with only these packages. Returns the path of its Python."""
    run([of, "-m", "venv", "--clear", "--without-pip", str(folder)], folder.parent)
    python = folder / "bin" / "python"
    run([*_pip(str(python)), "install", "--quiet", *requirements], folder.parent)
    return python


def create_once(folder: Path, recipe: object, make: Callable[[], None]) -> None:
    """Create the contents of a folder, unless the same recipe created them before. Other processes that need the folder
    wait.
    """
    stamp = folder / "made-by"
    with _locked(folder):
        if not (stamp.exists() and stamp.read_text() == repr(recipe)):
            stamp.unlink(missing_ok=True)
            make()
            stamp.write_text(repr(recipe))


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
