"""Data directories and ports that a node cannot use: it gives the reason in one line, and changes nothing."""

from __future__ import annotations

import errno
import json
import os
import shutil
import zlib
from collections.abc import Callable
from pathlib import Path

import pytest

import raftkv
from raftkv.pb import rpc_pb2
from raftkv.storage import DataDir
from tests.server.grpc_api import Api
from tests.server.process import ServerProcess, Servers, servers_in
from tests.support import copy_data_dir

pytestmark = pytest.mark.long

BLOCK_BYTES = 1024


def contents(directory: Path) -> dict[str, tuple[int, list[tuple[int, bytes]]]]:
    """Length and data of every file, except the lock's process id. Preallocated space, such as 256 MiB of the state, is
    not data.
    """
    files = (path for path in directory.rglob("*") if path.is_file() and path.name not in ("LOCK", "lock.mdb"))
    return {str(path.relative_to(directory)): (path.stat().st_size, data_of(path)) for path in files}


def data_of(path: Path) -> list[tuple[int, bytes]]:
    """Return the blocks that are not zeros. Preallocated ones count as data or as holes, depending on the page cache."""
    found = []
    with path.open("rb") as file:
        end = 0
        while True:
            try:
                start = os.lseek(file.fileno(), end, os.SEEK_DATA)
            except OSError as error:
                if error.errno != errno.ENXIO:
                    raise
                return found  # There are no data after `end`.
            end = os.lseek(file.fileno(), start, os.SEEK_HOLE)
            blocks = ((at, os.pread(file.fileno(), BLOCK_BYTES, at)) for at in range(start, end, BLOCK_BYTES))
            found += [(at, block) for at, block in blocks if block.strip(b"\0")]


@pytest.fixture(scope="module")
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Path:
    with servers_in(tmp_path_factory.mktemp("stopped")) as servers:
        serving = servers.start().ready()
        api = Api(serving.endpoint)
        api.put(b"k", b"v")
        api.close()
        assert serving.stop() == 0
        return serving.data_dir


@pytest.fixture
def used(stopped: Path, servers: Servers) -> Path:
    """The data directory of a stopped node that has the key k."""
    copy_data_dir(stopped, servers.directory / "data")
    return servers.directory / "data"


def assert_intact(servers: Servers, data_dir: Path) -> None:
    """The node that owns the directory starts, and has its data."""
    serving = servers.start(data_dir=data_dir).ready()
    api = Api(serving.endpoint)
    assert api.get(b"k").kvs[0].value == b"v"
    api.close()


# Ports


@pytest.mark.rotated
@pytest.mark.parametrize("flag", ["--listen-client-urls", "--listen-peer-urls"])
def test_a_node_does_not_start_on_a_port_in_use(servers: Servers, used: Path, flag: str) -> None:
    client, peer = servers.ports(2)
    urls = ("--listen-client-urls", f"http://127.0.0.1:{client}", "--listen-peer-urls", f"http://127.0.0.1:{peer}")
    owner = servers.start(*urls, data_dir=servers.directory / "owner").ready()
    taken = urls[urls.index(flag) + 1]

    line = servers.start(flag, taken, data_dir=used).refusal()

    assert line == f"{flag}: cannot listen on {taken}: Address already in use"
    assert owner.is_alive
    assert_intact(servers, used)


@pytest.mark.rotated
@pytest.mark.parametrize("flag", ["--listen-client-urls", "--listen-peer-urls"])
def test_a_node_does_not_start_on_an_address_of_another_host(servers: Servers, flag: str) -> None:
    line = servers.start(flag, "http://192.0.2.1:2379").refusal()

    assert line == f"{flag}: cannot listen on http://192.0.2.1:2379: Cannot assign requested address"


def test_a_node_does_not_start_on_an_unknown_host_name(servers: Servers) -> None:
    line = servers.start("--listen-client-urls", "http://nowhere.invalid:2379").refusal()

    assert line.startswith("--listen-client-urls: cannot listen on http://nowhere.invalid:2379: ")


# Ownership


def test_a_data_directory_in_use_is_reported_with_its_process(servers: Servers) -> None:
    owner = servers.start().ready()

    line = servers.start(data_dir=owner.data_dir).refusal()

    assert line == f"{owner.data_dir} is in use by process {owner.process.pid}"
    assert owner.is_alive


@pytest.mark.rotated
@pytest.mark.parametrize(
    "flags",
    [
        ("--initial-cluster-token", "another"),
        ("--initial-cluster-token", ""),
        ("--initial-cluster-state", "existing"),
        ("--initial-advertise-peer-urls", "http://127.0.0.1:1"),
        ("--initial-cluster", "default=http://127.0.0.1:2380,n2=http://127.0.0.1:1"),
        ("--initial-cluster", "n2=http://127.0.0.1:1"),
        ("--name", "n2", "--peer-dial", "n3=127.0.0.1:1"),
    ],
)
def test_flags_for_a_new_cluster_do_not_change_an_existing_member(
    servers: Servers, used: Path, flags: tuple[str, ...]
) -> None:
    before = DataDir.identity_in(used)

    serving = servers.start(*flags, data_dir=used).ready()

    api = Api(serving.endpoint)
    assert api.get(b"k").kvs[0].value == b"v"
    api.close()
    assert DataDir.identity_in(used) == before


def test_a_member_starts_at_a_new_address_with_the_members_of_the_first_start(servers: Servers, used: Path) -> None:
    url = f"http://127.0.0.1:{servers.ports(1)[0]}"
    first = ("--initial-cluster", "default=http://127.0.0.1:2380")

    serving = servers.start("--listen-peer-urls", url, "--initial-advertise-peer-urls", url, *first, data_dir=used)

    serving.ready()


def pair(servers: Servers) -> tuple[str, str, Callable[..., ServerProcess]]:
    """URLs of two members, and a function that starts one with a value of --initial-cluster."""
    urls = {f"n{number}": f"http://127.0.0.1:{port}" for number, port in enumerate(servers.ports(2), 1)}

    def start(name: str, members: str, *flags: str) -> ServerProcess:
        url = ("--listen-peer-urls", urls[name], "--initial-advertise-peer-urls", urls[name])
        data_dir = servers.directory / name
        return servers.start("--name", name, *url, "--initial-cluster", members, *flags, data_dir=data_dir).ready()

    return urls["n1"], urls["n2"], start


def test_initial_cluster_can_be_corrected_until_there_is_a_leader(servers: Servers) -> None:
    n1, n2, start = pair(servers)
    mistaken = start("n1", f"n1={n1},n2=http://127.0.0.1:1")
    assert mistaken.stop() == 0

    members = f"n1={n1},n2={n2}"
    corrected = [start(name, members) for name in ("n1", "n2")]

    for serving in corrected:
        serving.wait_for("is the leader")


def test_the_address_can_be_changed_after_a_failed_first_start(servers: Servers) -> None:
    """The data directory is created before the ports are opened."""
    taken = servers.start().ready()
    url, other = f"http://127.0.0.1:{taken.client_port}", f"http://127.0.0.1:{servers.ports(1)[0]}"
    data_dir = servers.directory / "new"
    assert "Address already in use" in servers.start("--listen-client-urls", url, data_dir=data_dir).refusal()

    serving = servers.start("--initial-advertise-peer-urls", other, data_dir=data_dir).ready()

    with raftkv.connect(serving.endpoint) as kv:
        assert [member.peer_urls for member in kv.members()] == [(other,)]


def test_a_member_that_waits_for_others_restarts_without_initial_cluster(servers: Servers) -> None:
    n1, n2, start = pair(servers)
    waiting = start("n1", f"n1={n1},n2={n2}")
    assert waiting.stop() == 0
    before = DataDir.identity_in(waiting.data_dir)

    again = servers.start("--name", "n1", "--listen-peer-urls", n1, data_dir=waiting.data_dir).ready()

    again.wait_for("no leader")
    assert DataDir.identity_in(waiting.data_dir) == before


@pytest.mark.parametrize("state", ["new", "auto"])
def test_a_different_initial_cluster_is_ignored_with_a_warning(servers: Servers, state: str) -> None:
    n1, n2, start = pair(servers)
    alone = start("n1", f"n1={n1}")
    alone.wait_for("is the leader")
    assert alone.stop() == 0

    warning = start("n1", f"n1={n1},n2={n2}", "--initial-cluster-state", state).wait_for("is ignored")

    assert " WARNING " in warning
    assert "--initial-cluster is ignored" in warning
    assert f"n1={n1}" in warning


def test_a_node_does_not_start_on_a_directory_with_foreign_files(servers: Servers) -> None:
    photos = servers.directory / "photos"
    photos.mkdir()
    (photos / "cat.jpg").write_bytes(b"meow")

    line = servers.start(data_dir=photos).refusal()

    assert line == f"{photos} is not empty (it holds cat.jpg) and has no raftkv.json; use an empty directory"
    assert (photos / "cat.jpg").read_bytes() == b"meow"


# Contents


def _newer_format(data_dir: Path) -> None:
    file = data_dir / "raftkv.json"
    fields = json.loads(file.read_bytes())
    fields.pop("checksum")
    fields["format"] = 3
    fields["checksum"] = f"{zlib.crc32(json.dumps(fields, sort_keys=True).encode()):08x}"
    file.write_text(json.dumps(fields))


def _edit(name: str, text: str) -> Callable[[Path], None]:
    return lambda data_dir: (data_dir / name).write_text(text) and None


def _in_its_place(name: str) -> Callable[[Path], None]:
    """A file in place of a directory, or a directory in place of a file."""

    def damage(data_dir: Path) -> None:
        path = data_dir / name
        if path.is_dir():
            shutil.rmtree(path)
            path.write_bytes(b"")
        else:
            path.unlink()
            path.mkdir()

    return damage


def _remove(name: str) -> Callable[[Path], None]:
    return lambda data_dir: shutil.rmtree(data_dir / name) if (data_dir / name).is_dir() else (data_dir / name).unlink()


DAMAGES: dict[str, tuple[Callable[[Path], None], tuple[str, ...]]] = {
    "newer format": (_newer_format, ("has data format 3", "reads up to 2")),
    "raftkv.json is empty": (_edit("raftkv.json", ""), ("raftkv.json is damaged",)),
    "raftkv.json is no object": (_edit("raftkv.json", "[1, 2]"), ("raftkv.json is damaged",)),
    "raftkv.json is binary": (_edit("raftkv.json", "\0\x7f\0"), ("raftkv.json is damaged",)),
    "raftkv.json was edited": (
        lambda data_dir: _edit("raftkv.json", (data_dir / "raftkv.json").read_text().replace("default", "other"))(
            data_dir
        ),
        ("raftkv.json is damaged", "checksum"),
    ),
    "raftkv.json is a directory": (_in_its_place("raftkv.json"), ("raftkv.json", "Is a directory")),
    "the lock is a directory": (_in_its_place("LOCK"), ("LOCK", "Is a directory")),
    "the log's directory is a file": (_in_its_place("wal"), ("wal", "Not a directory")),
    "the state's directory is a file": (_in_its_place("state"), ("state",)),
    "the state is a directory": (_in_its_place("state/data.mdb"), ("state/data.mdb",)),
    "the state is garbage": (_edit("state/data.mdb", "garbage" * 10_000), ("state/data.mdb",)),
    "the state is cut": (
        lambda data_dir: os.truncate(data_dir / "state/data.mdb", 8192),
        ("state/data.mdb", "8192"),
    ),
    "the log is gone": (_remove("wal"), ("has lost its wal directory",)),
    "the state is gone": (_remove("state"), ("has lost its state directory",)),
}


@pytest.mark.rotated
@pytest.mark.parametrize("damage", DAMAGES)
def test_an_invalid_data_directory_is_refused_unchanged(servers: Servers, used: Path, damage: str) -> None:
    inflict, expected = DAMAGES[damage]
    inflict(used)
    before = contents(used)

    line = servers.start(data_dir=used).refusal()

    assert all(part in line for part in expected), line
    after = contents(used)
    # Opening counts the run in raftkv.json before it reads log and state, which do not change.
    assert {name: data for name, data in after.items() if name != "raftkv.json"} == {
        name: data for name, data in before.items() if name != "raftkv.json"
    }


def test_a_node_does_not_start_with_a_file_as_data_directory(servers: Servers) -> None:
    file = servers.directory / "file"
    file.write_bytes(b"mine")

    assert servers.start(data_dir=file).refusal() == f"{file} is not a directory"
    assert "Not a directory" in servers.start(data_dir=file / "below").refusal()
    assert file.read_bytes() == b"mine"


def test_a_data_directory_that_cannot_be_created_is_reported(servers: Servers) -> None:
    line = servers.start(data_dir=Path("/proc/raftkv")).refusal()

    assert "/proc/raftkv" in line


def test_a_state_older_than_the_log_is_reported(servers: Servers, used: Path) -> None:
    """The log was compacted after this copy, so the entries in between are lost."""
    copy = servers.directory / "copy"
    copy_data_dir(used / "state", copy)
    serving = servers.start("--snapshot-count", "1", data_dir=used).ready()
    api = Api(serving.endpoint)
    for number in range(300):
        api.put(b"k%d" % number, b"v")
    for _ in range(2):  # Hashing commits, and a commit lets the log be compacted. The second answer comes after both.
        api.call("etcdserverpb.Maintenance", "HashKV", rpc_pb2.HashKVRequest())
    api.close()
    assert serving.stop() == 0
    shutil.rmtree(used / "state")
    copy_data_dir(copy, used / "state")

    line = servers.start(data_dir=used).refusal()

    assert "the state is older than the log" in line
