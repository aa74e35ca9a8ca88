"""The current adapters use the cache, sessions, tasks and rate limits that those of a release have stored."""

from __future__ import annotations

import pytest

from tests.versions.clusters import endpoints_of, kill_and_start_with
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version, since, wait_until_ready

pytestmark = [pytest.mark.long, since("d7366b5")]


def test_cache_sessions_tasks_and_rate_limits_of_a_release_are_in_force_after_the_upgrade(
    released: Version, today: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(released, nodes=1)
    with released.run("django_shop.py", endpoints_of(cluster), "leave") as shop:
        wait_until_ready(shop)

    kill_and_start_with(cluster, today)

    with today.run("django_shop.py", endpoints_of(cluster), "resume") as shop:
        wait_until_ready(shop)  # The program has the assertions.
