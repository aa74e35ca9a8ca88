"""The cluster version in the log and in the state never decreases."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.errors import DataDirError
from raftkv.pb import store_pb2
from raftkv.state.machine import StateMachine
from raftkv.version import CLUSTER_VERSION
from tests.state.machine.support import apply, open_machine


def raised(machine: StateMachine, version: int) -> int:
    """The cluster version after the leader has proposed this one."""
    apply(machine, store_pb2.Command(raise_version=version))
    return machine.records.cluster_version


def test_the_cluster_version_never_decreases(tmp_path: Path) -> None:
    machine = open_machine(tmp_path)
    assert machine.records.cluster_version == 1
    assert raised(machine, CLUSTER_VERSION) == CLUSTER_VERSION
    assert raised(machine, 1) == CLUSTER_VERSION
    machine.close()

    machine = open_machine(tmp_path)
    assert machine.records.cluster_version == CLUSTER_VERSION
    machine.close()


def test_a_cluster_version_newer_than_the_program_stops_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = open_machine(tmp_path)
    with pytest.raises(DataDirError, match=f"at version {CLUSTER_VERSION + 1}, but this"):
        raised(machine, CLUSTER_VERSION + 1)
    machine.close(commit=False)

    machine = open_machine(tmp_path)
    raised(machine, CLUSTER_VERSION)
    machine.close()
    monkeypatch.setattr("raftkv.state.machine.records.CLUSTER_VERSION", CLUSTER_VERSION - 1)
    with pytest.raises(DataDirError, match="install a newer one"):
        open_machine(tmp_path)
