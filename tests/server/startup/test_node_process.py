"""The settings of the interpreter in a node's process."""

import subprocess
import sys

from tests.support import PROGRAM_S

PROGRAM = """
import gc
from raftkv.cli import main
from raftkv.cli.serve import command

async def run(*_, **__):
    print(gc.isenabled(), gc.get_freeze_count() > 10_000)

command.run = run
main()
"""


def test_a_node_collects_garbage_again_after_its_imports_but_skips_the_modules(tmp_path):
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, "serve"], cwd=tmp_path, timeout=PROGRAM_S)

    assert output == b"True True\n"
