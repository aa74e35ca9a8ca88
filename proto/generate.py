"""Generate `raftkv/pb` from the files here: `python proto/generate.py DIRECTORY`, as `make proto` does.

Protobuf never supports code from a protoc that is newer than the runtime, but it supports old Python code until at
least version 8. The modules therefore come from the protoc of the oldest protobuf that `pyproject.toml` allows. Its
package requires protobuf 5, so it is installed apart from the others. The stubs never run, and come from the current
protoc, whose types are more exact.

Source: https://protobuf.dev/support/cross-version-runtime-guarantee/#python
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

PROTO = Path(__file__).parent
OLD_PROTOC = "grpcio-tools==1.64.1"
"""Contains the protoc of protobuf 5.26.1. The code from later 5.x makes protobuf 6.31 warn at each import."""


def generate(directory: Path) -> None:
    """Write `raftkv/pb/*_pb2.py` and their stubs below a directory."""
    with TemporaryDirectory() as packages:
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps"]
        _run([*pip, "--target", packages, OLD_PROTOC])
        _protoc(f"--python_out={directory}", PYTHONPATH=packages)
    _protoc(f"--pyi_out={directory}")


def _protoc(output: str, **variables: str) -> None:
    sources = sorted(map(str, PROTO.glob("raftkv/pb/*.proto")))
    _run([sys.executable, "-m", "grpc_tools.protoc", f"-I{PROTO}", output, *sources], **variables)


def _run(command: list[str], **variables: str) -> None:
    if subprocess.run(command, env=os.environ | variables).returncode:  # noqa: S603 - our own commands
        sys.exit(1)


if __name__ == "__main__":
    generate(Path(sys.argv[1]))
