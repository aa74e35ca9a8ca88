"""A request in an unusual encoding has the same result as in the usual one, or is refused.

The *twins* are two equal nodes, of which one gets the unusual encoding.
"""

import shutil
from pathlib import Path

import pytest

import raftkv
from raftkv.pb import paths
from tests.guards.routes import METHODS
from tests.guards.twins import RANDOM_PATHS, twins_in
from tests.rotation import new_seed

pytestmark = pytest.mark.long

SEED, REQUESTS = 1, 1500
FIRST_KEY_WINS = """
def _first_key_wins(data, parse=RangeRequest.FromString):
    request = parse(data)
    if data[:1] == bytes([10]) and data[1] < 128:
        request.key = bytes(data[2 : 2 + data[1]])
    return request

RangeRequest.FromString = staticmethod(_first_key_wins)
"""
"""A planted bug: a read takes its key from the first bytes of the request, although a later field can replace it."""


def try_seed(twins, seed, count):
    for repetition in range(3):
        twins.try_every_method(f"{seed} {repetition}")
    twins.try_random_requests(seed, count)


def test_unusual_encodings_have_the_usual_results(tmp_path):
    with twins_in(tmp_path) as twins:
        try_seed(twins, SEED, REQUESTS)

    assert all(twins.served["gRPC", path] > 5 for path in (*RANDOM_PATHS, paths.BATCHES)), twins.served
    assert twins.served["JSON", paths.TXN] > 5
    assert len({path for _, path in twins.served}) > len(METHODS) / 2


def test_random_encodings_find_a_planted_bug(tmp_path):
    package = shutil.copytree(Path(raftkv.__file__).parent, tmp_path / "planted/raftkv")
    with (package / "pb/rpc_pb2.py").open("a") as module:
        module.write(FIRST_KEY_WINS)

    environment = {"PYTHONPATH": str(package.parent)}
    with twins_in(tmp_path, environment) as twins, pytest.raises(AssertionError, match="another result than usual"):
        twins.try_random_requests(SEED, REQUESTS, only=paths.RANGE)


@pytest.mark.before_release
@pytest.mark.parametrize("part", range(8))
def test_unusual_encodings_have_the_usual_results_with_new_seeds(tmp_path, part):
    with twins_in(tmp_path) as twins:
        try_seed(twins, new_seed(f"encodings {part}"), 4 * REQUESTS)

    assert twins.served["gRPC", paths.BATCHES] > 100
