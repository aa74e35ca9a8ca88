"""A rolling upgrade of a cluster in which the new rule holds votes back."""

import subprocess
import threading

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.support import wait_for
from tests.versions.clusters import assert_same_data, endpoints_of, is_ready, make_leader, restart_with, voters
from tests.versions.releases import RELEASES

(LAST_WITHOUT_THE_RULE,) = (release for release in RELEASES if str(release) == "63fb11d")
REPLACE_AFTER_S = 8

pytestmark = [pytest.mark.rotated, pytest.mark.parametrize("release", [LAST_WITHOUT_THE_RULE], ids=str)]


@pytest.mark.parametrize("order", ["n1 n2 n3 n4 n5", "n5 n4 n3 n2 n1", "n4 n1 n2 n3 n5"])
def test_an_upgrade_that_waits_for_all_members_completes_and_then_spreads_the_votes(released, today, tmp_path, order):
    flags = ("--voters", "5", "--replace-after", f"{REPLACE_AFTER_S}s")
    options = {"nodes": 5, "zones": "aaabc", "proxy": False, "command": released.serve, "flags": flags}
    first, *others = order.split()
    with LocalCluster.temporary(parent=tmp_path, **options) as cluster:
        cluster.up()
        restart_with(cluster, today, first)
        make_leader(cluster, first)
        threading.Event().wait(REPLACE_AFTER_S + 2)  # A change for the zones would be due now.

        for name in others:
            wait_for(lambda: all(is_ready(cluster, one) for one in cluster.names), "/readyz of all members")
            asking = ("--endpoints", endpoints_of(cluster), "doctor", "--may-stop", name, "--wait", "1m")
            subprocess.run([*released.raftkv, *asking], check=True)
            restart_with(cluster, today, name)

        wait_for(lambda: sorted(cluster.zones[name] for name in voters(cluster)) == list("abc"), timeout_s=90)
        wait_for(lambda: all(is_ready(cluster, one) for one in cluster.names), "/readyz of all members")
        assert_same_data(cluster)
