"""Writes an archive of the current format for `test_formats.py`: `python -m tests.backup.make_archive DIRECTORY`.

Run it once for each new format, and never replace the archive of a released one.
"""

from __future__ import annotations

import asyncio
import sys
import tempfile
from pathlib import Path

import raftkv
from raftkv.backup.archive import Archive
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import paths
from tests.backup.world import backing_up, caller_at, put, wait_restored

KEY = bytes(range(32))


async def put_together(endpoints: list[str]) -> None:
    async with raftkv.aio.connect(endpoints) as kv:
        await asyncio.gather(*(kv.put(f"many/{number:02}", "v") for number in range(20)))


def main(directory: Path) -> None:
    archive = Archive(Archive.at(str(directory)).place, [KEY])
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster, tempfile.TemporaryDirectory() as work:
        cluster.up()
        endpoints = [cluster.endpoint("n1")]
        with caller_at(endpoints) as caller, backing_up(archive, endpoints, Path(work)) as board:
            wait_restored(board)
            wait_restored(board, put(caller, "a", "1"))  # revision 2
            caller.call(paths.USER_ADD, name="bob", options={"no_password": True})
            caller.call(paths.LEASE_GRANT, ID=7, TTL=600)
            wait_restored(board, put(caller, "lock", lease=7))  # 3
            asyncio.run(put_together(endpoints))  # 4 to 23, in one entry
            wait_restored(board, caller.call(paths.DELETE_RANGE, key=b"a").header.revision)  # 24
            caller.call(paths.LEASE_REVOKE, ID=7)  # 25
            wait_restored(board, 25)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
