"""Verdicts that promise too much, or stay red. See `known_bugs`."""

from __future__ import annotations

from dataclasses import replace

from raftkv.node.membership.voter_watch import VoterWatch
from raftkv.raft.electorate import Electorate
from tests.sim.planting import Planter, bug


@bug(0, tier=9)
def the_verdict_counts_voters_whatever_their_links(plant: Planter) -> None:
    plant(VoterWatch, "unreached", ())


@bug(0, tier=9, seed=1)
def the_verdict_takes_a_readable_record_for_writable(plant: Planter) -> None:
    original = VoterWatch.electorate

    def electorate(watch):
        found = original(watch)
        return replace(found, writers=found.working) if watch._raft.tie_breaker else found

    plant(VoterWatch, "electorate", electorate)


@bug(0, tier=9, seed=1)
def the_verdict_expects_logs_of_equal_length(plant: Planter) -> None:

    def survives(electorate, lost):
        rest = electorate.working.difference(lost)
        return any(electorate._can_win(node, rest, rest) for node in rest)

    plant(Electorate, "survives", survives)


@bug(0, tier=9)
def a_repaired_link_counts_as_broken(plant: Planter) -> None:
    original = VoterWatch.unreached.fget

    def unreached(watch):
        watch.ever_unreached = {*getattr(watch, "ever_unreached", ()), *original(watch)}
        return watch.ever_unreached

    plant(VoterWatch, "unreached", property(unreached))
