"""A member that starts with an empty disk makes no other member give up its data, and answers nothing wrong.

The doctor is the health check `raftkv doctor`. `hosts` runs real nodes on numbered hosts.
"""

from __future__ import annotations

import pytest

import raftkv
from tests.server.startup.test_data_dir import contents
from tests.support import wait_for

pytestmark = pytest.mark.long


def test_members_keep_their_data_beside_an_empty_cluster_with_the_same_flags(hosts):
    hosts.up((1, 2, 3), *hosts.three)
    hosts.put(1, "stock", "100")
    hosts.crash(1, 2, 3)
    volumes = {number: hosts.disk(number).rename(hosts.directory / f"volume{number}") for number in (1, 2, 3)}
    hosts.up((1, 2, 3), *hosts.three)

    hosts.crash(1)
    hosts.replace_disk(1, volumes[1])
    hosts.start(1, *hosts.three)

    for number in (2, 3):
        hosts.nodes[number].wait_for("two clusters were created with the same flags")
    wait_for(lambda: any("was not mounted, mount it" in one for one in hosts.advice(at=1)))
    for number in (2, 3):
        hosts.crash(number)
        hosts.replace_disk(number, volumes[number])
        hosts.start(number, *hosts.three)
    assert [hosts.get(number, "stock") for number in (1, 2, 3)] == ["100"] * 3
    assert list(hosts.directory.glob("n?.raftkv/set-aside")) == []


def test_the_operator_chooses_between_two_clusters_that_both_have_writes(hosts):
    hosts.up((1, 2, 3), *hosts.three)
    hosts.put(1, "stock", "100")
    hosts.stop(1, 2, 3)
    volume = hosts.copy(1)
    for number in (1, 2, 3):
        hosts.replace_disk(number)
    hosts.up((1, 2, 3), *hosts.three)
    hosts.put(1, "other", "1")
    hosts.stop(1)
    hosts.replace_disk(1, volume)

    for _ in range(2):
        hosts.start(1, *hosts.three)
        refusal = hosts.nodes[1].refusal()
        assert "two clusters were created with the same flags" in refusal
        assert "raftkv data set-aside --data-dir n1.raftkv" in refusal
    (advice,) = hosts.advice(at=2)
    assert "raftkv data set-aside" in advice

    hosts.cli("data", "set-aside", "--data-dir", hosts.disk(1))
    hosts.up(1, *hosts.three)
    assert (hosts.get(1, "stock"), hosts.get(1, "other")) == (None, "1")

    hosts.stop(1, 2, 3)
    hosts.cli("data", "put-back", "--data-dir", hosts.disk(1), next(hosts.disk(1).glob("set-aside/*-by-hand")))
    hosts.up(1, *hosts.three, "--force-new-cluster")
    assert (hosts.get(1, "stock"), hosts.get(1, "other")) == ("100", None)


def test_a_first_member_does_not_answer_from_an_empty_disk_while_the_others_run(hosts):
    hosts.up(1)
    hosts.put(1, "stock", "100")
    hosts.up((2, 3), "--join", hosts.client_urls[1])

    for _ in range(3):
        wait_for(lambda: hosts.json("doctor", at=2)["spare"] == 1)
        hosts.crash(1)
        hosts.replace_disk(1)
        hosts.put(2, "other", "1")
        hosts.start(1)
        with raftkv.connect([hosts.client_urls[1]]) as kv:
            assert kv.get("stock", timeout=30) is not None


def test_a_first_member_whose_data_was_set_aside_does_not_create_its_cluster_again(hosts):
    hosts.up(1)
    hosts.put(1, "stock", "100")
    hosts.stop(1)
    hosts.cli("data", "set-aside", "--data-dir", hosts.disk(1))
    hosts.start(1)
    assert "allowed: raftkv data put-back" in hosts.nodes[1].refusal()
    hosts.cli("data", "put-back", "--data-dir", hosts.disk(1))
    hosts.up(1)
    hosts.up((2, 3), "--join", hosts.client_urls[1])
    wait_for(lambda: hosts.json("doctor")["voters"] == 3)
    hosts.stop(1, 2, 3)
    hosts.cli("data", "set-aside", "--data-dir", hosts.disk(1))

    hosts.start(1)

    assert "none of them answers; start them first" in hosts.nodes[1].wait_for("waits up to")
    hosts.up((2, 3))
    assert hosts.get(1, "stock") == "100"
    assert len(list(hosts.disk(1).glob("set-aside/*"))) == 1


def test_an_emptied_member_returns_while_a_later_member_leads(hosts):
    hosts.up((1, 2, 3), *hosts.three)
    hosts.put(1, "stock", "100")
    hosts.up(4, "--join", hosts.client_urls[1])
    wait_for(lambda: hosts.json("doctor")["voters"] == 4)
    hosts.cli("--endpoints", ",".join(hosts.client_urls.values()), "move-leader", "--to", "n4")
    hosts.crash(1)
    hosts.replace_disk(1)

    hosts.up(1, *hosts.three)

    assert hosts.get(1, "stock") == "100"


def test_a_node_stops_if_its_volume_is_mounted_while_it_runs(hosts):
    hosts.up(1)
    hosts.put(1, "stock", "100")
    hosts.stop(1)
    volume = hosts.disk(1).rename(hosts.directory / "volume")
    before = contents(volume)
    hosts.up(1)

    hosts.disk(1).rename(hosts.directory / "below the mount point")
    volume.rename(hosts.disk(1))

    assert "was replaced while the node ran" in hosts.nodes[1].refusal()
    assert contents(hosts.disk(1)) == before
    hosts.up(1)
    assert hosts.get(1, "stock") == "100"
