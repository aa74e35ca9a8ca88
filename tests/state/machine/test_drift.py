"""Members that differ in everything local have the same data, sessions and stored responses after each log entry.

`upkeep` does the state machine's deferred work, such as compaction. `wanted` names the proposer whose batches get
responses. docs/glossary.md explains *session*.
"""

import random
from contextlib import ExitStack, closing, contextmanager
from importlib import import_module

import pytest

from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb.store_pb2 import Command
from raftkv.state.auth import Caller
from raftkv.state.mvcc import meta
from raftkv.state.mvcc.selection import select_slices
from raftkv.version import CLUSTER_VERSION, EXISTING_KEYS
from tests.state.machine.support import crash_and_reopen, open_machine, replay
from tests.versions.programs import random_log

LOCAL_CHOICES = {
    "machine.application": {"OPERATIONS_PER_STEP": [1, 500]},
    "machine.compound": {"CANDIDATES_MAX": [2, 256]},
    "mvcc.creation_order": {"RANGE_KEYS_MIN": [1, 64], "DELETIONS_MAX": [2, 100]},
    "mvcc.leases": {"CHECKS_MAX": [1, 1000], "CHECKED_KEYS_MIN": [1, 8], "OUTSIDERS_MAX": [0, 64]},
    "mvcc.reading": {"SHORT_KEYS": [2, 6, 128], "COUNTED_KEYS": [2, 500], "SLICE_BYTES": [100, 1 << 20]},
    "mvcc.selection": {"FEW_KEYS": [1, 3, 32], "LONG_KEY_COST": [1, 8]},
    "mvcc.sparse_ranges": {
        "MEMORY_BYTES_MAX": [4000, 1 << 20],
        "LIST_BYTES_MAX": [300, 1 << 17],
        "RETIRED_KEYS": [1, 1000],
        "RECENT_REVISIONS": [2, 10_000],
    },
    "mvcc.store": {
        "DEFERRED_KEYS_MIN": [1, 2000],
        "DELETIONS_AT_A_TIME": [1, 1000],
        "DELETIONS_TOGETHER_MIN": [1, 5, 100],
    },
    "mvcc.work_limit": {"WORK_SLICE_KEYS": [1, 3, 7, 1000], "STEP_KEYS": [1, 1000], "FIRST_KEYS": [1, 8]},
}
WEIGHTS = random_log.OTHER_WEIGHTS | random_log.KEY_WEIGHTS | {"delete_range": 30, "compaction": 4}
MORE_SEEDS = [pytest.param(seed, marks=[pytest.mark.long, pytest.mark.before_release]) for seed in range(2, 30)]


@contextmanager
def constants(table):
    with pytest.MonkeyPatch.context() as patch:
        for module, values in table.items():
            for name, value in values.items():
                patch.setattr(import_module(f"raftkv.state.{module}"), name, value)
        yield


class DriftError(AssertionError):
    pass


class Member:
    """A state machine with its own thresholds, reads, restarts and maintenance."""

    def __init__(self, path, rng):
        self.path, self.rng = path, rng
        self.machine = open_machine(path, compact_records=3)
        self.thresholds = {
            module: {name: rng.choice(values) for name, values in row.items()} for module, row in LOCAL_CHOICES.items()
        }

    def follow(self, entries, leader, wanted):
        with constants(self.thresholds):
            self.machine.apply(entries[-1:], wanted=self.rng.choice([None, wanted]))
            self.live(entries, leader)

    def live(self, entries, leader):
        machine, luck = self.machine, self.rng.randrange(200)
        if luck == 0:
            self.machine = crash_and_reopen(machine, self.path, compact_records=3)
            replay(self.machine, entries)
        elif luck == 1:
            file = self.path.with_suffix(".snapshot")
            machine.install(file, leader.prepare_snapshot()(file))
        elif luck == 2:
            machine.defragment()
        elif luck < 8:
            machine.commit()
        elif luck < 80:
            for _ in range(self.rng.choice([1, 2, 30])):
                machine.upkeep.do_some()
        elif luck < 120:
            order = self.rng.choice([{}, {"sort_target": "CREATE", "sort_order": "ASCEND", "limit": 1}])
            start, end = self.rng.choice([b"k", b"k1"]), self.rng.choice([b"k2", b"l"])
            request = rpc.RangeRequest(key=start, range_end=end, keys_only=luck % 2, **order)
            for _ in range(self.rng.choice([1, 3])):  # Blocks keep the keys and values of a repeated read.
                list(machine.range_slices(request, Caller("root", machine.records.users.revision), slice_keys=3))

    def close(self):
        self.machine.close()


class SharedLog(random_log.Log):
    """Gives each entry to further members, and compares them with the first."""

    def __init__(self, machine, seed, members):
        super().__init__(machine, seed)
        self.members, self.entries = members, []

    def apply_entry(self, entry, wanted):
        answers = super().apply_entry(entry, wanted)
        self.entries.append(entry)
        for member in self.members:
            member.follow(self.entries, self.machine, wanted)
        self.compare(self.state_of)
        return answers

    def state_of(self, machine):
        """A hash would write the deferred deletions, and a range would fill the caches."""

        def data(store):
            slices = select_slices(store, b"\0", b"\0", store.revision, 1000, with_deleted=True)
            return [one for piece in slices for one in piece.found]

        sessions = [one and one.encode() for one in map(machine.records.sessions.find, self.sessions.values())]
        return machine.revision, machine.compact_revision, machine.inspect(data), sessions

    def compare(self, read):
        expected = read(self.machine)
        for member in self.members:
            if read(member.machine) != expected:
                raise DriftError(f"after entry {len(self.entries)}, with {member.thresholds}")

    def list_together(self):
        """Apply writes of one session whose ranges share the limits of an entry."""
        commands = []
        for _ in range(6):
            wide = {"key": self.requests.key() or b"k", "range_end": self.rng.choice([b"k1", b"k2", b"l"])}
            cached = {"sort_target": "CREATE", "sort_order": "ASCEND", "limit": 1, "key": b"k", "range_end": b"l"}
            read = self.rng.choice([self.requests.range() | wide] * 3 + [cached, wide, wide | {"limit": 2}])
            steps = [{"request_put": self.requests.put()}, {"request_range": read}]
            compares = [self.requests.compare() | wide] * self.rng.choice([0, 0, 1, 3])
            command = Command(txn={"compare": compares, "success": steps, "failure": steps})
            self.sent.append(command)
            command.session, command.sequence = self.sessions["root"], len(self.sent)
            command.settled_below = max(0, len(self.sent) - 6)
            commands.append(command)
        self.apply(commands)


def stored_by(machine):
    """Return all that is stored, except for the progress of compaction."""
    machine.commit()
    records = [one for one in machine.inspect(lambda store: list(meta.committed(store, b""))) if b"mvcc" not in one[0]]
    return machine.hash_kv(), machine.inspect(lambda store: (store.leases.clock_ms, store.leases.set_hash)), records


def run(path, seed, cluster_version):
    rng = random.Random(seed)
    with constants(random_log.LIMITS), ExitStack() as stack:
        members = [stack.enter_context(closing(Member(path / name, rng))) for name in "abc"]
        log = SharedLog(stack.enter_context(closing(open_machine(path / "first"))), seed, members)
        log.begin(cluster_version)
        for number in range(1, 151):
            log.step(WEIGHTS)
            log.list_together()
            if number % 50 == 0:
                log.compare(stored_by)
            if number == 100:
                log.enable_users()


@pytest.mark.parametrize("seed", [0, 1, *MORE_SEEDS])
def test_members_that_differ_in_all_that_is_local_do_not_drift(tmp_path, seed):
    run(tmp_path, seed, CLUSTER_VERSION)


def test_the_same_log_makes_members_drift_under_the_rules_of_release_0_10(tmp_path):
    with pytest.raises(DriftError):
        run(tmp_path, 0, EXISTING_KEYS - 1)
