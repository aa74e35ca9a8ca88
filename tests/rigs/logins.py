"""Creates a login for a local cluster with a secret, by the commands of a page of the manual."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from raftkv.lab.cluster import LocalCluster
from tests.docs.page import ROOT, Page


def create_login(cluster: LocalCluster, page: str, directory: Path) -> None:
    """Run the page's block with `raftkv login create`, which leaves its files in the directory."""
    assert cluster.certificates is not None, "it was made with a secret"
    (script,) = (block.text for block in Page(ROOT / page).blocks if "raftkv login create" in block.text)
    variables = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "RAFTKV_SECRET_FILE": str(cluster.certificates.secret),
        "RAFTKV_ENDPOINTS": ",".join(cluster.endpoints.values()),
    }
    done = subprocess.run(["sh", "-ec", script], cwd=directory, env=variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
