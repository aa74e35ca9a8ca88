"""Bugs that raftkv once had and that the simulator found. They have number 0. See `known_bugs`."""

from __future__ import annotations

from typing import Any

from raftkv.node.membership import spares, voter_watch
from raftkv.node.recovery import recover_raft
from raftkv.raft import Membership, Raft, Save, SavedMark, SnapshotMeta
from tests.sim.core import member
from tests.sim.planting import Planter, bug
from tests.sim.zones import FIRST_ZONED_SEED


@bug(0, seed=55)
def joining_node_empties_its_log_in_a_restart(plant: Planter) -> None:
    def recover(config: Any, disk: Any, recovered: Any, machine: Any, rng: Any) -> Raft:
        if not recovered.base.membership.voters:
            base = SnapshotMeta(0, 0, machine.membership)
            disk.write(Save(SavedMark(0, 0, 0, None), reset_to=base))
        return recover_raft(config, disk, recovered, machine, rng)

    plant(member, "recover_raft", recover)


@bug(0, seed=11)
def voters_that_answer_are_replaced(plant: Planter) -> None:
    """Voters and spares change places without end."""

    def replaced(leader: int, membership: Membership, member_states: Any, **others: Any) -> spares.Exchange | None:
        ready = spares.ready_spares(membership, member_states)
        oldest = frozenset({min(membership.voters)})
        return spares.Exchange(promoted=frozenset(ready[:1]), demoted=oldest) if ready else None

    plant(voter_watch, "next_exchange", replaced)


@bug(0, seed=FIRST_ZONED_SEED)
def votes_gather_in_one_zone(plant: Planter) -> None:
    """Zones only choose among the spares that are ready when a voter is needed."""
    plant(spares, "survives_any_zone", lambda *_, **__: False)
