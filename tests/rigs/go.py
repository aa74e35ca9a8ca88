"""Builds a Go program with Debian's copy of etcd's client. That needs no network, and Go's cache makes later builds quick."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import click

_DEBIAN_GOPATH: Final = Path("/usr/share/gocode")


@contextmanager
def built(source: Path) -> Iterator[Path]:
    """Yield the program that is compiled from this folder."""
    if not (shutil.which("go") and (_DEBIAN_GOPATH / "src/go.etcd.io/etcd/clientv3").is_dir()):
        raise click.ClickException("no Go with etcd's client (Debian: apt install golang-go golang-etcd-server-dev)")
    environment = os.environ | {"GO111MODULE": "off", "GOPATH": str(_DEBIAN_GOPATH), "CGO_ENABLED": "0"}
    with tempfile.TemporaryDirectory(prefix="raftkv-go-") as directory:
        program = Path(directory, source.name)
        subprocess.run(["go", "build", "-o", program], cwd=source, env=environment, check=True)
        yield program
