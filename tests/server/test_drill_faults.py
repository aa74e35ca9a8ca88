"""Injected faults end by themselves, and affect only what they should."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2
from raftkv.pb.drill_pb2 import Fault
from raftkv.raft.messages import InstallSnapshot, Message
from raftkv.server.drill_faults import DrillFaults, DrillFiles, free_space, from_peers, links, log_files, to_peers
from raftkv.storage.files import OS_FILES
from raftkv.transport.events import Received, TransportEvent

WAIT_S = 10.0


class Peers:
    """A transport that records the messages it gets."""

    def __init__(self) -> None:
        self.sent: list[Sequence[Message]] = []

    def send(self, messages: Sequence[Message]) -> None:
        self.sent.append(messages)

    async def send_snapshot(self, message: InstallSnapshot, path: Path) -> int:
        return message.snapshot.index

    def set_peers(self, members: Sequence[rpc_pb2.Member]) -> None:
        pass

    def links(self) -> dict[int, str | None]:
        return {2: None}


def test_without_drills_disk_and_transport_are_not_wrapped() -> None:
    transport = Peers()
    heard: list[TransportEvent] = []

    assert log_files(None, OS_FILES) is OS_FILES
    assert to_peers(None, transport) is transport
    assert from_peers(None, heard.append) == heard.append  # The function itself, without a wrapper.


def test_an_injected_fault_ends_by_itself() -> None:
    now = 100.0
    faults = DrillFaults(clock=lambda: now)
    faults.begin(Fault.CUT, duration_s=5.0)
    assert (faults.fault, faults.remaining_s) == (Fault.CUT, 5.0)

    now = 105.0

    assert (faults.fault, faults.remaining_s) == (Fault.NONE, 0.0)


def test_an_injected_disk_stall_holds_a_sync_until_healed(tmp_path: Path) -> None:
    faults = DrillFaults()
    files = DrillFiles(OS_FILES, faults)
    handle = files.open(tmp_path / "log", create=True)
    faults.begin(Fault.DISK_STALL, duration_s=60.0)
    synced = threading.Event()

    def sync() -> None:
        files.sync(handle)
        synced.set()

    thread = threading.Thread(target=sync)
    thread.start()
    assert not synced.wait(0.05)

    assert faults.heal() == Fault.DISK_STALL

    assert synced.wait(WAIT_S)
    thread.join()
    files.close(handle)


def test_an_injected_disk_stall_ends_by_itself(tmp_path: Path) -> None:
    faults = DrillFaults()
    files = DrillFiles(OS_FILES, faults)
    handle = files.open(tmp_path / "log", create=True)
    faults.begin(Fault.DISK_STALL, duration_s=0.05)

    files.sync(handle)

    assert faults.fault == Fault.NONE
    files.close(handle)


def test_an_injected_full_disk_accepts_writes_to_allocated_space(tmp_path: Path) -> None:
    faults = DrillFaults()
    files = DrillFiles(OS_FILES, faults)
    handle = files.open(tmp_path / "log", create=True)
    files.allocate(handle, 4096)
    faults.begin(Fault.DISK_FULL, duration_s=60.0)

    files.write(handle, b"x" * 100, 0)
    files.sync(handle)
    with pytest.raises(OSError, match="No space left"):
        files.write(handle, b"x" * 100, 4090)
    with pytest.raises(OSError, match="No space left"):
        files.allocate(handle, 8192)

    assert free_space(faults)(tmp_path) == 0
    faults.heal()
    assert free_space(faults)(tmp_path) > 0
    files.close(handle)


@pytest.mark.parametrize(
    ("fault", "hears", "is_heard"),
    [(Fault.NONE, True, True), (Fault.DEAF, False, True), (Fault.MUTE, True, False), (Fault.CUT, False, False)],
    ids=["well", "deaf", "mute", "cut"],
)
def test_an_injected_partition_blocks_the_requested_directions(fault: Fault, hears: bool, is_heard: bool) -> None:
    faults, transport = DrillFaults(), Peers()
    heard: list[TransportEvent] = []
    if fault != Fault.NONE:
        faults.begin(fault, duration_s=60.0)

    from_peers(faults, heard.append)(Received([]))
    to_peers(faults, transport).send([])

    assert bool(heard) is hears
    assert bool(transport.sent) is is_heard
    assert (links(faults, transport) == {2: None}) is (hears and is_heard)
