"""Divides the test files into the parts of `.ci/run`. A plugin of pytest: `--part=store` collects only that part."""

from pathlib import Path

import pytest

TESTS = Path(__file__).parent
FOLDERS = {
    "store": ("server", "state", "node", "net", "raft", "guards", "storage", "secret", "tls"),
    "clients": ("client", "cli", "adapters", "embedded", "service", "backup", "diagnosis", "server/page"),
    "faults": ("lab", "nemesis", "failover", "history", "storage_faults", "transport"),
}
REST = "rest"
"""The part of all other files, so that a new folder always runs."""
PARTS = (*FOLDERS, REST)
PART_OF_FOLDER = {TESTS / folder: part for part, folders in FOLDERS.items() for folder in folders}


def part_of(file):
    """The innermost listed folder decides."""
    return next((PART_OF_FOLDER[folder] for folder in file.parents if folder in PART_OF_FOLDER), REST)


def pytest_addoption(parser):
    parser.addoption("--part", choices=PARTS, help="collect only the files of this part of .ci/run")


@pytest.hookimpl
def pytest_ignore_collect(collection_path, config):
    part = config.getoption("--part")
    return True if part and collection_path.is_file() and part_of(collection_path) != part else None
