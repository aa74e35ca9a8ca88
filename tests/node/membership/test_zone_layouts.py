"""The properties of the rule that chooses the voters, in every state of every small layout.

A search of all subsets is the judge here, and shares no code with the rule.

Voters are *safe* if a quorum is left after the loss of any one zone. `raftkv.node.membership.spares` defines *gone*
and *lost*. docs/glossary.md explains *tie-breaker*.
"""

from dataclasses import dataclass, replace
from itertools import combinations_with_replacement, product

import pytest

from raftkv.node.membership.spares import SETTLE_S, MemberState, next_exchange
from raftkv.raft.types import Membership
from tests.zone_oracle import is_safe, largest_safe_count

REPLACE_AFTER_S = 300.0
UP, GONE, LOST = 0.0, 5.0, 400.0
STEPS_MAX = 4


@dataclass(frozen=True)
class State:
    zones: dict[int, str]
    gone_s: dict[int, float]
    voters: frozenset[int]
    wanted: int
    has_tie_breaker: bool

    @property
    def working(self):
        return {node: zone for node, zone in self.zones.items() if not self.gone_s[node]}

    @property
    def leaders(self):
        """One working voter of each zone."""
        return sorted({zone: node for node, zone in self.working.items() if node in self.voters}.values())

    @property
    def is_safe(self):
        return is_safe(self.voters, self.working, has_tie_breaker=self.has_tie_breaker)

    def step(self, leader):
        """Return the state after the change that is due."""
        exchange = next_exchange(
            leader,
            Membership(voters=self.voters, learners=frozenset(self.zones) - self.voters),
            {n: MemberState(zone=self.zones[n], gone_s=s, is_current=not s) for n, s in self.gone_s.items()},
            voters=self.wanted,
            replace_after_s=REPLACE_AFTER_S,
            recent_voters={},
            quiet_s=SETTLE_S,
            has_tie_breaker=self.has_tie_breaker,
        )
        if exchange is None or exchange.wait_s:
            return self
        return replace(self, voters=(self.voters | exchange.promoted) - exchange.demoted)


def states(count, zones):
    """Yield the states that have a quorum, except those that differ only in the IDs or the names of the zones."""
    roles = [(True, UP), (True, GONE), (True, LOST), (False, UP), (False, LOST)]
    for members in combinations_with_replacement(list(product(zones, roles)), count):
        named = [[role for zone, role in members if zone == name] for name in zones if name]
        voters = frozenset(node for node, (_, (votes, _)) in enumerate(members, 1) if votes)
        gone_s = {node: seconds for node, (_, (_, seconds)) in enumerate(members, 1)}
        if named == sorted(named) and 2 * sum(not gone_s[node] for node in voters) > len(voters):
            layout = {node: zone for node, (zone, _) in enumerate(members, 1)}
            for wanted, has_tie_breaker in product(range(1, count + 2), (False, True)):
                yield State(layout, gone_s, voters, wanted, has_tie_breaker)


def check_change(before, after, leader):
    is_surplus = len(before.voters) > before.wanted
    assert 2 * len(after.voters & after.working.keys()) > len(after.voters), (before, after)
    assert after.voters - before.voters <= before.working.keys(), (before, after)
    assert leader in after.voters or not before.zones[leader], (before, after)
    assert after.is_safe or not before.is_safe or is_surplus, (before, after)
    if (before.voters - after.voters) & before.working.keys() and not is_surplus:
        assert after.is_safe, (before, after)
        assert not before.is_safe or len(after.voters) > len(before.voters & before.working.keys()), (before, after)


def at_rest(state, leader):
    for _ in range(STEPS_MAX):
        after = state.step(leader)
        if after == state:
            return state
        check_change(state, after, leader)
        state = after
        leader = leader if leader in state.voters else state.leaders[0]
    pytest.fail(f"the voters do not come to rest: {state}")


def check_rest(state):
    assert all(state.step(other) == state for other in state.leaders), state
    if any(state.gone_s[node] == GONE for node in state.voters):
        return
    safe_count = largest_safe_count(state.working, state.wanted, has_tie_breaker=state.has_tie_breaker)
    assert state.is_safe == bool(safe_count), state
    assert len(state.voters & state.working.keys()) == (safe_count or min(state.wanted, len(state.working))), state


@pytest.mark.parametrize(
    "count", [2, 3, 4, pytest.param(5, marks=pytest.mark.long), pytest.param(6, marks=pytest.mark.before_release)]
)
def test_the_voters_come_to_rest_at_the_largest_safe_set_and_never_leave_safety(count):
    for state in states(count, ["a", "b", "c", "d", ""]):
        for leader in state.leaders:
            check_rest(at_rest(state, leader))


@pytest.mark.parametrize("count", [2, 3, 4, 5])
def test_a_single_zone_changes_no_decision(count):
    for state in states(count, [""]):
        (leader,) = state.leaders

        assert replace(state, zones=dict.fromkeys(state.zones, "a")).step(leader).voters == state.step(leader).voters
