"""`raftkv doctor`, its flag `--may-stop` and the metrics agree about broken links and a full tie-breaker.

Their *verdict* is red if the cluster would not survive the next failure. The tie-breaker is a *record* outside the
cluster that lets half of the voters continue, which is called a takeover.
"""

import json
import re
from urllib.request import urlopen

import pytest

from raftkv import connect
from raftkv.errors import RequestError
from raftkv.lab.cluster import LocalCluster
from tests.server.process import servers_in
from tests.support import wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("busy_host")]


def wait_for_verdict(raftkv, cluster, *, is_green):
    """Return the doctor's advice when all verdicts about the loss of the leader are as expected."""
    doctor = ("--endpoints", ",".join(cluster.endpoints.values()), "doctor")
    state = {}

    def agree():
        leader = cluster.wait_for_leader()
        with urlopen(f"http://{cluster.endpoint(leader)}/metrics", timeout=20) as answer:
            metrics = re.findall(rb"\nraftkv_(?:failures_tolerated|survives_zone_loss) (\d)", answer.read())
        if metrics != [b"%d" % is_green] * 2:
            return False
        state.update(json.loads(raftkv(*doctor, "--json").out or "{}"))
        if state.get("serving") != len(cluster.names):
            return False
        may_stop = raftkv(*doctor, "--may-stop", leader).code == 0
        return state["spare"] == state["zones"]["any_may_fail"] == may_stop == is_green

    wait_for(agree, f"verdicts with {is_green=}", timeout_s=90)
    return " ".join(one["mend"] for one in state["findings"])


def test_all_verdicts_are_red_while_a_link_between_the_followers_works_only_one_way(raftkv, tmp_path):
    with LocalCluster.temporary(nodes=3, zones="abc", proxy=True, parent=tmp_path) as cluster:
        cluster.up()
        wait_for_verdict(raftkv, cluster, is_green=True)
        one, other = sorted(set(cluster.names) - {cluster.wait_for_leader()})

        cluster.cut_one_way([one], [other])
        assert f"repair the link between {one} and {other}" in wait_for_verdict(raftkv, cluster, is_green=False)

        cluster.heal()
        wait_for_verdict(raftkv, cluster, is_green=True)


def test_all_verdicts_are_red_while_the_record_is_full_and_yet_a_takeover_is_tried(raftkv, tmp_path):
    with servers_in(tmp_path) as servers:
        third = servers.start("--quota-backend-bytes", "2MB", "--limit-history=false").ready().endpoint
        with LocalCluster.temporary(nodes=2, zones="ab", tie_breaker=f"http://{third}", parent=tmp_path) as cluster:
            cluster.up()
            wait_for_verdict(raftkv, cluster, is_green=True)

            keys = (f"ballast/{number}" for number in range(1000))
            with connect(third) as kv, pytest.raises(RequestError, match="space exceeded"):
                wait_for(lambda: not kv.put(next(keys), bytes(500_000)), "full store")
            assert f"space to write to http://{third}" in wait_for_verdict(raftkv, cluster, is_green=False)

            leader = cluster.wait_for_leader()
            cluster.kill(leader)
            deleted = json.loads(raftkv("--endpoints", third, "-w", "json", "del", "--prefix", "ballast/").out)
            assert raftkv("--endpoints", third, "compaction", str(deleted["header"]["revision"])).code == 0
            cluster.wait_for_leader(other_than=leader, deadline_s=90)
