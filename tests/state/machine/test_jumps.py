"""The *jump* is the log entry that bumps the revision after a restore.

It raises the revision past every lost history, keeps the history, and ends the renewals of leases.
"""

import itertools
import os
import time
from contextlib import closing

import pytest

from raftkv.errors import Compacted, ConfigError, FutureRevision, NotFound
from raftkv.pb import rpc_pb2 as rpc
from raftkv.pb.evictable import ENDLESS_S
from raftkv.pb.store_pb2 import Command
from raftkv.state.machine.jumps import EPOCH_MS, REVISIONS_PER_MS, JumpOptions, revision_by_clock, term_by_clock
from raftkv.state.mvcc.gaps import Gap, Gaps
from raftkv.state.replicated_limits import JUMP_MARGIN
from raftkv.version import CLUSTER_VERSION
from tests.state.machine.support import apply, batch, compact, crash_and_reopen, get, open_machine, put, txn

DAY_MS = 86_400_000
YEAR_MS = 365 * DAY_MS
NOW_MS = EPOCH_MS + 3 * YEAR_MS


def jump(machine, at_ms=NOW_MS, **fields):
    (answer,) = apply(machine, Command(jump={"revision_by_clock": revision_by_clock(at_ms), **fields}))
    return answer.header.revision


@pytest.fixture
def machine(tmp_path):
    """It has the revisions 2 and 3 of the key `k`, and the lease 7."""
    with closing(open_machine(tmp_path / "state")) as machine:
        apply(machine, put(b"k", b"old"), put(b"k", b"saved"), Command(lease_grant={"ID": 7, "TTL": 60}))
        yield machine


def renewed_ttl(machine):
    return apply(machine, Command(lease_renew={"ID": 7}))[0].TTL


def test_a_jump_keeps_the_history_and_the_revisions_of_keys(machine):
    first = jump(machine)

    assert first == revision_by_clock(NOW_MS)
    assert [get(machine, b"k", revision) for revision in (2, 3, first)] == [b"old", b"saved", b"saved"]
    assert machine.range(rpc.RangeRequest(key=b"k")).kvs[0].mod_revision == 3
    assert apply(machine, put(b"k"))[0].header.revision == first + 1
    with pytest.raises(FutureRevision):
        get(machine, b"k", first + 2)


def test_skipped_revisions_count_as_compacted_also_after_a_restart(tmp_path):
    machine = open_machine(tmp_path)
    first = jump(machine)
    machine.commit()

    with closing(crash_and_reopen(machine, tmp_path)) as machine:
        for lost in (2, first - 1):
            with pytest.raises(Compacted):
                get(machine, b"k", lost)
            read = rpc.RequestOp(request_range={"key": b"k", "revision": lost})
            assert isinstance(apply(machine, txn(read))[0], Compacted)


def test_a_compaction_at_a_skipped_revision_keeps_as_many_writes_as_without_the_jumps(machine):
    apply(machine, Command(raise_version=CLUSTER_VERSION))
    jump(machine)
    apply(machine, put(b"k", b"between"))
    present = jump(machine, NOW_MS + DAY_MS)

    assert isinstance(apply(machine, compact(present - 10_000))[0], Compacted)
    apply(machine, compact(present - 2))

    assert (machine.compact_revision, get(machine, b"k", 2)) == (2, b"old")


def test_a_compaction_at_a_skipped_revision_ends_at_a_readable_one_before_cluster_version_14(machine):
    first = jump(machine)

    apply(machine, compact(100))

    assert (machine.compact_revision, get(machine, b"k", first)) == (first, b"saved")


def test_the_history_is_compacted_only_on_request(machine):
    assert jump(machine, compacts=True) == machine.compact_revision


@pytest.mark.parametrize(("keeps_leases", "ttl"), [(False, 0), (True, 60)])
def test_leases_can_be_renewed_after_a_jump_only_on_request(machine, keeps_leases, ttl):
    jump(machine, keeps_leases=keeps_leases)

    assert renewed_ttl(machine) == ttl


def test_an_ended_lease_reports_its_remaining_time_and_a_refused_renewal_does_not_shorten_it(machine):
    jump(machine)

    renewed_ttl(machine)

    assert machine.leases.time_to_live(rpc.LeaseTimeToLiveRequest(ID=7)).TTL == 60


def test_an_ended_lease_does_not_look_like_a_missing_one(machine):
    jump(machine)

    ended, missing = (machine.leases.time_to_live(rpc.LeaseTimeToLiveRequest(ID=lease)) for lease in (7, 8))

    assert (ended.grantedTTL, missing.grantedTTL) == (60, 0)


def test_the_endless_lease_of_a_cache_stays_endless(machine):
    apply(machine, Command(lease_grant={"ID": 8, "TTL": ENDLESS_S}))

    jump(machine)

    assert machine.leases.time_to_live(rpc.LeaseTimeToLiveRequest(ID=8)).grantedTTL == ENDLESS_S


HOLDER = {"key": b"lock", "target": "VALUE", "value": b"a"}
MOVE = {"key": b"lock", "value": b"a", "lease": 8}


@pytest.mark.parametrize(
    ("fields", "compare", "written", "is_refused"),
    [
        ({}, HOLDER, MOVE, True),
        ({}, HOLDER, MOVE | {"prev_kv": True}, True),
        ({}, HOLDER, MOVE | {"value": b"b"}, False),
        ({}, HOLDER, MOVE | {"lease": 7}, False),
        ({}, HOLDER, MOVE | {"lease": 0}, False),
        ({}, HOLDER, MOVE | {"key": b"other"}, False),
        ({}, {"key": b"lock", "target": "VERSION", "version": 1}, MOVE, False),
        ({"keeps_leases": True}, HOLDER, MOVE, False),
        ({"keeps_revision": True}, HOLDER, MOVE, False),
    ],
)
def test_a_holder_cannot_keep_its_key_by_moving_it_from_an_ended_lease(machine, fields, compare, written, is_refused):
    """Without a gap, the state is like that of an older release's restore, whose log must be applied as before."""
    apply(machine, Command(put=MOVE | {"lease": 7}))
    jump(machine, **fields)
    apply(machine, Command(lease_grant={"ID": 8, "TTL": 60}))

    (answer,) = apply(machine, Command(txn={"compare": [compare], "success": [{"request_put": written}]}))

    assert isinstance(answer, NotFound) if is_refused else answer.succeeded
    assert machine.range(rpc.RangeRequest(key=written["key"])).kvs[0].lease == (7 if is_refused else written["lease"])


def test_terms_by_the_clock_rise_unless_it_cannot_be_right():
    assert term_by_clock(NOW_MS + 1000) > term_by_clock(NOW_MS) > term_by_clock(0) == 0


def test_a_planned_move_keeps_the_revision(machine):
    assert (jump(machine, keeps_revision=True), renewed_ttl(machine)) == (3, 0)


def test_the_jump_of_a_second_leader_is_ignored(machine):
    assert (jump(machine, is_pending=True), renewed_ttl(machine)) == (3, 60)


def test_a_jump_is_no_write_that_could_keep_a_member_from_yielding(machine):
    before = machine.records.write_index

    jump(machine)

    assert machine.records.write_index == before


EXPIRY = Command(clock_advance={"term": 1, "now_ms": 100_000})


@pytest.mark.parametrize(
    ("end", "version", "keeps_leases", "is_write"),
    [
        pytest.param(EXPIRY, CLUSTER_VERSION, False, False, id="ended by the jump"),
        pytest.param(EXPIRY, CLUSTER_VERSION, True, True, id="kept by the jump"),
        pytest.param(EXPIRY, 13, False, True, id="in an old log"),
        pytest.param(Command(lease_revoke={"ID": 7}), CLUSTER_VERSION, False, True, id="revoked by a client"),
    ],
)
def test_the_end_of_a_lease_is_a_write_unless_a_jump_has_caused_it(machine, end, version, keeps_leases, is_write):
    apply(machine, Command(raise_version=version), Command(put={"key": b"held", "lease": 7}))
    first = jump(machine, keeps_leases=keeps_leases)
    before = machine.records.write_index

    machine.apply([batch(machine.applied_index + 1, end, origin=0)])

    assert (machine.revision, machine.records.write_index > before) == (first + 1, is_write)


@pytest.mark.parametrize("bump", [1000, 10**15])
def test_a_bump_is_a_minimum(machine, bump):
    first = jump(machine, bump=bump)

    assert first >= 3 + bump
    assert (first == revision_by_clock(NOW_MS)) == (bump == 1000)


PASTS = {
    "a new cluster": [],
    "a restored cluster": [(NOW_MS - DAY_MS, {})],
    "a clock that was ahead": [(NOW_MS + 10 * YEAR_MS, {})],
    "a source that was ahead": [(NOW_MS - DAY_MS, {"revision_min": 10**15})],
    "a bump": [(NOW_MS - DAY_MS, {"bump": 10**15})],
}


@pytest.mark.parametrize("past", PASTS.values(), ids=PASTS)
def test_restores_of_the_snapshots_of_one_cluster_rise_in_any_order(tmp_path, past):
    """A snapshot is the list of its jumps and its number of later writes. Each restored cluster writes for a minute."""
    names, minutes = itertools.count(), itertools.count()

    def restore(jumps, write_count):
        now_ms = NOW_MS + 60_000 * next(minutes)
        with closing(open_machine(tmp_path / str(next(names)))) as machine:
            for at_ms, fields in jumps:
                jump(machine, at_ms, **fields)
                apply(machine, *[put(b"k")] * write_count)
            saved = machine.revision
            first = jump(machine, now_ms)
        assert first > saved
        return first

    firsts = [restore(past, 9), restore(past, 9), restore(past, 1), restore([*past, (NOW_MS, {})], 9), restore(past, 1)]

    assert all(later >= one + 60_000 * REVISIONS_PER_MS for one, later in itertools.pairwise(firsts))


def test_a_store_that_is_ahead_of_the_clock_jumps_by_the_margin(machine):
    ahead = jump(machine, NOW_MS + DAY_MS)

    assert jump(machine) > ahead + JUMP_MARGIN


def test_revisions_by_the_clock_have_14_digits_until_2054():
    assert len(str(revision_by_clock(EPOCH_MS + 29 * YEAR_MS))) == 14


@pytest.mark.parametrize("year", [1970, 2024, 2055, 2200])
def test_a_clock_that_cannot_be_right_is_refused_unless_the_revision_stays(monkeypatch, year):
    monkeypatch.setattr(time, "time_ns", lambda: ((year - 1970) * 31_557_600 + 10**7) * 10**9)

    with pytest.raises(ConfigError, match=f"today is not {year}-.*; set the clock"):
        JumpOptions().check_clock()
    JumpOptions(keeps_revision=True).check_clock()


def test_a_clock_before_the_snapshot_is_refused_until_the_file_is_touched(tmp_path):
    saved = tmp_path / "saved.db"
    saved.touch()
    os.utime(saved, (0, time.time() + 3 * 86_400))

    with pytest.raises(ConfigError, match="was written after today"):
        JumpOptions().check_clock(saved)
    saved.touch()
    JumpOptions().check_clock(saved)


def test_keeping_and_raising_the_revision_contradict_each_other():
    with pytest.raises(ConfigError, match="allowed: one of them"):
        JumpOptions(keeps_revision=True, bump_revision=5)


def test_positions_count_only_the_revisions_of_writes():
    gaps = Gaps([Gap(3, 100), Gap(102, 500)])
    revisions = [1, 2, 3, 101, 102, 501]

    assert [gaps.position_of(revision) for revision in revisions] == [1, 2, 3, 4, 5, 6]
    assert [gaps.revision_at(position) for position in range(1, 7)] == revisions
