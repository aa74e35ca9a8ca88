"""Members of two releases compare their data."""

from __future__ import annotations

import pytest

import raftkv
from raftkv.lab.cluster import probe
from tests.server.services.test_maintenance import falsify_last_write
from tests.support import wait_for
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version, since

pytestmark = pytest.mark.long

DIFFERS = "differs from that of the other members"


@since("66b6248")
def test_a_new_leader_finds_wrong_data_on_an_old_member_and_blames_no_other(
    released: Version, today: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(released, "--corrupt-check-time", "1s", "--auto-rebuild=false")
    for name in ("n1", "n2"):
        cluster.use_command(name, today.serve)
        cluster.restart(name)
    with raftkv.connect(list(cluster.endpoints.values()), timeout=20.0) as client:
        client.put_many({"kept": "1", "deleted": "1", "long" * 200: "1"})
        client.delete("deleted")
        client.compact(client.put("kept", "2").revision)
        client.put("k", "right")
    wait_for(lambda: len(set(probe.hashes(cluster.endpoints).values())) == 1, "both releases have the same HashKV")

    cluster.stop("n3")
    falsify_last_write(cluster.data_path("n3") / "state", b"k", b"wrong")
    cluster.wait_for_leader(other_than="n3")
    cluster.start(["n3"], wait=False)

    def logged() -> str:
        return "".join(cluster.log_path(name).read_text() for name in ("n1", "n2"))

    wait_for(lambda: f"n3 {DIFFERS}" in logged(), "a new leader finds n3")
    assert logged().count(DIFFERS) == logged().count(f"n3 {DIFFERS}")
