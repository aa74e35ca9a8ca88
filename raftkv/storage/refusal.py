"""Records in a data directory that its data must not be used again, so that a restart does not undo a refusal.

Data is *refused* if it is lost or outdated, if its log has diverged from the cluster's, or if its member was removed.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Final

from raftkv.errors import DataLostError, DivergedError, MemberRemovedError
from raftkv.storage.data_dir import DataDir
from raftkv.storage.files import replace_file
from raftkv.system.disk import disk_errors, sync_directory

REFUSAL_FILE: Final = "refused.json"


def record_refusal(data_dir: DataDir, error: DataLostError | MemberRemovedError) -> None:
    """Durably record the error that has stopped the member."""
    fields = {
        "reason": str(error),
        "diverged": isinstance(error, DivergedError),
        "removed": isinstance(error, MemberRemovedError),
        "peer_urls": list(error.peer_urls) if isinstance(error, DataLostError) else [],
    }
    with disk_errors(data_dir.path / REFUSAL_FILE):
        replace_file(
            data_dir.files, data_dir.path, f".{REFUSAL_FILE}.tmp", REFUSAL_FILE, json.dumps(fields, indent=2).encode()
        )


def recorded_refusal(data_dir: Path) -> DataLostError | MemberRemovedError | None:
    """Return the recorded error; None if the data was never refused. A damaged record is still a refusal."""
    file = data_dir / REFUSAL_FILE
    with disk_errors(file):
        if not file.exists():
            return None
        data = file.read_bytes()
    try:
        fields = json.loads(data)
        kind = DivergedError if fields["diverged"] else DataLostError
        if fields.get("removed"):
            return MemberRemovedError(str(fields["reason"]))
        return kind(str(fields["reason"]), peer_urls=[str(url) for url in fields["peer_urls"]])
    except (ValueError, KeyError, TypeError, RecursionError):
        return DivergedError(f"{data_dir}: this data was refused, and {REFUSAL_FILE} is damaged")


def clone_mark(data_dir: DataDir) -> Path:
    """Return the file that exists if this data is a copy (*clone*) that was started while the original member ran. It
    prevents a start, except at the member's own peer URL.
    """
    return data_dir.path / f".clone-of-{data_dir.identity.member_id:x}"


def mark_as_clone(data_dir: DataDir) -> None:
    with disk_errors(mark := clone_mark(data_dir)):
        mark.touch()
        sync_directory(data_dir.path)


def end_refusal(data_dir: Path) -> None:
    """Allow the data to be used again, because an operator has made it the data of a new cluster."""
    with disk_errors(data_dir / REFUSAL_FILE):
        (data_dir / REFUSAL_FILE).unlink(missing_ok=True)
        sync_directory(data_dir)
