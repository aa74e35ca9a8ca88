"""Members of two releases share a cluster, so the same log must give both the same responses, errors and hashes."""

import re
from itertools import zip_longest

import pytest

from raftkv import errors
from raftkv.pb.store_pb2 import Command
from raftkv.state.mvcc.read_txns import TOO_LARGE
from raftkv.version import EQUAL_WORK, EXISTING_KEYS
from tests.versions.programs import random_log
from tests.versions.releases import LAST_RELEASE

KINDS = {field.name for field in Command.DESCRIPTOR.oneofs_by_name["operation"].fields}
RESPONSE = re.compile(r"write (\w+) [0-9a-f]*\n")
ENTRIES = 1000
REFUSALS = (
    errors.PERMISSION_DENIED,
    errors.DUPLICATE_KEY,
    errors.LEASE_NOT_FOUND,
    errors.COMPACTED,
    errors.COMPARES_TOO_MUCH,
)
LATER_REFUSALS = (errors.TOO_MANY_REQUESTS, errors.COMPARES_TOO_LARGE, errors.DELETIONS_TOO_MUCH)


def results(version, directory, seed, cluster_version, is_tuned=0):
    with version.run("random_log.py", directory, seed, ENTRIES, cluster_version, is_tuned) as program:
        lines = program.stdout.readlines()
        assert program.wait() == 0
    return lines


def test_the_random_log_draws_every_kind_of_command():
    assert {*random_log.KEY_WEIGHTS, *random_log.OTHER_WEIGHTS} == KINDS


def assert_same_results(last_release, current_version, tmp_path, seed, cluster_version):
    expected = results(last_release, tmp_path / "released", seed, cluster_version)

    found = results(current_version, tmp_path / "today", seed, cluster_version, seed % 2)

    for number, (ours, theirs) in enumerate(zip_longest(found, expected, fillvalue="")):
        assert ours == theirs, f"line {number}: another result needs a new cluster version"
    answered = {match[1] for match in map(RESPONSE.fullmatch, found) if match}
    assert answered | {"clock_advance"} == {
        one for one in KINDS if random_log.FIRST_VERSIONS.get(one, 1) <= cluster_version
    }
    too_large = TOO_LARGE if cluster_version >= EXISTING_KEYS else errors.ANSWER_TOO_LARGE
    for refusal in (*REFUSALS, too_large, *(LATER_REFUSALS if cluster_version >= EQUAL_WORK else ())):
        assert any(refusal.format(keys=16, size=0) in line for line in found), refusal


@pytest.mark.long
@pytest.mark.parametrize(("seed", "cluster_version"), [(0, 1), (1, EQUAL_WORK), (2, 10), (3, 10)])
def test_a_random_log_has_the_same_results_as_in_the_release(
    last_release, current_version, tmp_path, seed, cluster_version
):
    assert_same_results(last_release, current_version, tmp_path, seed, cluster_version)


@pytest.mark.long
@pytest.mark.parametrize(("seed", "cluster_version"), [(4, EXISTING_KEYS), (5, LAST_RELEASE.cluster_version)])
def test_the_results_are_also_the_same_where_only_existing_keys_count(
    last_release, current_version, tmp_path, seed, cluster_version
):
    assert_same_results(last_release, current_version, tmp_path, seed, cluster_version)
