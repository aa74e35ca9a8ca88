"""Small work gives the same responses, events and data as `apply`, also inside commits that succeed or fail.

*Small work* is a log entry so cheap that the event loop may apply it itself, instead of the *owner*, the apply thread.
A *commit* is that of LMDB. `upkeep` does the state machine's deferred work, such as compaction. `wanted` names the
proposer whose batches get responses. An *advance* is a log entry that moves the replicated clock of leases forward.
docs/glossary.md explains *session*. `batch` builds a log entry from commands, and `apply` applies commands as the next
one.
"""

from __future__ import annotations

import random
from contextlib import closing, contextmanager

import lmdb
import pytest

from raftkv.errors import DiskFullError
from raftkv.pb import store_pb2
from raftkv.pb.job_keys import JOBS
from raftkv.pb.rpc_pb2 import RangeRequest
from raftkv.pb.txns import Txn
from raftkv.state.auth import THE_NODE
from raftkv.state.machine.plain_puts import MANY_COMMANDS
from raftkv.state.machine.short_reads import LONG
from raftkv.state.machine.small_work import LEASE_KEYS_MAX, RANGE_KEYS_MAX, WORK_MAX
from raftkv.state.machine.state_machine import SMALL_BYTES_MAX
from raftkv.state.mvcc import lease_changes, store, work_limit
from raftkv.state.mvcc.environment import Environment
from raftkv.state.mvcc.history import ChangeReader
from raftkv.state.mvcc.large_values import LARGE_BYTES
from raftkv.state.mvcc.schema import KEY_BYTES_MAX
from raftkv.version import CLUSTER_VERSION
from tests.state.machine.support import (
    OWN_PROPOSER,
    all_key_values,
    apply,
    batch,
    compact,
    crash_and_reopen,
    delete,
    get,
    open_machine,
    put,
    replay,
)
from tests.state.machine.test_plain_puts import with_session_number
from tests.state.machine.test_short_ways import comparable, other_commands, random_key

pytestmark = [pytest.mark.long, pytest.mark.each_python]

Command = store_pb2.Command
LONG_KEY = b"x" * (KEY_BYTES_MAX + 1)


def grant(lease, **options):
    return Command(lease_grant={"ID": lease, "TTL": 60, **options})


def renew(lease):
    return Command(lease_renew={"ID": lease})


def increment(key, **options):
    return Command(increment={"key": key, "by": 1, "creates": True, **options})


def lock(lease, **options):
    return Command(lock={"prefix": b"lock/", "lease": lease, "grant_ttl": 10, **options})


def claim(lease):
    return Command(claim={"prefix": b"q/", "lease": lease, "count": 1, "token": b"me"})


def advance(now_ms, **options):
    return Command(clock_advance={"term": 1, "now_ms": now_ms, **options})


def raise_version(machine):
    """Bring a new store into the form that it has in a running cluster."""
    apply(machine, Command(raise_version=CLUSTER_VERSION), caller=THE_NODE)


@pytest.fixture
def machine(tmp_path):
    made = open_machine(tmp_path)
    raise_version(made)
    apply(made, grant(1), put(b"old", b"1"))
    yield made
    made.close(commit=False)


@contextmanager
def committing(machine):
    machine.begin_commit()
    assert machine.committing_index is not None
    machine.lend()
    yield
    machine.write_commit()
    machine.take_back()
    machine.end_commit()


def is_small(machine, *commands):
    """Ask the member that answers. An advance of the clock has no answer."""
    wanted = None if any(command.HasField("clock_advance") for command in commands) else OWN_PROPOSER
    machine.lend()
    return machine.apply_small([batch(machine.applied_index + 1, *commands)], wanted)[0] == 1


def fail_next_commit(patch, error):
    original = Environment.commit

    def commit(*_):
        patch.setattr(Environment, "commit", original)
        raise error

    patch.setattr(Environment, "commit", commit)


SINGLE_KEYS = {
    "put": put(b"a"),
    "put with a lease": put(b"a", lease=1),
    "put with its previous value": put(b"old", prev_kv=True),
    "deletion": delete(b"old"),
    "txn": other_commands(random.Random(0))[0],
    "increment": increment(b"old"),
    "renewal": renew(1),
}
WITH_LEASE_DATA = {
    "grant": grant(2),
    "revocation": Command(lease_revoke={"ID": 1}),
    "lock": lock(2),
    "unlock": lock(1, leaves=True),
    "claim": claim(1),
    "put with an unknown lease": put(b"a", lease=9),
    "renewal of an unknown lease": renew(9),
}
UNBOUNDED = {
    "range deletion with previous values": [delete(b"a", b"b", prev_kv=True)],
    "range in a txn": [Command(txn={"failure": [{"request_range": {"key": b"a", "range_end": b"b"}}]})],
    "range comparison": [Command(txn={"compare": [{"key": b"a", "range_end": b"b"}]})],
    "many old values": [Command(txn={"success": [{"request_range": {"key": b"a", "revision": 1}}] * 4})],
    "nested txn": [Command(txn={"success": [{"request_txn": {}}]})],
    "compaction": [compact(2)],
    "clock": [Command(clock_advance={"term": 1, "now_ms": 10**9})],
    "long key": [put(LONG_KEY)],
    "large value": [put(b"a", bytes(SMALL_BYTES_MAX))],
    "many puts": [put(b"a")] * (WORK_MAX + 1),
    "many other commands": [delete(b"a")] * (WORK_MAX + 1),
}


@pytest.mark.parametrize("kind", SINGLE_KEYS)
def test_commands_on_single_keys_are_small_work_during_a_commit(machine, kind):
    with committing(machine):
        assert is_small(machine, SINGLE_KEYS[kind])


@pytest.mark.parametrize("kind", WITH_LEASE_DATA)
def test_commands_that_read_leases_are_small_work_during_a_commit(machine, kind):
    with committing(machine):
        assert is_small(machine, WITH_LEASE_DATA[kind])


@pytest.mark.parametrize("kind", WITH_LEASE_DATA)
@pytest.mark.parametrize("keys", [[LONG_KEY], [b"a", b"b", b"c"]], ids=["long key", "many changes"])
def test_commands_that_read_leases_wait_for_a_commit_whose_changes_are_unknown(machine, monkeypatch, kind, keys):
    monkeypatch.setattr(lease_changes, "CHANGES_MAX", 2)
    machine.commit()
    apply(machine, *(put(key, lease=1) for key in keys))

    with committing(machine):
        assert not is_small(machine, WITH_LEASE_DATA[kind])

    assert is_small(machine, WITH_LEASE_DATA[kind])


def test_a_claim_or_lock_that_creates_a_long_key_waits_for_the_commit(machine):
    apply(machine, put((b"q/" + JOBS).ljust(KEY_BYTES_MAX, b"x")))

    with committing(machine):
        assert not is_small(machine, claim(1))
        assert not is_small(machine, lock(2, prefix=LONG_KEY))


def test_the_clock_advances_during_a_commit_until_a_lease_is_due(machine):
    with committing(machine):
        assert is_small(machine, lock(2))
        assert is_small(machine, advance(5000))
        assert not is_small(machine, advance(20_000))

    assert machine.clock.clock_ms == 5000


@pytest.mark.parametrize("kind", UNBOUNDED)
def test_commands_without_a_limit_are_no_small_work(machine, kind):
    assert not is_small(machine, *UNBOUNDED[kind])


READS = {
    "put": put(b"k", prev_kv=True),
    "deletion": delete(b"k", prev_kv=True),
    "comparison": Command(txn={"compare": [{"key": b"k", "target": "VALUE"}]}),
    "get in a txn": Command(txn={"failure": [{"request_range": {"key": b"k"}}]}),
    "put in a txn": Command(txn={"failure": [{"request_put": {"key": b"k", "ignore_value": True}}]}),
    "deletion in a txn": Command(txn={"failure": [{"request_delete_range": {"key": b"k", "prev_kv": True}}]}),
}


@pytest.mark.parametrize("kind", READS)
@pytest.mark.parametrize(("value_bytes", "expected"), [(1000, True), (LARGE_BYTES, False)])
def test_many_reads_are_small_work_only_if_their_values_are_small(machine, kind, value_bytes, expected):
    apply(machine, put(b"k", bytes(value_bytes)))

    with committing(machine):
        assert is_small(machine, *[READS[kind]] * 20) == expected


@pytest.mark.parametrize("in_txn", [False, True])
@pytest.mark.parametrize(
    ("keys", "expected"),
    [(range(RANGE_KEYS_MAX), True), (range(RANGE_KEYS_MAX + 1), False), ([10**KEY_BYTES_MAX], False)],
    ids=["short", "long", "long key"],
)
def test_the_deletion_of_a_range_is_small_work_only_if_the_range_is_short(machine, in_txn, keys, expected):
    apply(machine, *(put(b"k/%d" % number) for number in keys))
    command = delete(b"k/", b"k0")
    if in_txn:
        command = Command(txn={"success": [{"request_delete_range": command.delete_range}]})

    with committing(machine):
        assert is_small(machine, command) == expected


@pytest.mark.parametrize(("lease", "expected"), [(0, True), (1, False)])
def test_the_deletion_of_a_short_range_is_small_work_only_without_leases(machine, lease, expected):
    apply(machine, put(b"k/1"), put(b"k/2", lease=lease))

    assert is_small(machine, delete(b"k/", b"k0")) == expected


def small_answers(machine, *commands):
    machine.lend()
    _, (applied,), _ = machine.apply_small([batch(machine.applied_index + 1, *commands)], OWN_PROPOSER)
    machine.take_back()
    return applied.answers


@pytest.mark.parametrize(
    ("before", "range_end", "deleted", "is_read_again"),
    [
        ([], b"k0", 2, False),
        ([put(b"k"), put(b"k0")], b"k0", 2, False),
        ([put(b"k/")], b"k0", 3, True),
        ([put(b"k/1", lease=1)], b"k0", 2, True),
        ([put(b"z")], b"\0", 4, True),
        ([delete(b"k/2")], b"k0", 1, True),
        ([delete(b"k/", b"k0")], b"k0", 0, True),
    ],
    ids=["alone", "neighbours", "new key", "new lease", "open end", "deleted key", "twice"],
)
def test_a_short_deletion_reads_its_range_again_only_after_a_change_in_it(
    machine, monkeypatch, before, range_end, deleted, is_read_again
):
    apply(machine, put(b"k/1"), put(b"k/2"))
    reads, select = [], work_limit.select_slices
    monkeypatch.setattr(work_limit, "select_slices", lambda *some, **named: reads.append(1) or select(*some, **named))

    *_, answer = small_answers(machine, *before, delete(b"k/", range_end))

    assert (answer.deleted, bool(reads)) == (deleted, is_read_again)
    assert machine.inspect(lambda one: one.leases.key_count(1)) == 0


def test_each_of_many_small_reads_sees_the_write_before_it(machine):
    answers = small_answers(machine, *(put(b"old", b"%d" % number, prev_kv=True) for number in range(2, 10)))

    assert [answer.prev_kv.value for answer in answers] == [b"%d" % number for number in range(1, 9)]


def test_a_short_deletion_among_many_deleted_keys_is_small_work(machine):
    apply(machine, *(put(b"k/%d" % number) for number in range(100)), *[delete(b"k/", b"k0")] * 2, put(b"k/5/a"))

    assert machine.inspect(lambda store: store.derived.sparse_ranges.at(b"k/5/", b"k/50")[0])
    assert is_small(machine, delete(b"k/5/", b"k/50"))


def test_the_deletion_of_an_empty_range_is_no_small_work_while_its_compacted_keys_are_listed(machine):
    apply(machine, *(put(b"k/%d" % number) for number in range(100)), *[delete(b"k/", b"k0")] * 2)
    apply(machine, *(put(b"k/%d" % number, lease=1) for number in range(100)))
    apply(machine, Command(lease_revoke={"ID": 1}), put(b"a"))
    apply(machine, compact(machine.revision, physical=True))
    for _ in range(100):
        machine.upkeep.when_idle()

    assert is_small(machine, delete(b"l/", b"l0"))
    machine.take_back()
    assert not is_small(machine, delete(b"k/", b"k0"))


def test_the_revocation_of_a_lease_with_many_keys_is_no_small_work(machine):
    apply(machine, *(put(b"%d" % number, lease=1) for number in range(LEASE_KEYS_MAX + 1)))

    assert not is_small(machine, Command(lease_revoke={"ID": 1}))


def test_small_work_ends_when_a_commit_is_overdue(tmp_path):
    with closing(open_machine(tmp_path, commit_bytes=10_000)) as machine:
        assert [is_small(machine, put(b"a", bytes(6000))) for _ in range(3)] == [True, True, False]
        assert machine.commit_due()


def test_a_commit_of_more_values_than_fit_into_memory_is_written_at_once(machine, monkeypatch):
    monkeypatch.setattr(store, "RECENT_BYTES_MAX", 1000)
    machine.commit()
    apply(machine, put(b"a", bytes(2000)))

    machine.begin_commit()

    assert (machine.committing_index, machine.durable_index) == (None, machine.applied_index)


def test_an_entry_inside_a_commit_is_durable_only_after_the_next(machine, tmp_path):
    before = machine.applied_index
    with committing(machine):
        assert is_small(machine, put(b"new"))

    assert (machine.durable_index, machine.applied_index) == (before, before + 1)
    machine.commit()
    assert machine.durable_index == before + 1


def test_a_snapshot_contains_a_repeated_batch_that_was_small_work(machine, tmp_path):
    repeated = batch(machine.applied_index + 1, put(b"old", b"2"), sequence=machine.applied_index)
    machine.commit()
    machine.lend()
    assert machine.apply_small([repeated], OWN_PROPOSER)[0] == 1
    machine.take_back()

    meta = machine.prepare_snapshot()(tmp_path / "snapshot")

    assert (meta.index, machine.durable_index, get(machine, b"old")) == (repeated.index, repeated.index, b"1")


def test_a_full_disk_loses_no_entry_that_was_applied_inside_the_commit(machine, monkeypatch):
    for _ in range(2):  # As with a disk quota, the second attempt fails although there is space.
        fail_next_commit(monkeypatch, DiskFullError("the disk is full"))

    with pytest.raises(DiskFullError), committing(machine):
        assert is_small(machine, put(b"new", lease=1))

    machine.commit()
    assert all_key_values(machine) == {b"old": b"1", b"new": b"v"}
    assert machine.durable_index == machine.applied_index


def test_a_commit_is_repeated_each_time_that_the_disk_was_briefly_full(machine, monkeypatch):
    for key in (b"a", b"b"):
        apply(machine, put(b"old", key))
        fail_next_commit(monkeypatch, DiskFullError("the disk is full"))

        with committing(machine):
            assert is_small(machine, put(key))

        assert machine.durable_index == machine.applied_index
    assert all_key_values(machine) == {b"old": b"b", b"a": b"v", b"b": b"v"}


def test_small_work_that_fills_the_map_is_left_to_the_owner(tmp_path):
    with closing(open_machine(tmp_path, map_bytes=1 << 20)) as machine:
        count = 0
        while is_small(machine, put(b"%03d" % count, bytes(50_000))):
            count += 1
        assert not machine.is_lent

        machine.take_back()

        apply(machine, put(b"last"))
        assert len(all_key_values(machine)) == count + 1 > 10


def random_command(rng, sessions, sequence, *, is_calm, long_key):
    key, lease = random_key(rng), rng.choice([0, 1, 1, 2] if is_calm else [0, 1, 2, 3, 4])
    calm = [
        put(key, b"%d" % rng.randrange(100), lease=lease),
        put(key, b"", ignore_value=True, lease=lease),
        put(key, ignore_lease=True, prev_kv=True),
        put(b"q/" + JOBS + key),
        increment(key, lease_if_new=lease),
        renew(lease),
        *other_commands(rng),
    ]
    others = [
        grant(lease or 1, countsStops=rng.random() < 0.5),
        Command(lease_revoke={"ID": rng.choice([3, 4, lease])}),
        lock(lease or 3, leaves=rng.random() < 0.3),
        claim(lease),
        advance(400 * sequence, wall_ms=rng.choice([0, 700 * sequence]), coarse=rng.random() < 0.1),
        put(long_key, lease=lease),
        delete(key, key + b"5"),
    ]
    command = rng.choice(calm if is_calm else others)
    if rng.random() < 0.3:
        with_session_number(command, rng.choice(sessions), max(0, sequence - rng.choice([0, 0, 0, 3])), 0)
    return command


def leases_of(machine, start):
    leases = machine.inspect(lambda one: one.leases)
    return [(leases.get(n), leases.keys(n), leases.next_short_key(n, start)) for n in range(1, 5)]


def changes_of(machine, reader):
    return machine.changes(reader, records=1000, size=1 << 20, previous=True).changes


@pytest.mark.parametrize("seed", range(12))
def test_small_work_changes_no_response_no_event_and_no_stored_data(tmp_path, monkeypatch, seed):
    rng, log, inside = random.Random(seed), [], 0
    calm_share, long_key = (0.85, LONG_KEY) if seed % 3 == 0 else (0.5, b"short")
    if seed % 3 == 1:
        monkeypatch.setattr(lease_changes, "CHANGES_MAX", 4)
    small, general = open_machine(tmp_path / "small"), open_machine(tmp_path / "general")
    for one in (small, general):
        raise_version(one)
        sessions = [answer.session for answer in apply(one, *[Command(open_session={})] * 2, grant(1), grant(2))[:2]]
        one.commit()
    readers = [ChangeReader(one.revision + 1, is_live=True) for one in (small, general)]
    events, expected_events = [], []

    def end_commit():
        if rng.random() < 0.1:
            fail_next_commit(monkeypatch, lmdb.MapFullError("the map is full"))
        small.write_commit()
        small.end_commit()

    for index in range(small.applied_index + 1, 150):
        if small.committing_index is None and rng.random() < 0.3:
            small.begin_commit()
        count = rng.choice([1, 1, 2, 3])
        commands = [
            random_command(rng, sessions, 4 * index + n, is_calm=rng.random() < calm_share, long_key=long_key)
            for n in range(count)
        ]
        if rng.random() < 0.1:
            commands = [put(random_key(rng), lease=rng.choice([0, 1])) for _ in range(MANY_COMMANDS)]
        if rng.random() < 0.2:
            commands += [delete(*sorted(random_key(rng) for _ in "ab")), put(random_key(rng), prev_kv=True)] * 4
        clocks = [command for command in commands if command.HasField("clock_advance")]
        log.append(entry := batch(index, *(clocks[:1] or commands)))
        wanted = None if clocks else OWN_PROPOSER
        small.lend()
        done, batches, _ = small.apply_small([entry], wanted)
        inside += done and small.committing_index is not None
        events += changes_of(small, readers[0])
        small.take_back()
        if small.committing_index is not None and (not done or rng.random() < 0.2):
            end_commit()
        applied = batches if done else small.apply([entry], wanted=wanted)
        expected = general.apply([entry], wanted=wanted)

        assert [comparable(one.answers) for one in applied] == [comparable(one.answers) for one in expected]
        if small.inspect(lambda one: one.leases.is_readable):
            start = random_key(rng)
            assert leases_of(small, start) == leases_of(general, start)
        for key in (random_key(rng), LONG_KEY):
            assert get(small, key) == get(general, key)
        expected_events += changes_of(general, readers[1])

    if small.committing_index is not None:
        end_commit()
    assert [*events, *changes_of(small, readers[0])] == expected_events
    assert inside > 20
    small = crash_and_reopen(small, tmp_path / "small")
    replay(small, log)
    for one in (small, general):
        one.close()
    assert stored(tmp_path / "small") == stored(tmp_path / "general")


def stored(path):
    """Return all records of a data file."""
    with lmdb.open(str(path), max_dbs=16, readonly=True) as file, file.begin() as txn:
        return {name: list(txn.cursor(file.open_db(name, txn, create=False))) for name, _ in list(txn.cursor())}


@pytest.mark.parametrize("range_end", [b"", b"b"], ids=["small work", "left to the apply thread"])
def test_a_txn_is_decoded_once_where_it_is_applied(machine, monkeypatch, range_end):
    decoded, decode = [], Txn.__init__
    monkeypatch.setattr(Txn, "__init__", lambda *arguments: decoded.append(decode(*arguments)))
    entries = [batch(machine.applied_index + 1, Command(txn={"compare": [{"key": b"a", "range_end": range_end}]}))]

    machine.lend()
    count, _, _ = machine.apply_small(entries, None)
    machine.take_back()
    machine.apply(entries[count:])

    assert (count, len(decoded)) == (0 if range_end else 1, 1)


@pytest.mark.parametrize(
    ("operation", "wanted", "session", "count"),
    [
        ({"request_put": {"key": b"old"}}, OWN_PROPOSER, 0, 1),
        ({"request_range": {"key": b"old"}}, None, 0, 1),
        ({"request_range": {"key": b"old"}}, OWN_PROPOSER, 0, 0),
        ({"request_range": {"key": b"old"}}, None, 1, 0),
        ({"request_put": {"key": b"old", "ignore_value": True}}, None, 0, 0),
    ],
)
def test_many_txns_are_small_work_unless_this_member_reads_large_values(machine, operation, wanted, session, count):
    apply(machine, put(b"old", bytes(LARGE_BYTES)))
    commands = [Command(txn={"success": [operation]}, session=session)] * 2 * MANY_COMMANDS

    machine.lend()
    applied_count, _, _ = machine.apply_small([batch(machine.applied_index + 1, *commands)], wanted)
    machine.take_back()

    assert applied_count == count


@pytest.mark.parametrize(("key_count", "value_bytes", "read_count"), [(200, 1, 0), (3, 600_000, 2)])
def test_long_ranges_delay_no_get_and_read_few_values_in_vain(machine, key_count, value_bytes, read_count):
    apply(machine, *(put(b"k%d" % number, bytes(value_bytes)) for number in range(key_count)))

    *ranges, got = machine.gets([RangeRequest(key=b"k", range_end=b"l")] * 20 + [b"old"])

    assert ranges == [LONG] * 20
    assert b"old" in got
    assert machine.operation_counts.discarded_bytes // value_bytes == read_count
