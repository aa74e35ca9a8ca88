"""The code of the last release comes from the history of the repository."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.versions.releases import LAST_RELEASE, unpack

pytestmark = pytest.mark.long


def test_a_release_that_is_missing_from_the_history_is_reported_in_one_line(tmp_path: Path) -> None:
    subprocess.run(["git", "init", "--quiet", str(tmp_path)], check=True)

    with pytest.raises(
        pytest.skip.Exception, match=rf"{LAST_RELEASE} is not in the git history .* --unshallow"
    ) as failure:
        unpack(LAST_RELEASE, tmp_path, repository=tmp_path)

    assert "\n" not in str(failure.value)
