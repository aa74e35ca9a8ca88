"""A healthy cluster stays green while it is upgraded from a release that reports neither probes nor broken links."""

import json
import re
from urllib.request import urlopen

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.support import wait_for
from tests.versions.clusters import endpoints_of, make_leader, restart_with
from tests.versions.releases import only
from tests.versions.test_doctor import doctor

pytestmark = [pytest.mark.long, only("b317cf6")]

OF_VERDICTS = {"quorum", "zone", "zone-down", "tie-breaker", "link"}


def is_green(cluster, *versions):
    with urlopen(f"http://{cluster.endpoint(cluster.wait_for_leader())}/metrics", timeout=20) as answer:
        metrics = answer.read().decode()
    is_safe = len(re.findall(r"\nraftkv_(failures_tolerated|survives_zone_loss) 1", metrics)) == 2
    if not is_safe or re.search(r"\nraftkv_(tie_breaker_writable 0|member_absent\S+ 1)", metrics):
        return False
    states = (json.loads(doctor(version, endpoints_of(cluster)) or "null") for version in versions)
    return all(state and OF_VERDICTS.isdisjoint(one["check"] for one in state["findings"]) for state in states)


@pytest.mark.parametrize(
    ("zones", "tie_breaker"), [("abc", None), pytest.param("ab", "", marks=pytest.mark.before_release)]
)
def test_a_mixed_cluster_is_green_for_both_doctors_under_either_leader(released, today, tmp_path, zones, tie_breaker):
    options = {"nodes": len(zones), "zones": zones, "tie_breaker": tie_breaker, "command": released.serve}
    with LocalCluster.temporary(proxy=False, parent=tmp_path, **options) as cluster:
        cluster.up()
        wait_for(lambda: is_green(cluster, today), "green verdicts before the upgrade", timeout_s=90)
        restart_with(cluster, today, "n1")

        for leader in ("n2", "n1"):
            make_leader(cluster, leader)
            wait_for(lambda: is_green(cluster, released, today), f"green verdicts under {leader}", timeout_s=90)
