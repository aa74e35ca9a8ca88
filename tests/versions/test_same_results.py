"""Members of two releases share a cluster, so the same log must give both the same responses, errors and hashes."""

import pytest

from raftkv import errors
from raftkv.version import EQUAL_WORK, JOB_CLAIMS
from tests.versions.releases import since

pytestmark = pytest.mark.long

ENTRIES = 1000
REFUSALS = (
    errors.PERMISSION_DENIED,
    errors.DUPLICATE_KEY,
    errors.LEASE_NOT_FOUND,
    errors.COMPACTED,
    errors.ANSWER_TOO_LARGE,
    errors.COMPARES_TOO_MUCH,
)
LATER_REFUSALS = (errors.TOO_MANY_REQUESTS, errors.COMPARES_TOO_LARGE, errors.DELETIONS_TOO_MUCH)


def results(version, *arguments):
    with version.run("random_log.py", *arguments) as program:
        lines = program.stdout.readlines()
        assert program.wait() == 0
    return lines


@since("99ab184")
@pytest.mark.parametrize(("seed", "cluster_version"), [(0, 1), (1, EQUAL_WORK), (2, JOB_CLAIMS), (3, JOB_CLAIMS)])
def test_a_random_log_has_the_same_results_as_in_the_release(released, today, tmp_path, seed, cluster_version):
    expected = results(released, tmp_path / "released", seed, ENTRIES, cluster_version)

    found = results(today, tmp_path / "today", seed, ENTRIES, cluster_version)

    for number, (ours, theirs) in enumerate(zip(found, expected, strict=True)):
        assert ours == theirs, f"line {number}"
    for refusal in REFUSALS + (LATER_REFUSALS if cluster_version >= EQUAL_WORK else ()):
        assert any(refusal.format(keys=16, size=0) in line for line in found), refusal
