"""Run today's benchmarks on the server and the client of the last release."""

from __future__ import annotations

import compileall
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import click
import pytest

from tests.versions.releases import LAST_RELEASE, ROOT, Version, unpack

_GENERATOR: Final = "raftkv/lab/bench"
"""It belongs to the benchmarks, so both sides get today's."""


def name_of(commit: str) -> str:
    """Return a name such as "raftkv 1.0" for the short hash of the last release."""
    return f"raftkv {LAST_RELEASE.number}" if commit == str(LAST_RELEASE) else f"raftkv at {commit}"


@contextmanager
def _unpacked() -> Iterator[Version]:
    with tempfile.TemporaryDirectory(prefix="raftkv-release-") as directory:
        try:
            version = unpack(LAST_RELEASE, Path(directory))
        except pytest.skip.Exception as error:
            raise click.ClickException(str(error)) from None
        compileall.compile_dir(directory, quiet=2)
        yield version


@contextmanager
def release_environment() -> Iterator[dict[str, str]]:
    """Yield the environment of a process that imports `raftkv` from the release, and all else from this checkout."""
    with _unpacked() as version:
        shutil.copytree(ROOT / _GENERATOR, version.directory / _GENERATOR, dirs_exist_ok=True)
        yield os.environ | {"PYTHONPATH": f"{version.directory}{os.pathsep}{ROOT}", "PYTHONSAFEPATH": "1"}


@contextmanager
def release_command() -> Iterator[list[str]]:
    """Yield the command that starts a node of the release."""
    with _unpacked() as version:
        yield version.serve
