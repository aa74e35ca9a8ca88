"""A member that starts with an older copy of its disk never makes acknowledged writes disappear unnoticed.

The doctor is the health check `raftkv doctor`. docs/glossary.md explains *tie-breaker*. `hosts` runs real nodes on
numbered hosts.
"""

from __future__ import annotations

import pytest

import raftkv
from tests.failover.conftest import LONG_TIMEOUT_FLAGS
from tests.support import wait_for

pytestmark = pytest.mark.long


def copy_that_can_take_over(hosts):
    """Start a pair, and copy the disk of n2. After another election, the tie-breaker would refuse this copy."""
    hosts.up((1, 2), *hosts.pair, *LONG_TIMEOUT_FLAGS)
    hosts.wait_for_pair()
    hosts.put(1, "stock", "100")
    return hosts.copy(2)


def test_an_older_copy_stays_refused_however_often_it_is_started(hosts):
    flags = (*hosts.three, "--auto-rebuild=false")
    hosts.up((1, 2, 3), *flags)
    hosts.put(1, "stock", "100")
    hosts.stop(2)
    copy = hosts.copy(2)
    hosts.up(2, *flags)
    wait_for(lambda: hosts.json("doctor")["healthy"] or hosts.json("doctor")["spare"] == 1)
    hosts.stop(3)
    hosts.put(1, "stock", "99")
    hosts.crash(1, 2)
    hosts.replace_disk(2, copy)
    hosts.start(3, *flags)

    for _ in range(3):
        hosts.start(2, *flags)
        assert "an older copy of its data" in hosts.nodes[2].refusal()

    assert "--force-new-cluster" in hosts.advice(at=3)[0]
    hosts.up(1, *flags)
    hosts.up(2, *hosts.three)
    assert hosts.get(2, "stock") == "99"


def test_members_of_a_pair_whose_committed_logs_differ_do_not_serve_together(hosts):
    copy = copy_that_can_take_over(hosts)
    hosts.put(1, "stock", "99")
    hosts.put(1, "commit", "is recorded")
    hosts.crash(1, 2)
    hosts.replace_disk(2, copy)
    hosts.up(2, *hosts.pair)
    for value in "123":
        hosts.put(2, "other", value)

    hosts.start(1, *hosts.pair)

    assert "different histories" in hosts.nodes[1].refusal()
    assert not (hosts.disk(1) / "set-aside").exists()
    assert "n1 have different histories" in hosts.cli("doctor", at=2, code=2).replace("n2 and ", "")
    hosts.stop(2)
    hosts.up(1, *hosts.pair, "--force-new-cluster")
    assert hosts.get(1, "stock") == "99"


def test_a_copy_that_has_only_won_an_election_does_not_have_the_last_write(hosts):
    copy = copy_that_can_take_over(hosts)
    hosts.put(1, "stock", "99")
    hosts.crash(1, 2)
    hosts.replace_disk(2, copy)
    hosts.up(2, *hosts.pair)
    hosts.crash(2)

    current, copied = (hosts.json("data", "status", "--data-dir", hosts.disk(number))["data"] for number in (1, 2))

    assert copied["term"] > current["term"]
    assert tuple(copied["last_write"].values()) < tuple(current["last_write"].values())


def test_a_copy_of_the_only_voter_whose_leases_have_ended_yields_to_the_learner_with_the_last_write(hosts):
    learner = ("--join", hosts.client_urls[1])
    hosts.up(1, "--voters", "1")
    hosts.up(2, *learner)
    with raftkv.connect(hosts.client_urls[1]) as kv, kv.lease(5) as lease:
        saved = kv.put("service", "", lease=lease).revision
        copy = hosts.copy(1)
        hosts.put(1, "stock", "99")
        assert hosts.get(2, "stock") == "99"
        hosts.stop(2)
        hosts.crash(1)
        hosts.replace_disk(1, copy)
        hosts.up(1, "--voters", "1")
        wait_for(lambda: hosts.get(1, "service") is None)

    hosts.start(2, *learner)

    assert "different histories" in hosts.nodes[1].refusal()
    hosts.stop(2)
    copied, current = (hosts.json("data", "status", "--data-dir", hosts.disk(number))["data"] for number in (1, 2))
    assert tuple(copied["last_write"].values()) < tuple(current["last_write"].values())
    assert (copied["restored_at"], current["restored_at"], current["refused"]) == (saved, None, None)


def test_a_member_does_not_start_with_the_disk_of_another_member(hosts):
    hosts.up((1, 2, 3), *hosts.three)
    hosts.stop(1)
    hosts.replace_disk(1, hosts.copy(2))

    hosts.start(1, *hosts.three)

    assert "holds the data of n2, but --name n1 is another member" in hosts.nodes[1].refusal()


def test_a_copy_of_the_only_voter_does_not_serve_if_the_record_has_a_later_term(hosts):
    hosts.up((1, 2), *hosts.pair)
    hosts.put(1, "stock", "100")
    hosts.wait_for_pair()
    hosts.stop(2)
    hosts.put(1, "alone", "yes")
    hosts.stop(1)
    copy = hosts.copy(1)
    hosts.up((1, 2), *hosts.pair)
    hosts.wait_for_pair()
    hosts.crash(1)
    hosts.put(2, "stock", "99")
    hosts.crash(2)
    hosts.replace_disk(1, copy)

    hosts.start(1, *hosts.pair)

    hosts.nodes[1].ready()
    with pytest.raises(raftkv.RequestError):
        hosts.get(1, "stock", timeout_s=3)
    assert "start the other members" in hosts.advice(at=1)[0]
    hosts.up(2, *hosts.pair)
    assert hosts.get(1, "stock") == "99"


@pytest.mark.rotated
@pytest.mark.parametrize("voters", ["1", "3"])
def test_a_member_copies_the_data_again_after_a_snapshot_of_its_running_machine(hosts, voters):
    join = ("--join", hosts.client_urls[1])
    hosts.up(1, "--voters", voters)
    hosts.up((2, 3), *join)
    wait_for(lambda: hosts.json("doctor")["voters"] == int(voters))
    copy = hosts.copy(2)
    hosts.put(1, "stock", "99")
    assert hosts.get(2, "stock") == "99"
    hosts.crash(2)
    hosts.replace_disk(2, copy)

    hosts.up(2, *join)

    assert hosts.get(2, "stock") == "99"
    assert hosts.nodes[2].strange_lines == []


def test_a_restored_pair_renews_a_record_of_a_later_term(hosts):
    both = f"{hosts.client_urls[1]},{hosts.client_urls[2]}"
    hosts.up((1, 2), *hosts.pair)
    hosts.wait_for_pair()
    copies = {number: hosts.copy(number) for number in (1, 2)}
    for _ in range(6):
        hosts.cli("--endpoints", both, "move-leader")
    hosts.wait_for_pair()
    hosts.crash(1, 2)
    for number, copy in copies.items():
        hosts.replace_disk(number, copy)
    hosts.up((1, 2), *hosts.pair)

    hosts.wait_for_pair()

    hosts.crash(2)
    hosts.put(1, "stock", "98")


def test_cold_copies_of_all_members_are_restored_with_the_advised_command(hosts):
    flags = (*hosts.three, "--auto-rebuild=false")
    hosts.up((1, 2, 3), *flags)
    copies = {}
    for number in (1, 2, 3):
        hosts.put(number, "copied", str(number))
        hosts.stop(number)
        copies[number] = hosts.copy(number)
        hosts.up(number, *flags)
        wait_for(lambda: hosts.json("doctor")["spare"] == 1)
    hosts.stop(1, 2, 3)
    for number, copy in copies.items():
        hosts.replace_disk(number, copy)

    hosts.start((1, 2, 3), *flags)

    for number in (1, 2):
        assert "an older copy of its data" in hosts.nodes[number].refusal()
    assert all("raftkv data status" in one and "--force-new-cluster" in one for one in hosts.advice(at=3))
    hosts.stop(3)
    found = {number: hosts.json("data", "status", "--data-dir", hosts.disk(number))["data"] for number in copies}
    assert max(found, key=lambda number: tuple(found[number]["last_write"].values())) == 3
    hosts.up(3, *flags, "--force-new-cluster")
    for number in (1, 2):
        hosts.cli("data", "set-aside", "--data-dir", hosts.disk(number))
        hosts.up(number, "--join", hosts.client_urls[3])
        assert hosts.get(number, "copied") == "3"
