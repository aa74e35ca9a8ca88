"""`raftkv serve` that acknowledges writes before they are on disk while <data-dir>.lies exists: its syncs do nothing.

    python -m tests.storage_faults.lying_serve FLAGS

A negative control: the tests of power cuts must find the writes that such a node loses. It replaces some methods of
the file system under the log, and delays the syncs of LMDB.
"""

from __future__ import annotations

import sys
from pathlib import Path

from raftkv.cli import main
from raftkv.state.machine import StoreLimits
from raftkv.storage import OsFileSystem

COMMAND = (sys.executable, "-m", "tests.storage_faults.lying_serve")
NEVER_S = 1e9


def lies_path(data_path: Path) -> Path:
    return data_path.with_name(data_path.name + ".lies")


def lie() -> None:
    open_file = OsFileSystem.open
    OsFileSystem.open = lambda self, path, *, is_synced=False, **options: open_file(self, path, **options)
    OsFileSystem.sync = lambda self, handle: None
    OsFileSystem.sync_dir = lambda self, path: None
    StoreLimits.__init__.__kwdefaults__["commit_interval_s"] = NEVER_S


if __name__ == "__main__":
    if lies_path(Path(sys.argv[sys.argv.index("--data-dir") + 1])).exists():
        lie()
    sys.argv[1:1] = ["serve"]
    main()
