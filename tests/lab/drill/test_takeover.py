"""A round of a drill passes only if the other members served during the fault, which is called a takeover.

A drill (`raftkv drill`) injects one fault in each round, through a *breaker*. A *pair* is a cluster of two.
docs/glossary.md explains *tie-breaker*.
"""

import asyncio
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace

import pytest

from raftkv.diagnosis.doctor.absence import broken_links
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.demo import Reviver
from raftkv.lab.drill.faults import LocalBreaker, RemoteBreaker
from raftkv.lab.drill.options import IDLE, DrillError, Options
from raftkv.lab.drill.run import Drill
from raftkv.lab.drill.takeover import FaultTimes, has_taken_over
from raftkv.lab.drill.target import discover, require_state, wait_until_healthy
from tests.lab.drill.rounds import TARGET
from tests.lab.drill.test_drill import Bystander, has_tie_breaker
from tests.support import WAIT_S, wait_for


def writes(times, takes_s=0.005):
    return [
        SimpleNamespace(op="put", known=True, unknown=False, refused=False, call=at - takes_s, returned=at)
        for at in times
    ]


@pytest.mark.parametrize(
    ("times", "election_timeout_s", "expected"),
    [((2.9,), 0.3, True), ((0.15, 3.1), 0.3, False), ((0.15, 3.1), 5, None), ((2.9,), 5, True)],
)
def test_only_a_write_late_in_the_fault_shows_a_takeover(times, election_timeout_s, expected):
    fault = FaultTimes(began=0, injected=0.1, ended=3)

    assert has_taken_over(writes(times), fault, election_timeout_s=election_timeout_s) is expected


def test_a_hang_on_other_hosts_outlasts_the_allowed_outage_within_limits():
    assert [RemoteBreaker(TARGET, max_outage_s=one).lasts_s("hang") for one in (0.5, 2, 5, 60)] == [3, 3, 6, 10]


class QuorumBreaker(RemoteBreaker):
    """Hits two of three members, so that the third cannot take over."""

    def make(self, fault, _leader, _number):
        return self.make_in_zone(fault, ["n1", "n2"])


@pytest.mark.long
@pytest.mark.parametrize("fault", ["hang", pytest.param("crash", marks=pytest.mark.rotated)])
def test_a_round_fails_if_writes_return_only_with_the_broken_members(cluster, fault):
    target = discover(list(cluster.endpoints.values()))
    drill = Drill(Options(faults=(fault,), max_outage_s=60), target, QuorumBreaker(target), Bystander())

    with Reviver(cluster, after_s=3):
        asyncio.run(drill.run())

    assert drill.rounds[0].problems[0].startswith("the others did not take over")


@pytest.fixture
def pair():
    with LocalCluster.temporary(nodes=2, tie_breaker="", flags=["--enable-drills"]) as pair:
        pair.up()
        wait_for(lambda: has_tie_breaker(pair), "the tie-breaker")
        yield pair


def drilled(pair, breaker_of, fault, rounds=1):
    target = discover(list(pair.endpoints.values()))
    options = Options(faults=(fault,), rounds=rounds, max_outage_s=60, load=IDLE)
    drill = Drill(options, target, breaker_of(target), Bystander())
    asyncio.run(drill.run())
    return drill.rounds


@pytest.mark.long
@pytest.mark.rotated
@pytest.mark.parametrize("is_local", [True, False], ids=["local", "remote"])
@pytest.mark.parametrize(
    ("fault", "rounds"), [("partition", 1), pytest.param("partition-oneway", 2, marks=pytest.mark.before_release)]
)
def test_the_other_member_of_a_pair_takes_over_from_a_leader_that_is_cut_off(pair, is_local, fault, rounds):
    found = drilled(pair, partial(LocalBreaker, pair) if is_local else RemoteBreaker, fault, rounds)

    assert [(one.problems, one.has_taken_over) for one in found] == [([], True)] * rounds
    assert all(one.leader_after != one.leader_before for one in found)


@pytest.mark.long
def test_a_round_fails_if_the_leader_of_a_pair_continues_alone(pair):
    class WrongSide(RemoteBreaker):
        """Keeps the follower from the record, so that the leader wins it."""

        def make(self, fault, leader, _number):
            return self.make_in_zone(fault, [name for name in pair.names if name != leader])

    (found,) = drilled(pair, WrongSide, "partition")

    assert found.problems[0].startswith("the others did not take over")


@pytest.mark.long
def test_the_leader_is_not_hit_while_the_others_cannot_reach_each_other(cluster, monkeypatch):
    monkeypatch.setattr("raftkv.lab.drill.run.CATCH_UP_S", 0)
    target = discover(list(cluster.endpoints.values()))
    one, other = sorted(set(cluster.names) - {wait_until_healthy(target, deadline_s=WAIT_S)})
    drill = Drill(Options(faults=("hang",)), target, RemoteBreaker(target), Bystander())

    with ExitStack() as stack:
        stack.callback(cluster.heal)
        cluster.cut_one_way([one], [other])
        wait_for(lambda: broken_links(require_state(target)), "a broken link")
        with pytest.raises(DrillError, match=f"{one} and {other} cannot reach each other"):
            asyncio.run(drill.run())

    assert not drill.rounds
