"""The files of the releases, and the form in which they record the contents of a store."""

from __future__ import annotations

import hashlib
import json
import subprocess
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

import pytest
from packaging.version import Version

from raftkv.pb.rpc_pb2 import RangeRequest
from raftkv.state.machine import StateMachine
from tests.versions.contents import contents_of

FILES: Final = Path(__file__).with_name("releases")
PROGRAMS: Final = Path(__file__).with_name("programs")
PEER_URLS: Final = {f"n{number}": f"http://127.143.0.{number}:21131" for number in (1, 2, 3)}
INITIAL_CLUSTER: Final = ",".join(f"{name}={url}" for name, url in PEER_URLS.items())
FIRST_RELEASES: Final = {
    "keys": "0.1",
    "users": "0.2",
    "jobs": "0.3",
    "member": "0.3",
    "delayed jobs": "0.4",
    "adapters": "0.4",
    "archives": "0.4",
    "exports": "0.7",
    "logins": "0.15",
}


def has(release: str, kind: str) -> bool:
    """Return whether a release can store this kind of data."""
    return Version(release) >= Version(FIRST_RELEASES[kind])


def releases_with(kind: str) -> list[str]:
    names = (file.name.removesuffix(".tar.xz") for file in FILES.glob("*.tar.xz"))
    return sorted((name for name in names if has(name, kind)), key=Version)


def each_release(kind: str) -> pytest.MarkDecorator:
    """Run a slow test with the releases that have this kind of data. CI takes the first, and a few others."""
    first, *later = releases_with(kind)
    return pytest.mark.parametrize("release", [first, *(pytest.param(one, marks=pytest.mark.rotated) for one in later)])


def unpack(release: str, directory: Path, *parts: str) -> dict[str, Any]:
    """Write some files or folders of a release into a directory, and return its `expected.json`."""
    subprocess.run(["tar", "-xf", FILES / f"{release}.tar.xz", "-C", directory, "expected.json", *parts], check=True)
    return json.loads((directory / "expected.json").read_text())


def old_state(directory: Path, release: str = "0.3", member: str = "lagging/n2") -> Path:
    """Write the database of a member into a directory, and return its path. That of 0.3 has its index."""
    directory.mkdir(exist_ok=True)
    part = f"{member}/state/data.mdb"
    subprocess.run(
        ["tar", "-xf", FILES / f"{release}.tar.xz", "-C", directory, "--strip-components=3", part], check=True
    )
    return directory / "data.mdb"


def data_at(endpoint: str) -> dict[str, Any]:
    """Describe the keys, the history and the leases of a store that `write_keys` has filled."""
    found = contents_of(endpoint)
    return {
        "revision": found.revision,
        "compact_revision": found.compact_revision,
        "keys": digest(found.keys),
        "oldest": digest(found.oldest),
        "history": digest(event.item for event in found.history),
        "leases": {str(lease): [ttl, [key.hex() for key in keys]] for lease, (ttl, keys) in found.leases.items()},
    }


def keys_in(machine: StateMachine) -> str:
    """Return what `data_at` would give as `keys`."""
    return digest(machine.range(RangeRequest(key=b"\0", range_end=b"\0")).kvs)


def digest(items: Iterable[Any]) -> str:
    rows = [(one.key, one.value, one.create_revision, one.mod_revision, one.version) for one in items]
    return f"{len(rows)} with {hashlib.sha256(repr(rows).encode()).hexdigest()}"
