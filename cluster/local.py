"""`python cluster/local.py up`: what `raftkv cluster` does, in a checkout in which raftkv is not installed."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from raftkv.system.extras import how_to_install

try:
    from raftkv.cli.lab.cluster import local
except ModuleNotFoundError as error:
    sys.exit(
        f"Error: cluster/local.py needs the server extra: {how_to_install('server')} (no module named {error.name})"
    )

if __name__ == "__main__":
    local(prog_name="local.py")
