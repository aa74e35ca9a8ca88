"""The code of the last release comes from the history of the repository."""

from __future__ import annotations

import re
import runpy
import subprocess
from pathlib import Path

import pytest

from raftkv.version import CLUSTER_VERSION_MIN, OLDEST_RELEASE
from tests.old_data.files import releases_with
from tests.versions.releases import LAST_RELEASE, Version, unpack


def test_the_oldest_peer_is_the_last_minor_release() -> None:
    """With a patch release in its place, 1.0.2 would not be tried beside members of 1.0.0."""
    assert re.fullmatch(r"\d+\.\d+", LAST_RELEASE.number)
    assert (LAST_RELEASE.number, LAST_RELEASE.cluster_version) == (OLDEST_RELEASE, CLUSTER_VERSION_MIN)
    assert LAST_RELEASE.number in releases_with("keys")


@pytest.mark.long
def test_the_commit_of_the_last_release_is_not_that_of_a_patch_release(last_release: Version) -> None:
    source = runpy.run_path(str(last_release.directory / "raftkv/build_version.py"))

    assert source["RELEASE"] == f"{LAST_RELEASE.number}.0"


@pytest.mark.long
def test_a_release_that_is_missing_from_the_history_is_reported_in_one_line(tmp_path: Path) -> None:
    subprocess.run(["git", "init", "--quiet", str(tmp_path)], check=True)

    with pytest.raises(
        pytest.skip.Exception, match=rf"{LAST_RELEASE} is not in the git history .* --unshallow"
    ) as failure:
        unpack(LAST_RELEASE, tmp_path, repository=tmp_path)

    assert "\n" not in str(failure.value)
