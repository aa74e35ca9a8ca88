"""`.ci/run test-release` leaves out CI's tests only for a commit that has passed them."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.needs import needs

CLONE = """
commit() { git -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m "$1"; }
git init -q; echo .raftkv >.gitignore; git add .; commit first
"""


@needs("git")
@pytest.mark.parametrize(
    ("history", "answer"),
    [
        ("true", "no"),
        ("passed record true", "yes"),
        ("passed record true; if passed record false; then exit 1; fi", "no"),
        ("passed record true; commit second", "no"),
        ("passed record true; touch new", "no"),
        ("touch new; passed record true; rm new", "no"),
        ("passed record touch new; rm new", "no"),
        ("ROTATION=other passed record true", "no"),
        ("export CI_PASSED=$(git rev-parse --short HEAD)", "yes"),
        ("export CI_PASSED=$(git rev-parse HEAD); commit second", "no"),
        ("export CI_PASSED=HEAD", "no"),
        ("export CI_PASSED=unknown; touch new", "no"),
    ],
)
def test_only_a_good_run_on_the_unchanged_commit_counts_as_passed(tmp_path, history, answer):
    script = f"{CLONE}{history}\npassed && echo yes || echo no"
    environment = {"PATH": f"{Path(__file__).parents[1] / '.ci'}:{os.environ['PATH']}"}

    assert subprocess.check_output(["sh", "-ec", script], cwd=tmp_path, env=environment, text=True).strip() == answer
