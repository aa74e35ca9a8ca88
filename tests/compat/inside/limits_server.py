"""Runs the tests of `limits` that take a storage on raftkv's, instead of on the storages that they list."""

import os

import pytest
from limits.storage.base import TimestampedSlidingWindow

from raftkv.adapters.rate_limits import RaftkvStorage

URI = f"raftkv://{os.environ['TESTED_SERVER']}"


class Tested(RaftkvStorage, TimestampedSlidingWindow):
    """The second base class tells the tests that sliding windows begin at multiples of their length."""

    STORAGE_SCHEME = ("raftkv",)


@pytest.hookimpl(tryfirst=True)
def pytest_generate_tests(metafunc):
    for node in metafunc.definition.listchain():
        node.own_markers[:] = [mark for mark in node.own_markers if mark.name != "parametrize"]


def pytest_collection_modifyitems(items):
    items[:] = [item for item in items if "fixture" in item.fixturenames and "Async" not in item.nodeid]


@pytest.fixture
def uri():
    return URI


@pytest.fixture
def args():
    return {}


@pytest.fixture
def expected_instance():
    return Tested


@pytest.fixture
def fixture():
    Tested(URI).reset()
