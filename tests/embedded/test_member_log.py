"""`member.log` is rotated, and receives all output of the member's process."""

import subprocess
import sys

PROGRAM = """
import os, pathlib
from raftkv.embedded import member_log
member_log.LOG_BYTES_MAX = 4
output = member_log.open_member_log(pathlib.Path("member.log"))
for word in ("one", "two", "three", "four"):
    print(word + "\\n", end="")
    output.drain(20)
os.write(2, b"from a C library")
"""


def test_a_full_member_log_is_rotated_and_two_old_ones_are_kept(tmp_path):
    subprocess.run([sys.executable, "-c", PROGRAM], cwd=tmp_path, check=True, timeout=60)

    found = {path.name: path.read_text() for path in tmp_path.iterdir()}
    assert found == {"member.log": "four\nfrom a C library", "member.log.1": "three\n", "member.log.2": "two\n"}
