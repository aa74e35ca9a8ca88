"""Computes which configuration follows from a membership change, and records which one is in effect.

A new membership, called a configuration, takes effect when its entry is appended (dissertation §4.1). If the entry is
truncated, the previous one takes effect again, so `MembershipHistory` keeps all that are still in the log.

With an odd number of voters, one voter can be added or removed in one step, because any majority before the change
overlaps any majority after it (§4.1). Every other change goes through a joint configuration (§4.3). With an even
number, the tie-breaker (a record outside the cluster that acts as one more voter) makes this necessary even for one
voter; see `tie_breaker`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from raftkv.raft.errors import MembershipChangeRefused
from raftkv.raft.types import Entry, Membership, NodeId


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipChange:
    """The voters and learners after a change. The core decides whether it needs a joint configuration."""

    voters: frozenset[NodeId]
    learners: frozenset[NodeId] = frozenset()


def next_membership(current: Membership, change: MembershipChange) -> Membership:
    """Return the configuration to append on the way to the requested membership, which is a joint one if necessary.

    Raises:
        MembershipChangeRefused: another change is in progress, or the requested one is invalid.
    """
    if current.is_joint:
        raise MembershipChangeRefused("the previous change is still in its joint phase")
    if not change.voters:
        raise MembershipChangeRefused("no voters would be left")
    if change.voters & change.learners:
        raise MembershipChangeRefused(f"both voter and learner: {sorted(change.voters & change.learners)}")
    if not all(0 < node < 2**64 for node in change.voters | change.learners):
        raise MembershipChangeRefused("a node id is not in 1 .. 2**64-1")
    changed_count = len(current.voters ^ change.voters)
    if changed_count == 0 or (changed_count == 1 and len(current.voters) % 2 == 1):
        return Membership(voters=change.voters, learners=change.learners)
    return Membership(
        voters=change.voters,
        outgoing_voters=current.voters,
        learners=change.learners - current.voters,
        learners_next=change.learners & current.voters,
    )


def leave_joint(current: Membership) -> Membership:
    """Return the configuration that ends a joint configuration."""
    assert current.is_joint, "there is no joint phase to leave"
    return Membership(voters=current.voters, learners=current.learners | current.learners_next)


class MembershipHistory:
    """The membership at the start of the log, and those of the later MEMBERSHIP entries. The last is in effect."""

    __slots__ = ("_steps", "current")

    def __init__(self, base_index: int, base: Membership) -> None:
        base.check()
        self._steps: list[tuple[int, Membership]] = [(base_index, base)]
        self.current = base
        """The configuration in effect, which is the last one in the log."""

    @property
    def current_index(self) -> int:
        """The index of the log entry with the current configuration."""
        return self._steps[-1][0]

    def at(self, index: int) -> Membership:
        """The configuration in effect at `index`."""
        for since, membership in reversed(self._steps):
            if since <= index:
                return membership
        raise AssertionError(f"no membership is known at {index}, the base is {self._steps[0][0]}")

    def is_voter_since(self, index: int, node: NodeId) -> bool:
        """Whether `node` has a vote in the configuration at `index` or in a later one."""
        for since, membership in reversed(self._steps):
            if membership.is_voter(node):
                return True
            if since <= index:
                break
        return False

    def append(self, entries: Iterable[Entry]) -> bool:
        """Record the MEMBERSHIP entries among these new entries. Returns whether there is one."""
        changed = False
        for entry in entries:
            if entry.membership is not None:
                assert entry.index > self.current_index, f"membership at {entry} behind {self.current_index}"
                entry.membership.check()
                self._steps.append((entry.index, entry.membership))
                self.current = entry.membership
                changed = True
        return changed

    def truncate_from(self, index: int) -> None:
        """Remove the configurations of the entries from `index` on, because these entries were removed from the log."""
        assert index > self._steps[0][0], f"truncation from {index} reaches the base {self._steps[0][0]}"
        while self._steps[-1][0] >= index:
            self._steps.pop()
        self.current = self._steps[-1][1]

    def compact(self, index: int) -> None:
        """Drop the configurations before the one that was in effect at `index`."""
        base = self.at(index)
        self._steps = [(index, base)] + [step for step in self._steps if step[0] > index]
