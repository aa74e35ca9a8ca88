"""The test of unusual encodings finds the faults that release 0.12 has, without knowing their requests."""

import pytest

from raftkv.pb import paths
from tests.guards.twins import twins_in
from tests.versions.releases import only

pytestmark = pytest.mark.long


@only("7182cf2")
@pytest.mark.parametrize(
    ("path", "finding"),
    [(paths.TXN, "has stopped.*'deep'"), (paths.BATCHES, "'oneof'.*'usual size'")],
    ids=["a txn stops the member", "a batch hides a command"],
)
def test_random_encodings_find_a_fault_of_the_release(released, tmp_path, path, finding):
    environment = {"PYTHONPATH": str(released.directory)}

    with twins_in(tmp_path, environment) as twins, pytest.raises(AssertionError, match=finding):
        twins.try_random_requests(2, 20_000, only=path)
