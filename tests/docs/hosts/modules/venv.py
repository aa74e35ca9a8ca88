"""python3 -m venv DIRECTORY: the hosts reach no package index, so this environment runs the code under test."""

import sys
from pathlib import Path

RAFTKV = """#!/bin/sh
export PYTHONHOME=/lent/python LD_LIBRARY_PATH=/lent/python/lib PYTHONPATH=/lent/checkout:/lent/packages
exec /lent/python/bin/python3 -P -m raftkv "$@"
"""

if __name__ == "__main__":
    programs = Path(sys.argv[1], "bin")
    programs.mkdir(parents=True)
    (programs / "pip").symlink_to("/bin/true")
    (programs / "raftkv").write_text(RAFTKV)
    (programs / "raftkv").chmod(0o755)
