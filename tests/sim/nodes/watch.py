"""Connects the checkers to a running node: to everything that its core returns, and to its state machine."""

from __future__ import annotations

import zlib
from typing import TYPE_CHECKING, Any

from raftkv.pb import rpc_pb2
from raftkv.raft import MembershipChange, MembershipChangeRefused, Message, Ready, RoleName, VoteRequest
from raftkv.state.machine import StateMachine
from tests.sim.checkers import Checkers, Violation

if TYPE_CHECKING:
    from tests.sim.nodes.leases import LeaseWatch
    from tests.sim.nodes.member import Member

HASHED_EVERY = 4
"""Only every so many applied indexes are compared: a hash costs as much as many applied entries."""


def watch_core(member: Member) -> None:
    """Let the checkers see each Ready before the node does, and the effect of each input before the next one.

    A node processes several inputs before it requests a Ready, and may have been the leader in between.
    """
    raft, checkers, world = member.raft, member.checkers, member.world
    hand_out, step, propose_membership = raft.take_ready, raft.step, raft.propose_membership

    def ready() -> Ready | None:
        if (result := hand_out()) is None:
            return None
        if world.trace is not None and (soft := result.soft_state) is not None:
            world.say(member, f"is {soft.role.value} in term {soft.term}, leader {soft.leader or '?'}")
        checkers.ready(member, result)
        return result

    def watched_step(message: Message) -> None:
        led, voted = raft.role is RoleName.LEADER, (raft.term, raft.vote)
        step(message)
        if led:
            checkers.led(member)
        if isinstance(message, VoteRequest) and (raft.term, raft.vote) == (message.term, message.sender) != voted:
            checkers.voted(member, message)

    def watched_change(change: MembershipChange, data: bytes) -> None:
        # The input of a paused node does not count: the healed quorum was chosen without it.
        if not (world.is_hostile or world.moves_votes):
            raise MembershipChangeRefused("the time for changes is over")
        member.proposed_membership = True
        propose_membership(change, data)

    def watched(name: str) -> None:
        original = getattr(raft, name)

        def take(argument: Any) -> None:
            led = raft.role is RoleName.LEADER
            original(argument)
            if led:
                checkers.led(member)

        setattr(raft, name, take)

    raft.take_ready, raft.step = ready, watched_step  # type: ignore[method-assign]
    raft.propose_membership = watched_change  # type: ignore[method-assign]
    watched("saved")


class StateWatch:
    """Compares the state machines of all nodes at equal indexes."""

    def __init__(self, checkers: Checkers, leases: LeaseWatch) -> None:
        self._checkers = checkers
        self._leases = leases
        self._applied: dict[tuple[int, int], int] = {}
        self._values: dict[tuple[bytes, int], bytes] = {}

    def poll(self, member: Member) -> None:
        """Compare the state after each job."""
        machine = member.machine
        index, life = machine.applied_index, (member.id, member.incarnation)
        before = self._applied.get(life, 0)
        if index < before:
            raise Violation("monotone applied", f"{member} applied {before}, and then {index}")
        if index == before:
            return
        self._applied[life] = index
        if index > self._checkers.last_committed:
            raise Violation(
                "state machine safety", f"{member} applied {index}, committed {self._checkers.last_committed}"
            )
        self._leases.poll(machine)
        if index % HASHED_EVERY == 0 and member.id in machine.membership.members:
            # A node that has not joined yet has the members that it was started with, and no membership.
            self._checkers.state(index, self.digest(machine))

    def told(self, key: bytes, mod_revision: int, value: bytes) -> None:
        """Check a value from any read of any node: a key at a revision has one value."""
        known = self._values.setdefault((key, mod_revision), value)
        if known != value:
            raise Violation("one value a revision", f"{key!r} at {mod_revision} is {known!r} and {value!r}")

    def read_locally(
        self, life: tuple[int, int], seen: dict[tuple[int, int], int], found: rpc_pb2.RangeResponse
    ) -> None:
        """Check a serializable read of one run of a node."""
        revision = found.header.revision
        if revision < seen.get(life, 0):
            raise Violation("local reads go forward", f"n{life[0]} showed revision {seen[life]}, and now {revision}")
        seen[life] = revision
        for kv in found.kvs:
            self.told(kv.key, kv.mod_revision, kv.value)

    @staticmethod
    def digest(machine: StateMachine) -> int:
        """A hash of everything on which nodes must agree at an index: keys, revisions, leases, members and applied
        batches.
        """
        kv = machine.hash_kv()
        membership = machine.membership
        records: Any = machine.records
        leases = machine._store.leases
        text = repr(
            (
                kv,
                sorted(membership.voters),
                sorted(membership.outgoing_voters),
                sorted(membership.learners),
                sorted(membership.learners_next),
                machine.records.table.encode(),
                leases.clock_ms,
                leases.set_hash,
                sorted((origin, record.encode()) for origin, record in records.origins._records.items()),
                sorted((session, record.encode()) for session, record in records.sessions._sessions.items()),
            )
        )
        return zlib.crc32(text.encode())
