"""The adapters of the last release and of today share cached numbers and rate limits."""

from __future__ import annotations

import json
import subprocess
from itertools import product

import pytest

from tests.versions.clusters import endpoints_of, wait_for_cluster_version
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version

pytestmark = pytest.mark.long


def ask(program: subprocess.Popen[str], *call: object) -> str:
    print(json.dumps(call), file=program.stdin, flush=True)
    return program.stdout.readline().strip()


@pytest.mark.parametrize("nodes", ["released", "today"])
def test_programs_of_two_releases_share_cached_numbers_and_rate_limits(
    nodes: str, last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    version = current_version if nodes == "today" else last_release
    cluster = start_cluster(version, nodes=1)
    wait_for_cluster_version(cluster.endpoints.values(), version.cluster_version)
    program = "django_counters.py", endpoints_of(cluster)
    with last_release.run(*program) as old, current_version.run(*program) as new:
        turns = (new, new, old, new, new, old)
        for writer, first in product((old, new), (-2, 0, True, 1.5, 2**63 - 1, -(2**63), 10**30)):
            ask(writer, "cache", "set", "n", first)
            assert {ask(reader, "cache", "get", "n") for reader in (old, new)} == {repr(first)}
            for step, one in enumerate(turns, 1):
                seen = {ask(one, "cache", "incr", "n"), ask(old, "cache", "get", "n"), ask(new, "cache", "get", "n")}
                assert seen == {repr(first + step)}

        hits = [int(ask(one, "limits", "incr", "fixed", 600, cost)) for one in turns for cost in (1, 9)]
        slots = [ask(one, "limits", "acquire_sliding_window_entry", "sliding", 4, 10**9) for one in turns]

    assert hits == [before + more for before in range(0, 60, 10) for more in (1, 10)]
    assert slots == ["True"] * 4 + ["False"] * 2
