"""`raftkv serve` that believes to run on a separate host: the system's identifiers are replaced for each node name.

python -m tests.diagnosis.doctor.apart_serve FLAGS
"""

from __future__ import annotations

import sys
import tempfile
from pathlib import Path

from raftkv.cli import main
from raftkv.system import host

COMMAND = (sys.executable, "-m", "tests.diagnosis.doctor.apart_serve")

if __name__ == "__main__":
    with tempfile.NamedTemporaryFile("w+") as file:
        file.write(sys.argv[sys.argv.index("--name") + 1])
        file.flush()
        host.BOOT_ID = Path(file.name)  # type: ignore[misc]
        sys.argv[1:1] = ["serve"]
        main()
