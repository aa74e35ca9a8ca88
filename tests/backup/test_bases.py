"""The backup delays a new base, which is a snapshot in its archive, until an import (a burst of writes) has ended."""

from __future__ import annotations

import pytest

from raftkv.backup.bases import ImportDetector

MB = 10**6


def seconds_of_import(log_bytes_at):
    watch, found = ImportDetector(), []
    for second in range(1000):
        watch.sample(log_bytes_at(second), second)
        found += [second] * watch.is_running
    return found


def test_an_import_ends_ten_seconds_after_its_last_write():
    assert seconds_of_import(lambda second: 20 * MB * min(second, 30)) == list(range(2, 41))


@pytest.mark.long
def test_a_lasting_load_delays_a_base_only_for_ten_minutes():
    assert seconds_of_import(lambda second: 20 * MB * second) == list(range(2, 601))


def test_a_long_log_that_grows_slowly_is_no_import():
    assert seconds_of_import(lambda second: (900 + second) * MB) == []
