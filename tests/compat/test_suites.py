"""The client suites on three nodes of raftkv, compared with the recorded results of etcd."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.compat.comparison import compare, details, read_baseline, table
from tests.compat.differences import EXPECTED
from tests.compat.sessions import results_of
from tests.compat.suites import SUITES
from tests.needs import needs

pytestmark = pytest.mark.before_release

TOO_LONG = frozenset({"etcd3 (Python)", "aetcd", "ended calls", "Django", "limits"})
"""Left to `make compat`, because they sleep or install for a minute and more."""


@needs("npm", "node", "openssl")
@pytest.mark.parametrize("name", sorted(SUITES.keys() - TOO_LONG))
def test_client_tests_that_pass_on_etcd_pass_on_raftkv(name: str, tmp_path: Path) -> None:
    SUITES[name].install()

    results = results_of(SUITES[name], "raftkv", tmp_path)

    comparison = compare(name, read_baseline()[name], results, EXPECTED[name])
    assert comparison.on_etcd, "a suite without a baseline: make compat ARGS=--baseline"
    assert comparison.is_sound, f"{table([comparison])}\n{details([comparison])}"
