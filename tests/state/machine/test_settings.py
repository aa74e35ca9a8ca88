"""Cluster settings: single fields change, and all of them survive a restart.

docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.pb import store_pb2
from raftkv.pb.settings_pb2 import ClusterSettings, SettingsChange
from raftkv.raft.types import Entry, EntryKind, Membership
from raftkv.state.machine import StateMachine
from raftkv.version import SELF_REPAIR
from tests.state.machine.support import apply, open_machine


def change(machine: StateMachine, *, only_missing: bool = False, **fields: int) -> ClusterSettings:
    """The settings in the response to a change."""
    wanted = SettingsChange(fields=ClusterSettings(**fields), only_missing=only_missing)
    (answer,) = apply(machine, store_pb2.Command(settings=wanted))
    return answer.settings


def test_a_change_keeps_the_other_settings(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    change(machine, voters=3)

    assert change(machine, replace_after_ms=0) == ClusterSettings(voters=3, replace_after_ms=0)
    assert machine.records.settings.HasField("replace_after_ms")
    machine.close()


def test_first_values_do_not_replace_those_that_were_set(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    change(machine, voters=0)

    assert change(machine, only_missing=True, voters=5, replace_after_ms=10_000) == ClusterSettings(
        voters=0, replace_after_ms=10_000
    )
    machine.close()


def test_cluster_settings_survive_a_restart(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    changed = change(machine, voters=3, replace_after_ms=300_000)
    machine.close()

    machine = open_machine(tmp_path)
    assert machine.records.settings == changed
    machine.close()


def test_an_entry_that_only_exchanges_votes_updates_the_member_table(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    apply(machine, store_pb2.Command(raise_version=SELF_REPAIR))
    exchanged = Membership(voters=frozenset({1, 2}), learners=frozenset({3}))

    machine.apply([Entry(machine.applied_index + 1, 1, EntryKind.MEMBERSHIP, b"", exchanged)])

    assert [member.isLearner for member in machine.members] == [False, False, True]
    machine.close()


@pytest.mark.parametrize(("voters", "kept"), [({1, 2}, 2), ({1}, 2), ({1, 2, 3}, 3)])
def test_a_cluster_with_a_tie_breaker_keeps_its_number_of_voters(tmp_path: Path, voters: set[int], kept: int) -> None:
    """So the voters that were lost in a tie-break vote again after their return. A first member waits for the second one."""
    machine = open_machine(tmp_path)
    apply(machine, store_pb2.Command(raise_version=SELF_REPAIR))
    record = store_pb2.MemberChange(tie_breaker=store_pb2.TieBreaker(address="file:///tie", id=7)).SerializeToString()
    membership = Membership(voters=frozenset(voters))

    machine.apply([Entry(machine.applied_index + 1, 1, EntryKind.MEMBERSHIP, record, membership)])

    assert machine.records.settings == ClusterSettings(voters=kept)
    machine.close()
