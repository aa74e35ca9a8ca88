"""A watch that resumes reads its own events instead of the whole history, and gets those of a plain scan.

`raftkv.state.watch.cohorts` defines *cohort*. A `Driver` plays the threads and clients around the *hub*, which has all
watches of a node.
"""

import random

import pytest

from raftkv.pb import mvcc_pb2
from raftkv.state.mvcc import bulk_deletions, change_search, history
from raftkv.state.mvcc import store as store_module
from raftkv.state.mvcc.history import ChangeReader
from raftkv.state.mvcc.schema import KEY_BYTES_MAX
from raftkv.state.watch import WatchLimits, cohorts
from tests.growth.cost import lines_run
from tests.state.watch.support import Driver

LONG = b"x" * KEY_BYTES_MAX
SLICES = WatchLimits(slice_records=100, outbox_bytes=64 << 20)


@pytest.fixture
def driver(store):
    store.enable_long_keys()
    return Driver(store, SLICES)


@pytest.fixture
def reads(monkeypatch):
    """The keys of all records that were decoded."""
    found, checked_key = [], history._checked_key

    def noted(*arguments):
        found.append(checked_key(*arguments))
        return found[-1]

    monkeypatch.setattr(history, "_checked_key", noted)
    return found


def write(driver, keys, *, per_revision=1):
    """Add history that the live watchers have passed."""
    for start in range(0, len(keys), per_revision):
        driver.store.put_all([(key, b"v", 0) for key in keys[start : start + per_revision]])
        driver.store.end_write()
        driver.log += [(driver.store.revision, key, True) for key in keys[start : start + per_revision]]
    driver.begin()


def others(count):
    return [b"data/%d" % (number % 500) for number in range(count)]


def resume(driver, watches):
    """Create watches, given as key, end and start revision, and check their events."""
    client = driver.open()
    for watch in watches:
        driver.create(client, *watch)
    driver.settle(client)
    for number, (key, end, start) in enumerate(watches):
        assert client.events(number) == driver.expected(key, end or None, start)
    assert client.outbox.behind_count == 0


@pytest.mark.parametrize("key", [b"config/a", b"config/" + LONG], ids=["short", "long"])
@pytest.mark.parametrize("is_prefix", [False, True])
def test_a_quiet_watch_reads_only_its_own_changes(driver, reads, key, is_prefix):
    write(driver, [key, b"data/" + LONG, *others(1500), key, *others(1500), key])

    resume(driver, [(b"config/", b"config0", 2) if is_prefix else (key, b"", 2)])

    assert len(reads) <= history.SAMPLE_RECORDS + 3


def test_a_quiet_watch_skips_a_large_deletion_of_other_keys(driver, reads):
    write(driver, [b"data/%d" % number for number in range(3000)], per_revision=1000)
    driver.delete_range(b"data/", b"data0")
    driver.store.write_deferred()
    write(driver, [b"config"])

    resume(driver, [(b"config", b"", driver.store.revision - 1)])

    assert len(reads) < 50


def test_quiet_watches_of_a_large_range_share_one_walk_over_its_keys(driver, reads):
    write(driver, [b"config/%d" % number for number in range(2000)], per_revision=1000)
    write(driver, [*others(10_000), b"config/7"])

    resume(driver, [(b"config/", b"config0", start) for start in range(4, 10_000, 300)])

    assert len(reads) < 1500


@pytest.mark.parametrize("per_revision", [1, 7])
def test_watches_of_busy_ranges_share_one_pass(driver, reads, per_revision):
    write(driver, others(3000), per_revision=per_revision)
    starts = range(2, driver.store.revision, 200 // per_revision)

    resume(driver, [(b"data/", b"data0%d" % start, start) for start in starts])

    assert len(reads) < 2.5 * 3000


def test_watches_share_one_pass_if_too_many_of_their_keys_have_changed(driver, reads, monkeypatch):
    monkeypatch.setattr(change_search, "CHANGED_KEYS_MAX", 2)
    write(driver, [key if number % 10 else b"a/%d" % number for number, key in enumerate(others(3000))])

    resume(driver, [(b"a/", b"a0", start) for start in range(2, 3000, 200)])

    assert len(reads) < 2.5 * 3000


def test_watches_of_many_keys_that_are_a_little_behind_share_a_few_slices(driver, monkeypatch):
    slices, read = [], ChangeReader.read
    write(driver, keys := others(400))
    monkeypatch.setattr(ChangeReader, "read", lambda *given, **named: slices.append(1) or read(*given, **named))

    resume(driver, [(key, b"", start) for start, key in enumerate(keys, 2)])

    assert len(slices) <= 10


@pytest.mark.parametrize("kind", ["keys", "ranges", "with a common key", "with progress requests"])
def test_the_work_for_quiet_watches_grows_in_proportion_to_their_number(driver, monkeypatch, kind):
    monkeypatch.setattr(cohorts, "TURN_REVISIONS", 0)  # As if they were far apart.
    keys = [b"quiet/%03d" % number for number in range(400)]
    write(driver, [*others(500), *keys])

    def catch_up(count):
        clients = [driver.open() for _ in range(count)]
        for start, (client, key) in enumerate(zip(clients, keys, strict=False), 2):
            if kind == "with a common key":
                driver.create(client, b"common", start=start)
            driver.create(client, key, key + b"z" if kind == "ranges" else b"", start)
            if kind == "with progress requests":
                driver.hub.request_progress(client.outbox, driver.store.revision)
        for _ in clients:
            driver.read_history()
            driver.arrive()
            while driver.step():
                pass
        assert {(one.outbox.event_count, one.outbox.behind_count) for one in clients} == {(1, 0)}

    many = lines_run(lambda: catch_up(400), package="raftkv.state.watch")
    assert many < 15 * lines_run(lambda: catch_up(40), package="raftkv.state.watch")


def test_many_small_ranges_at_one_revision_need_no_scan(driver, reads, monkeypatch):
    monkeypatch.setattr(change_search, "CHANGED_KEYS_MAX", 20)
    write(driver, [*others(3000), *(b"%d/%d" % divmod(number, 3) for number in range(60))])

    resume(driver, [(b"%d/" % number, b"%d0" % number, 2) for number in range(20)])

    assert len(reads) < 200


def test_a_quiet_watch_does_not_wait_for_a_busy_one_that_is_further_behind(driver):
    write(driver, [*others(3000), b"config"])
    busy, quiet = driver.open(), driver.open()
    driver.create(busy, b"data/", b"data0", 2)
    driver.create(quiet, b"config", start=1000)

    for _ in range(3):
        driver.read_history()
        driver.arrive()
        while driver.step():
            pass

    assert (quiet.outbox.event_count, quiet.outbox.behind_count, busy.outbox.behind_count) == (1, 0, 1)


KEYS = sorted(
    [b"%02d" % number for number in range(40)]
    + [b"20" + LONG[:size] + end for size in (508, 509, 511) for end in (b"", b"a", b"b" * 600)]
    + [b"\xff\xff"]
)


class RandomRun:
    """Writes, compactions and watches in random order."""

    def __init__(self, store, rng):
        self.rng = rng
        limits = WatchLimits(
            slice_records=rng.choice([1, 3, 8, 50]),
            slice_bytes=rng.choice([60, 1 << 20]),
            outbox_bytes=rng.choice([500, 1 << 20]),
            deliveries_per_step=rng.choice([3, 500]),
        )
        self.driver = Driver(store, limits)
        self.client = self.driver.open()
        self.watches = []
        self.ranges = [self.new_range() for _ in range(6)]

    def new_range(self):
        first = self.rng.randrange(len(KEYS) - 1)
        near = KEYS[min(first + self.rng.randint(1, 6), len(KEYS) - 1)]
        return KEYS[first], self.rng.choice([b"", b"", near, near, near, b"\0"])

    def act(self):
        rng, driver, store = self.rng, self.driver, self.driver.store
        match rng.choice("ppppppdDwwKtthhhhaaaassssll"):
            case "p":
                driver.put(*rng.sample(KEYS, rng.choice([1, 1, 5])), value=b"%d" % store.revision)
            case "d":
                driver.delete(rng.choice(KEYS))
            case "D":
                driver.delete_range(*sorted(rng.sample(KEYS, 2)))
            case "w":
                start = rng.randint(max(1, store.compact_revision), store.revision)
                self.watches.append((*rng.choice(self.ranges), start, rng.random() < 0.3))
                driver.create(self.client, *self.watches[-1][:3], prev_kv=self.watches[-1][3])
            case "K" if rng.random() < 0.2 and max(1, store.compact_revision) + 20 < store.revision:
                driver.compact(max(1, store.compact_revision) + rng.randint(1, 20), physically=rng.random() < 0.7)
            case "t":
                driver.take(self.client, 5)
            case other:
                {"h": driver.read_history, "a": driver.arrive, "l": driver.read_live}.get(other, driver.step)()

    def check(self):
        driver, compacted = self.driver, self.driver.store.compact_revision
        scan = ChangeReader(max(1, compacted)).read(driver.store, records=10**6, size=1 << 30, previous=True)
        plain = {(change.revision, change.key): change for change in scan.changes}
        assert list(plain) == [event[:2] for event in driver.log if event[0] >= compacted]
        for number, (key, end, start, has_previous) in enumerate(self.watches):
            responses = [one for one in self.client.read if one.watch_id == number]
            events = self.client.events(number)
            expected = driver.expected(key, b"\xff" * 3 if end == b"\0" else end or None, start)
            if responses[-1].canceled:
                assert start <= responses[-1].compact_revision <= compacted
                expected = expected[: len(events)]
            assert events == expected
            for event in (event for one in responses for event in one.events if event.kv.mod_revision > compacted):
                change = plain[event.kv.mod_revision, event.kv.key]
                assert event.kv == mvcc_pb2.KeyValue.FromString(change.stored)
                assert event.prev_kv == mvcc_pb2.KeyValue.FromString((has_previous and change.previous) or b"")


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [*range(16), *(pytest.param(seed, marks=pytest.mark.before_release) for seed in range(16, 300))]
)
def test_resumed_watches_get_the_events_of_a_plain_scan(store, seed, monkeypatch):
    rng = random.Random(seed)
    monkeypatch.setattr(store_module, "DEFERRED_KEYS_MIN", 4)
    monkeypatch.setattr(bulk_deletions, "DELETIONS_MIN", rng.choice([4, 1000]))
    monkeypatch.setattr("raftkv.state.mvcc.store.DELETIONS_TOGETHER_MIN", 2)
    monkeypatch.setattr(history, "DENSE_SHARE", rng.choice([0.25, 2]))
    monkeypatch.setattr(change_search, "CHANGED_KEYS_MAX", rng.choice([4, 1000, 1000]))
    monkeypatch.setattr(change_search, "CHANGED_KEYS_PER_RANGE", seed % 3)
    monkeypatch.setattr(cohorts, "TURN_REVISIONS", rng.choice([0, 10]))
    monkeypatch.setattr(cohorts, "SEARCHED_KEYS_MAX", rng.choice([5, 1000]))
    store.enable_long_keys()
    run = RandomRun(store, rng)

    for _ in range(600):
        run.act()
    run.driver.settle(run.client)
    store.write_deferred()

    run.check()
