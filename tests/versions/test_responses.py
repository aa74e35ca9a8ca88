"""Responses that only newer members can give leave the same data on the members of a release."""

import asyncio

import pytest

import raftkv
from tests.versions.clusters import DEADLINE_S, assert_same_data, connect, restart_with
from tests.versions.releases import since

pytestmark = [pytest.mark.long, pytest.mark.before_release]


@since("63fb11d")
def test_300_concurrent_deletions_return_their_large_values_in_a_mixed_cluster(released, today, start_cluster):
    cluster = start_cluster(released)
    restart_with(cluster, today, "n1")
    keys, value = [f"large/{number}" for number in range(300)], bytes(400_000)
    with connect(cluster) as kv:
        for key in keys:
            kv.put(key, value)

    async def delete_all():
        async with raftkv.aio.connect(cluster.endpoint("n1"), timeout=DEADLINE_S, prefer_leader=False) as kv:
            results = await asyncio.gather(*(kv.delete(key, previous=True) for key in keys))
        return sum(result.previous[0].value == value for result in results)

    assert asyncio.run(delete_all()) == len(keys)
    assert_same_data(cluster)
