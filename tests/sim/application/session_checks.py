"""Compares the sessions of the members. A client would notice a difference only if it repeated the very write."""

from __future__ import annotations

from collections.abc import Callable

from raftkv.state.machine import StateMachine, records
from tests.sim.infrastructure.host import Program

COMPARED_EVERY = 16
"""Members are compared at one of so many entries."""


class SessionChecks:
    def __init__(self, fail: Callable[[str, str], None]) -> None:
        self._fail = fail
        self._by_index: dict[int, dict[int, bytes]] = {}
        self._loaded_index: dict[Program, int] = {}

    def begin_anew(self) -> None:
        """After a restore, an index names another entry."""
        self._by_index.clear()

    def looked_at(self, program: Program, machine: StateMachine) -> None:
        """Check a member after a job of its state machine."""
        program.machine, index = machine, machine.applied_index
        if program.is_dead:
            return
        if index % COMPARED_EVERY == 0:
            own = _sessions_in(machine.records)
            if own != self._by_index.setdefault(index, own):
                self._fail("members have equal sessions", f"{program.host} differs at entry {index}")
        if index == machine.durable_index and index > self._loaded_index.get(program, 0):
            self._loaded_index[program] = index
            if _sessions_in(records.load(machine._store)) != _sessions_in(machine.records):
                self._fail("a restart keeps the sessions", f"{program.host} has stored others at entry {index}")


def _sessions_in(found: records.Records) -> dict[int, bytes]:
    return {session_id: session.encode() for session_id, session in found.sessions._sessions.items()}
