"""The invariants of tier three. Every write creates a new key, so the set of a node's keys shows its history."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path

from raftkv.pb import rpc_pb2
from raftkv.raft import RoleName
from raftkv.state.machine import StateMachine
from raftkv.storage import OS_FILES
from raftkv.storage.recovery import replay
from tests.sim.checkers import Violation
from tests.sim.infrastructure.host import Disks, Program

NOTICE_S = 4.0
"""Time in which two running members with different histories must notice each other."""
EVERYTHING = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0", keys_only=True)


def keys_in(machine: StateMachine) -> frozenset[bytes]:
    return frozenset(item.key for item in machine.range(EVERYTHING).kvs)


class Checks:
    """Attributes:
    acknowledged: the keys whose writes were acknowledged.
    may_lose: whether the faults so far might have hidden acknowledged writes from all running members.
    connected_since: time since which no host is cut off.
    """

    def __init__(self, programs: Callable[[], Iterable[Program]], disks: Disks, now: Callable[[], float]) -> None:
        self._programs = programs
        self.staging_programs: Callable[[], list[Program]] = list
        self._disks = disks
        self._now = now
        self._last_acknowledged: dict[Program, tuple[float, bytes]] = {}
        self._refused: set[tuple[Path, int]] = set()
        self.acknowledged: set[bytes] = set()
        self.may_lose = False
        self.connected_since = 0.0
        self.violation: Violation | None = None
        self.rebuilds = 0

    def fail(self, name: str, what: str, cause: BaseException | None = None) -> None:
        if self.violation is None:
            self.violation = Violation(name, what)
            self.violation.__cause__ = cause

    def looked_at(self, program: Program, machine: StateMachine) -> None:
        """Check a node's state after each job of its state machine."""
        if program.is_dead:
            return
        if program.machine is not machine:  # The member was rebuilt.
            program.machine, program.keys, program.states = machine, frozenset(), {}
        if machine.revision not in program.states:
            before, program.keys = program.keys, keys_in(machine)
            program.states[machine.revision] = hash(program.keys)
            if gone := before - program.keys:
                self.fail("no write is deleted", f"{program.host} has lost {sorted(gone)}")
        self._compare_with_leader(program, machine.revision)

    def _compare_with_leader(self, program: Program, revision: int) -> None:
        # A leader follows nobody, although a stale name can connect it to its copy, which leads the same term.
        if program.node is None or program.node.raft.role is RoleName.LEADER:
            return
        raft, own = program.node.raft, program.states[revision]
        leaders = [
            other.states.get(revision, own)
            for other in (*self._programs(), *self.staging_programs())
            if other.node is not None and other.node.raft.role is RoleName.LEADER
            if (other.node.raft.node_id, other.node.raft.term) == (raft.leader, raft.term)
            if any(one.other in other.sockets for one in program.sockets)
        ]
        if leaders and own not in leaders:
            self.fail("members that serve together never differ", f"{program.host} at revision {revision}")

    def wrote(self, program: Program, key: bytes, began: float, earlier: set[bytes], found: frozenset[bytes]) -> None:
        """A node has acknowledged `key`, and then read `found`. `earlier` was acknowledged before the write began."""
        if not self.may_lose and (missing := earlier - found):
            self.fail("acknowledged writes stay", f"{program.host} serves without {sorted(missing)}")
        for other, (at, other_key) in self._last_acknowledged.items():
            quiet_since = max(self.connected_since, program.since, other.since)
            is_other_half = other.node is not None and other_key in earlier - found and key not in other.keys
            if is_other_half and all(len(one.node.raft.membership.voters) > 1 for one in (program, other) if one.node):
                continue  # Two quorums count as two installations.
            if is_other_half and min(at, began) > quiet_since + NOTICE_S and self._know_each_other(program, other):
                self.fail("two halves never both acknowledge", f"{program.host} and {other.host}")
        self._last_acknowledged[program] = (began, key)

    @staticmethod
    def _know_each_other(*programs: Program) -> bool:
        """Whether one of two nodes has the address of the other. Nobody has that of a clone."""
        return any(
            f"//{other.host}:" in url
            for one, other in (programs, programs[::-1])
            if one.node is not None and "clone" not in one.host + other.host
            for member in one.node.members
            for url in member.peerURLs
        )

    def sets_aside(self, data_dir: Path) -> None:
        """Check that a running member has the acknowledged writes which a node is about to set aside."""
        self.rebuilds += 1
        own = self.acknowledged & committed_keys(self._disks.copy(data_dir))
        if own and not any(
            own <= committed_keys(self._disks.copy(one.disk)) | one.keys
            for one in self._programs()
            if one.disk != data_dir
        ):
            self.fail("a member copies only its own history", f"nobody else has all of {sorted(own)}")

    def has_set_aside(self, data_dir: Path, kept: Path | None, had_data: bool) -> None:
        if had_data and (kept is None or not (kept / "state" / "data.mdb").exists()):
            self.fail("no write is deleted", f"the data of {data_dir.name} is gone")

    def was_refused(self, program: Program, member: int) -> None:
        """A node has ended, and the data of this member must not serve again."""
        self._refused.add((program.disk, member))

    def serves(self, program: Program, *, is_forced: bool) -> None:
        if (program.disk, program.server.node.raft.node_id) in self._refused and not is_forced:
            self.fail("a refusal is permanent", f"{program.host} has started with refused data")


def committed_keys(disk: Path) -> frozenset[bytes]:
    """Apply the committed entries on a copy of a data directory, and return its keys."""
    if not (disk / "state" / "data.mdb").exists():
        return frozenset()
    log = replay(OS_FILES, disk / "wal").state
    with closing(StateMachine.open(disk / "state")) as machine:
        if machine.applied_index >= log.base.index:
            first = machine.applied_index + 1
            machine.apply([entry for entry in log.entries if first <= entry.index <= log.hard_state.commit_index])
        return keys_in(machine)
