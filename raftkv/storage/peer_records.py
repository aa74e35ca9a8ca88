"""Records the identity of each peer's data, to detect peers that have lost data. If a member has lost its data, or
returns with an older copy, it must not vote again.

A member's id is computed from its URLs. A member with an emptied or restored disk therefore returns under its old id,
and could vote and acknowledge a second time in the same term. A member cannot notice that it has lost data, but its
peers can. Before a node accepts messages from a peer, `record_identity` stores the id of the peer's data directory, how
often that directory was opened (its incarnation), and the random id of this *run* (start). When the peer connects
again, it sends the ids of its earlier runs, too. A comparison with the stored values shows what has happened to its
data:

    another data directory                the peer has lost its data
    a lower incarnation                   an older copy was put back
    another run at the same incarnation   an older copy was put back, and was perhaps started several times since

The file also has the peer URLs of the other members. A member whose state is damaged uses these URLs to find the other
members. It also has a hash of each peer's `--initial-cluster`, by which a peer with an empty disk recognizes its own
flags.

These records cannot detect a restored copy that was taken during the peer's last recorded run.
`raftkv.server.lineage_guard` detects that case by comparing the logs.
"""

from __future__ import annotations

import json
import threading
import zlib
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, Final

from raftkv.errors import CorruptionError, PeerDataError
from raftkv.pb import rpc_pb2
from raftkv.raft.types import NodeId
from raftkv.storage.files import OS_FILES, FileSystem, read_file, replace_file
from raftkv.system.disk import disk_errors

PEERS_FILE: Final = "peers.json"
PEERS_TEMPORARY: Final = PEERS_FILE + ".tmp"


@dataclass(frozen=True, slots=True)
class DataMark:
    """Identifies a node's data, and the process that uses the data.

    Attributes:
        data_id: random number that is chosen when the data directory is created.
        incarnation: number of times that the data directory was opened.
        run_id: random number that is chosen each time the data directory is opened.
    """

    data_id: int
    incarnation: int
    run_id: int


PeerUrls = Mapping[str, Sequence[str]]
"""Maps the name of each member to its peer URLs. If a member has no name, its ID is used as the key."""


class PeerRecords:
    """The identity of each peer's data (`DataMark`), stored in a file of the data directory. Thread-safe.

    Attributes:
        urls: the peer URLs of the other members.
        list_ids: the hash of the `--initial-cluster` with which each peer was last accepted.
    """

    def __init__(self, directory: Path, *, files: FileSystem = OS_FILES) -> None:
        """Read the file. Raises CorruptionError if it is damaged, and StorageError if the disk fails."""
        self._directory = directory
        self._files = files
        self._lock = threading.Lock()
        self._marks: dict[NodeId, DataMark] = {}
        self.urls: PeerUrls = {}
        self.list_ids: Mapping[NodeId, int] = {}
        with disk_errors(directory):
            if PEERS_FILE in files.listdir(directory):
                self._marks, self.urls, self.list_ids = self._read()

    def mark_of(self, member: NodeId) -> DataMark | None:
        """Return the mark with which the member was last accepted; None if it was never accepted."""
        return self._marks.get(member)

    def record_identity(
        self, member: NodeId, mark: DataMark, earlier_run_ids: Sequence[int] = (), *, list_id: int = 0
    ) -> None:
        """Compare the identifier of a peer's data with the recorded identifier, and durably record the new one.

        Raises:
            PeerDataError: the peer has lost data, and must not take part in the cluster.
            StorageError: the disk failed.
        """
        with self._lock:
            known = self._marks.get(member)
            if known == mark:
                return
            if known is not None and (why := why_outdated(known, mark, earlier_run_ids)):
                raise PeerDataError(why)
            self._save(self._marks | {member: mark}, self.urls, {**self.list_ids, member: list_id})

    def record_urls(self, urls: PeerUrls) -> None:
        """Durably record the peer URLs of the other members. Raises StorageError if the disk fails."""
        with self._lock:
            if urls != self.urls:
                self._save(self._marks, urls, self.list_ids)

    def forget(self, members: Iterable[NodeId]) -> None:
        """Durably delete the records of removed members, whose IDs never return. Raises StorageError if that fails."""
        gone = frozenset(members)
        with self._lock:
            marks = {member: mark for member, mark in self._marks.items() if member not in gone}
            if len(marks) < len(self._marks):
                self._save(marks, self.urls, self.list_ids)

    def _save(self, marks: dict[NodeId, DataMark], urls: PeerUrls, list_ids: Mapping[NodeId, int]) -> None:
        list_ids = {member: list_ids[member] for member in marks if list_ids.get(member)}
        with disk_errors(self._directory):
            replace_file(self._files, self._directory, PEERS_TEMPORARY, PEERS_FILE, _encode(marks, urls, list_ids))
        self._marks, self.urls, self.list_ids = marks, urls, list_ids

    def _read(self) -> tuple[dict[NodeId, DataMark], PeerUrls, dict[NodeId, int]]:
        file = self._directory / PEERS_FILE
        data = read_file(self._files, file)
        try:
            fields = json.loads(data)
            peers = fields["peers"]
            if fields["checksum"] != checksum(peers):
                raise ValueError("the checksum does not match")
            # An older file has no URLs.
            urls = {str(name): [str(url) for url in known] for name, known in fields.get("urls", {}).items()}
            marks = {int(member, 16): DataMark(**mark) for member, mark in peers.items()}
            lists = fields.get("lists", {})  # Old files lack it.
            return marks, urls, {int(member, 16): int(list_id, 16) for member, list_id in lists.items()}
        except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
            raise CorruptionError(f"{file} is damaged: {error}") from error


def why_outdated(known: DataMark, mark: DataMark, earlier_run_ids: Sequence[int]) -> str:
    """Return why a peer's data is lost or outdated, or an empty string if it is not.

    Args:
        known: the mark that was recorded when the peer was last accepted.
        mark: the mark that the peer presents now.
        earlier_run_ids: the ids of the peer's runs before its current run, oldest first.
    """
    if mark.data_id != known.data_id:
        return "it has lost its data: it was a member with another data directory"
    run_ids = [mark.run_id, *reversed(earlier_run_ids)]
    runs_since = mark.incarnation - known.incarnation
    if runs_since < 0 or (runs_since < len(run_ids) and run_ids[runs_since] != known.run_id):
        return "it has an older copy of its data: it has run with newer data before"
    return ""


def _encode(marks: dict[NodeId, DataMark], urls: PeerUrls, list_ids: Mapping[NodeId, int]) -> bytes:
    peers = {f"{member:x}": asdict(mark) for member, mark in sorted(marks.items())}
    fields: dict[str, Any] = {"peers": peers, "checksum": checksum(peers), "urls": urls}
    if list_ids:
        fields["lists"] = {f"{member:x}": f"{list_id:x}" for member, list_id in sorted(list_ids.items())}
    return json.dumps(fields, indent=2).encode() + b"\n"


def checksum(fields: dict[str, Any]) -> str:
    """Return the checksum of an object in a JSON file."""
    return f"{zlib.crc32(json.dumps(fields, sort_keys=True).encode()):08x}"


def peer_urls_of(members: Iterable[rpc_pb2.Member], own: Collection[str]) -> PeerUrls:
    """Return the peer URLs of all members except the member with the URLs `own`."""
    return {one.name or f"{one.ID:x}": list(one.peerURLs) for one in members if set(one.peerURLs) != set(own)}
