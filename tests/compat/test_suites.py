"""The client suites on three nodes of raftkv, all at once because they mostly sleep, compared with the recorded results
of etcd.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.compat.comparison import Comparison, compare, details, read_baseline, table
from tests.compat.differences import EXPECTED
from tests.compat.results import PASSED, Results
from tests.compat.sessions import results_of
from tests.compat.suites import SUITES, Suite
from tests.compat.systems import has_gateway
from tests.needs import needs

pytestmark = pytest.mark.long

TOO_LONG = frozenset({"etcd3 (Python)", "aetcd", "Django", "limits"})
"""Left to `make compat`, because they sleep or install for a minute and more."""


@needs("npm", "node", "openssl")
def test_client_tests_that_pass_on_etcd_pass_on_raftkv(tmp_path: Path) -> None:
    """One test for all suites, so that parallel test processes do not run them twice. etcd3gw runs if there is a JSON
    gateway.
    """
    baseline = read_baseline()

    def asked(one: Suite) -> Results:
        one.install()
        return results_of(one, "raftkv", tmp_path / "together")

    def compared(one: Suite, ours: Results) -> Comparison:
        return compare(one.name, baseline[one.name], ours, EXPECTED[one.name])

    def compared_again(one: Suite, ours: Results) -> Comparison:
        """Run failed suites again alone: several of their tests allow half a second, which is too short on a busy
        host.
        """
        alone = results_of(one, "raftkv", tmp_path / "alone")
        return compared(one, ours | {test: result for test, result in alone.items() if result.outcome == PASSED})

    served = [one for one in SUITES.values() if has_gateway() or not one.needs_http]
    called = [one for one in served if one.name not in TOO_LONG]
    with ThreadPoolExecutor(len(called)) as pool:
        results = dict(zip(called, pool.map(asked, called), strict=True))
    comparisons = [compared(*found) for found in results.items()]
    comparisons = [
        compared_again(*found) if comparison.unexplained else comparison
        for found, comparison in zip(results.items(), comparisons, strict=True)
    ]

    assert all(one.on_etcd for one in comparisons), "a suite without a baseline: make compat ARGS=--baseline"
    assert all(one.is_sound for one in comparisons), f"{table(comparisons)}\n{details(comparisons)}"
