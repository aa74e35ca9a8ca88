"""Whatever the order of the writes, a compacted store is about as small as one that got only the current data.

To *pack* is to rewrite the records of sparse LMDB pages onto fewer pages. `upkeep` does the state machine's deferred
work, such as compaction.
"""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.pb.store_pb2 import Command
from raftkv.state.machine import StateMachine
from raftkv.state.mvcc.compaction.packer import PackingLevel
from raftkv.state.mvcc.environment import Use
from raftkv.version import CLUSTER_VERSION
from tests.state.machine.support import apply, compact, open_machine

ROUNDS = 6
ROUND_BYTES = 600_000
GROWTH_MAX = 1.2
INDEX_GROWTH_MAX = 2.8
"""The index is not packed. Random keys fill its pages to 70 %, and LMDB merges them below 25 %."""
SPARE_BYTES = 64 << 10
LASTING_LEASE = 1000


class Pattern:
    """Draws kinds of writes. Each has its sizes, a lifetime, and a way to end."""

    def __init__(self, seed: int) -> None:
        self._rng = rng = random.Random(seed)
        self._kinds = [self._kind(end) for end in ("never", *rng.choices(("overwrite", "delete", "lease"), k=2))]
        self._weights = [1, rng.randint(1, 8), rng.randint(0, 8)]
        self._due: defaultdict[int, list[Command]] = defaultdict(list)

    def _kind(self, end: str) -> tuple[str, int, int, int]:
        rng = self._rng
        key_bytes = rng.choice((12, 40, 40, 200, 700))
        return end, key_bytes, int(2 ** rng.uniform(4, 12.5)), rng.choice((0, 0, 1, 3))

    def round(self, number: int) -> Iterator[Command]:
        rng, size = self._rng, 0
        yield Command(lease_grant={"ID": 1 + number, "TTL": 60})
        self._due[number + rng.randrange(3)].append(Command(lease_revoke={"ID": 1 + number}))
        while size < ROUND_BYTES:
            ((end, key_bytes, value_bytes, rounds),) = rng.choices(self._kinds, self._weights)
            key, value = rng.randbytes(key_bytes), bytes(rng.randint(value_bytes * 3 // 4, value_bytes))
            if end == "overwrite" and not rounds:
                key = bytes([rng.randrange(24)]) * key_bytes
            elif end == "overwrite":
                self._due[number + rounds].append(Command(put={"key": key, "value": value[: rng.choice((0, 10**6))]}))
            elif end == "delete":
                self._due[number + rounds].append(Command(delete_range={"key": key}))
            lease = 1 + number if end == "lease" else LASTING_LEASE * (end == "never" and key_bytes == 12)
            yield Command(put={"key": key, "value": value, "lease": lease})
            size += 200 + 2 * key_bytes + len(value)
        due = self._due.pop(number, [])
        yield from rng.sample(due, len(due))
        yield Command(put={"key": b"last"})


def new_machine(directory: Path, effort: PackingLevel | None) -> StateMachine:
    directory.mkdir()
    machine = open_machine(directory)
    machine.upkeep.space_measured(has_spare=False, effort=effort)
    apply(machine, Command(raise_version=CLUSTER_VERSION))
    apply(machine, Command(lease_grant={"ID": LASTING_LEASE, "TTL": 60}))
    return machine


def settle(machine: StateMachine) -> None:
    for _ in range(2):  # Packing follows the commit of the sweep.
        while machine.upkeep.do_some():
            pass
        machine.commit()


def live_through(machine: StateMachine, seed: int) -> None:
    pattern = Pattern(seed)
    for number in range(ROUNDS):
        apply(machine, *pattern.round(number))
        apply(machine, compact(machine.revision))
        expected = machine.hash_kv()
        settle(machine)
        assert machine.hash_kv() == expected


def sizes(machine: StateMachine) -> Use:
    return machine.inspect(lambda store: store.environment.use(store.txn, store.index_txn))


def sizes_of_current_data(machine: StateMachine, directory: Path) -> Use:
    found = machine.range(Command(range={"key": b"\0", "range_end": b"\0"}).range).kvs
    with closing(new_machine(directory, PackingLevel.LOW)) as fresh:
        apply(fresh, *(Command(lease_grant={"ID": one, "TTL": 60}) for one in range(1, ROUNDS + 1)))
        in_order = sorted(found, key=lambda one: one.mod_revision)
        apply(fresh, *(Command(put={"key": one.key, "value": one.value, "lease": one.lease}) for one in in_order))
        fresh.commit()
        return sizes(fresh)


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 16))])
def test_the_space_in_use_follows_the_current_data(tmp_path: Path, seed: int) -> None:
    with closing(new_machine(tmp_path / "used", PackingLevel.HIGH)) as machine:
        live_through(machine, seed)
        used, needed = sizes(machine), sizes_of_current_data(machine, tmp_path / "fresh")

    assert used.stored_bytes < GROWTH_MAX * needed.stored_bytes + SPARE_BYTES
    assert used.memory_bytes < INDEX_GROWTH_MAX * needed.memory_bytes + SPARE_BYTES
    open_machine(tmp_path / "used").close()  # This checks every page and record.


def test_a_defragmentation_packs_a_store_that_is_sparse_already(tmp_path: Path) -> None:
    with closing(new_machine(tmp_path / "used", None)) as machine:
        keys = (b"beat" if number % 4 else b"%d" % number for number in range(2000))
        apply(machine, *(Command(put={"key": key, "value": bytes(1000)}) for key in keys))
        apply(machine, compact(machine.revision))
        settle(machine)
        expected, dense_bytes = machine.hash_kv(), sizes_of_current_data(machine, tmp_path / "fresh").stored_bytes
        assert sizes(machine).stored_bytes > 2 * dense_bytes

        machine.defragment()

        assert (machine.hash_kv(), sizes(machine).stored_bytes < 1.15 * dense_bytes) == (expected, True)


@pytest.mark.parametrize(("compacted", "named", "added"), [(0, 0, 1), (1, 0, 0), (0, 1, 0)])
def test_an_empty_revision_only_follows_the_named_compact_revision(
    tmp_path: Path, compacted: int, named: int, added: int
) -> None:
    with closing(new_machine(tmp_path / "used", PackingLevel.LOW)) as machine:
        apply(machine, Command(put={"key": b"a"}), Command(delete_range={"key": b"a"}))
        revision = machine.revision
        apply(machine, compact(revision - compacted))

        apply(machine, Command(compact_past=revision - named))

        assert (machine.revision, machine.compact_revision) == (revision + added, revision - compacted + added)


def test_ended_leases_and_deleted_keys_with_many_versions_leave_no_lasting_size(tmp_path: Path) -> None:
    """LMDB's statistics go on counting some of their pages."""
    found = []
    with closing(new_machine(tmp_path / "used", PackingLevel.LOW)) as machine:
        for lease in range(1, 41):
            puts = [Command(put={"key": b"%d/%0400d" % (lease, key), "lease": lease}) for key in range(8)]
            apply(machine, Command(lease_grant={"ID": lease, "TTL": 60}), *puts * 45)
            apply(machine, Command(lease_revoke={"ID": lease}), Command(put={"key": b"last"}))
            apply(machine, compact(machine.revision))
            settle(machine)
            found.append(machine.bytes_in_use)

    assert found[-1] <= found[19] + 8192
