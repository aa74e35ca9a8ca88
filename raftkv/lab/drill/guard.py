"""Heals a local cluster if the process of a failure drill dies: resumes paused nodes, heals links, starts dead nodes.

The guard is started as ``python -m raftkv.lab.drill.guard DIRECTORY``.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.reaper import CleanupProcess, outlive_parent
from raftkv.lab.drill.faults import restore_local
from raftkv.lab.errors import LabError


def start_guard(directory: Path) -> CleanupProcess:
    """Start a guard process for the cluster in this directory."""
    return CleanupProcess.start("raftkv.lab.drill.guard", str(directory))


def main(directory: Path) -> None:
    """Wait for the end of the drill's process, and heal the cluster if it died without doing so."""
    if not outlive_parent():
        return
    with suppress(LabError):  # The cluster might have been deleted after the drill started.
        restore_local(LocalCluster.load(directory))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
