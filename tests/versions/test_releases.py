"""The code of the releases comes from the history of the repository."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.versions.releases import RELEASES, unpack

pytestmark = pytest.mark.long


def test_a_release_that_is_missing_from_the_history_is_reported_in_one_line(tmp_path: Path) -> None:
    subprocess.run(["git", "init", "--quiet", str(tmp_path)], check=True)

    with pytest.raises(pytest.skip.Exception, match=r"15439ec is not in the git history .* --unshallow") as failure:
        unpack(RELEASES[0], tmp_path, repository=tmp_path)

    assert "\n" not in str(failure.value)
