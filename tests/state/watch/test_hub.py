"""The watch hub: every event once, in order, and each revision in one response, also for slow, lagging and compacted
watches.

A `Driver` plays the threads and clients around the *hub*, which has all watches of a node.
"""

from __future__ import annotations

import random
from itertools import pairwise

import pytest

from raftkv.net.listeners.call import chunks
from raftkv.pb import rpc_pb2
from raftkv.state.mvcc import bulk_deletions
from raftkv.state.mvcc.store import Change, Store
from raftkv.state.watch import WatchLimits, responses
from raftkv.state.watch.group import WatcherGroup
from raftkv.state.watch.watcher import Watcher
from tests.state.watch.support import Client, Driver

SMALL = WatchLimits(
    outbox_bytes=400,
    outboxes_bytes=1000,
    slice_records=4,
    slice_bytes=2000,
    deliveries_per_step=3,
    events_gathered=3,
    fragment_bytes=100,
)


def test_a_watch_gets_the_events_of_its_own_keys_only(driver: Driver) -> None:
    client = driver.open()
    driver.create(client, b"a")
    driver.create(client, b"b", b"d")

    for key in (b"a", b"b", b"c", b"d", b"bb"):
        driver.put(key)
    driver.settle(client)

    assert client.events(0) == [(2, b"a", True)]
    assert client.events(1) == [(3, b"b", True), (4, b"c", True), (6, b"bb", True)]


def test_responses_to_requests_are_sent_at_once_but_overtake_nothing(driver: Driver) -> None:
    client, sent = driver.open(), []
    client.outbox.write_now = lambda fields, _: sent.append(rpc_pb2.WatchResponse.FromString(fields)) or True
    driver.create(client, b"a")
    driver.create(client, b"b")
    driver.hub.cancel(client.outbox, 0)

    client.outbox.notify(client.outbox.watchers[1], 1)
    driver.hub.cancel(client.outbox, 1)

    assert [(one.watch_id, one.created, one.canceled) for one in sent] == [
        (0, True, False),
        (1, True, False),
        (0, False, True),
    ]
    assert [(one.watch_id, one.canceled) for one in client.take()] == [(1, False), (1, True)]


def test_a_response_that_cannot_be_sent_at_once_is_queued(driver: Driver) -> None:
    client = driver.open()
    client.outbox.write_now = lambda *_: False

    driver.create(client, b"a")

    assert [one.created for one in client.take()] == [True]


def test_a_watch_from_an_old_revision_catches_up_and_continues(store: Store) -> None:
    driver = Driver(store, SMALL)
    for number in range(20):
        driver.put(b"k%d" % (number % 3))
    client = driver.open()
    driver.create(client, b"k1", start=5)
    driver.settle(client)
    driver.put(b"k1")
    driver.settle(client)

    assert client.events(0) == driver.expected(b"k1", None, 5)
    assert client.outbox.behind_count == 0


def test_a_watch_from_a_future_revision_waits_for_it(driver: Driver) -> None:
    client = driver.open()
    driver.create(client, b"a", start=4)
    for _ in range(4):
        driver.put(b"a")
    driver.settle(client)

    assert client.events(0) == [(4, b"a", True), (5, b"a", True)]


def test_all_watch_events_of_a_revision_are_in_one_response(store: Store) -> None:
    driver = Driver(store, SMALL)
    client = driver.open()
    driver.create(client, b"a", b"z")
    driver.put(*(b"k%02d" % number for number in range(50)))
    driver.settle(client)
    driver.create(client, b"a", b"z", start=2)
    driver.settle(client)

    assert [len(response.events) for response in client.read if response.events] == [50, 50]


def test_all_fragments_of_a_watch_response_but_the_last_are_marked(store: Store) -> None:
    driver = Driver(store, SMALL)
    client = driver.open()
    driver.create(client, b"a", b"z", fragment=True)
    driver.put(*(b"k%02d" % number for number in range(10)))
    driver.settle(client)

    parts = [response for response in client.read if response.events]
    assert [part.fragment for part in parts] == [True] * (len(parts) - 1) + [False]
    assert len(parts) == 3
    assert all(part.ByteSize() < SMALL.fragment_bytes for part in parts)
    assert client.events(0) == driver.expected(b"a", b"z", 0)


@pytest.mark.parametrize(("size", "parts"), [(1_000_000, 5), (100, 30)])
def test_a_large_response_with_events_is_in_parts(size: int, parts: int) -> None:
    events = [responses.event_of(Change(2, b"k", is_put=True, stored=bytes(size)), previous=False)]
    events *= 4_000_000 // size

    (response,) = responses.with_events(rpc_pb2.ResponseHeader(revision=2), 1, events)

    assert isinstance(response, list)
    assert all(part is event for part, event in zip(response[1:], events, strict=True))
    sent = list(chunks(response, lambda: 1_000_000))
    assert len(sent) <= parts
    assert b"".join(sent).endswith(b"".join(events))


def test_the_created_response_has_the_revision_at_which_the_watch_starts(driver: Driver) -> None:
    driver.put(b"a")
    client = driver.open()
    driver.create(client, b"a")  # The change has not reached the hub yet.
    driver.put(b"a")
    driver.settle(client)

    assert (client.read[0].created, client.read[0].header.revision) == (True, 2)
    assert client.events(0) == [(3, b"a", True)]


def test_a_header_claims_no_event_that_a_watch_has_still_to_get(driver: Driver) -> None:
    for _ in range(5):
        driver.put(b"a", value=bytes(30_000))
    driver.settle()
    client = driver.open()

    driver.create(client, b"a", start=1)
    driver.settle(client)

    told = [(one.header.revision, one.events[-1].kv.mod_revision) for one in client.read if one.events]
    assert len(told) > 1
    assert all(claimed == last for claimed, last in told), told


def test_previous_values_are_sent_to_a_watch_created_after_the_change_was_read(driver: Driver) -> None:
    client = driver.open()
    driver.create(client, b"a")
    driver.put(b"a", value=b"1")
    driver.put(b"a", value=b"2")
    driver.read_live()
    driver.create(client, b"a", start=3, prev_kv=True)
    driver.settle(client)

    (event,) = [event for response in client.read if response.watch_id == 1 for event in response.events]
    assert event.prev_kv.value == b"1"


def test_watch_filters_exclude_puts_or_deletions(driver: Driver) -> None:
    client = driver.open()
    create = rpc_pb2.WatchCreateRequest
    driver.create(client, b"a", filters=[create.NOPUT])
    driver.create(client, b"a", filters=[create.NODELETE])
    driver.put(b"a")
    driver.delete(b"a")
    driver.settle(client)

    assert (client.events(0), client.events(1)) == ([(3, b"a", False)], [(2, b"a", True)])


def test_a_watch_from_a_compacted_revision_is_canceled(driver: Driver) -> None:
    for _ in range(5):
        driver.put(b"a")
    driver.compact(4)
    client = driver.open()
    driver.create(client, b"a", start=3)
    driver.settle(client)

    created, canceled = client.read
    assert (created.created, canceled.canceled, canceled.compact_revision) == (True, True, 4)
    assert driver.hub.watch_count == 0


def test_a_slow_watch_whose_history_is_compacted_is_canceled(store: Store) -> None:
    driver = Driver(store, SMALL)
    client = driver.open()
    driver.create(client, b"a")
    for _ in range(30):
        driver.put(b"a", value=b"x" * 50)
        driver.run()
    driver.compact(31)
    driver.settle(client)

    last = client.read[-1]
    assert (last.canceled, last.compact_revision) == (True, 31)
    seen = client.events(0)
    assert seen == driver.expected(b"a", None, 0)[: len(seen)], "what came before is a prefix without a gap"


def test_a_watch_that_may_have_missed_a_deletion_is_canceled(store: Store) -> None:
    """A store that was compacted by an earlier release has no tombstones there, so a watch that is behind could miss
    deletions.
    """
    driver = Driver(store, SMALL)
    client = driver.open()
    driver.create(client, b"a")
    driver.put(b"a", value=b"x" * 500)
    driver.run()
    driver.delete(b"a")
    driver.run()
    assert client.outbox.parked
    driver.compact(3)
    driver.settle(client)

    assert client.events(0) == [(2, b"a", True)]
    assert (client.read[-1].canceled, client.read[-1].compact_revision) == (True, 3)


def test_live_watches_are_canceled_if_a_snapshot_skips_history(driver: Driver) -> None:
    """An installed snapshot may lack the revisions between the last delivered one and its compact revision."""
    client = driver.open()
    driver.create(client, b"a")
    driver.create(client, b"a", start=9)
    for _ in range(5):
        driver.put(b"a")
    driver.compact(6, is_installed=True)
    driver.settle(client)
    for _ in range(4):
        driver.put(b"a")
    driver.settle(client)

    assert [(r.watch_id, r.compact_revision) for r in client.read if r.canceled] == [(0, 6)]
    assert client.events(1) == [(9, b"a", True), (10, b"a", True)]


def test_a_compaction_does_not_cancel_watches_with_pending_events(driver: Driver) -> None:
    """Several writes and a compaction may be applied together. etcd still delivers these writes, so the watches must
    not be canceled as compacted.
    """
    client = driver.open()
    driver.create(client, b"a", prev_kv=True)
    driver.run()
    for number in range(5):
        driver.put(b"a", value=b"%d" % number)
        if number == 1:
            driver.read_live()
    driver.compact(6)
    assert driver.store.compactor.removed_revision < 4
    driver.settle(client)
    while driver.store.compactor.compact_some(records=100):
        pass
    assert driver.store.compactor.swept_revision == 6

    assert client.events(0) == driver.log
    events = [event for response in client.read for event in response.events]
    assert [event.prev_kv.value for event in events] == [b"", b"0", b"1", b"2", b"3"]
    assert driver.store.compactor.removed_revision == 6


def test_events_buffered_for_a_client_that_does_not_read_are_limited(store: Store) -> None:
    driver = Driver(store, SMALL)
    silent, reading = driver.open("silent"), driver.open("reading")
    for client in (silent, reading):
        driver.create(client, b"a", b"z")
    for number in range(200):
        driver.put(b"k%d" % number, value=b"x" * 40)
        driver.run()
        driver.take(reading)
        assert silent.outbox.bytes < 2 * SMALL.outbox_bytes
    driver.settle(reading)

    assert reading.events(0) == driver.log
    driver.settle(silent)
    assert silent.events(0) == driver.log
    assert driver.budget.bytes == 0


def test_clients_that_do_not_read_share_one_limit_of_buffered_events(store: Store) -> None:
    driver = Driver(store, SMALL)
    clients = [driver.open(f"c{number}") for number in range(20)]
    for client in clients:
        driver.create(client, b"a")
        client.take()
    for _ in range(50):
        driver.put(b"a", value=b"x" * 20)
        driver.run()

    assert driver.budget.bytes < SMALL.outboxes_bytes + 20 * 100
    driver.settle(*clients)
    assert all(client.events(0) == driver.log for client in clients)


def test_a_lagging_watch_gets_larger_responses(driver: Driver) -> None:
    client = driver.open()
    driver.create(client, b"a")
    for _ in range(100):
        driver.put(b"a")
        driver.run()
    driver.settle(client)

    assert len([response for response in client.read if response.events]) == 1
    assert client.events(0) == driver.log


def test_requested_progress_follows_all_earlier_events(store: Store) -> None:
    driver = Driver(store, SMALL)
    for _ in range(20):
        driver.put(b"a")
    client = driver.open()
    driver.create(client, b"a", start=1)
    driver.hub.request_progress(client.outbox, store.revision)
    driver.settle(client)

    (at,) = [position for position, response in enumerate(client.read) if response.watch_id == -1]
    assert client.read[at].header.revision == 21
    assert sum(len(response.events) for response in client.read[:at]) == 20


def test_requested_progress_waits_for_watches_from_a_future_revision(driver: Driver) -> None:
    """Clients apply it to all watches of the stream, so this one would start too early after a reconnect."""
    client = driver.open()
    driver.create(client, b"a")
    driver.create(client, b"a", start=4)
    driver.create(client, b"a", start=1000, watch_id=7)
    driver.put(b"a")
    driver.hub.request_progress(client.outbox, driver.store.revision)
    driver.settle(client)
    assert not [response for response in client.read if response.watch_id == -1]

    driver.put(b"b")
    driver.hub.cancel(client.outbox, 7)
    driver.settle(client)
    (told,) = [response for response in client.read if response.watch_id == -1]
    assert told.header.revision == 3


def test_progress_notifications_are_sent_only_to_idle_watches(driver: Driver) -> None:
    client = driver.open()
    driver.create(client, b"a", progress_notify=True)
    driver.create(client, b"b")
    driver.put(b"c")
    driver.settle(client)
    driver.hub.notify_progress()
    driver.run()
    (told,) = driver.take(client)
    driver.put(b"a")
    driver.settle(client)
    driver.hub.notify_progress()
    driver.run()

    assert (told.watch_id, told.header.revision, list(told.events)) == (0, 2, [])
    assert driver.take(client) == []


def test_progress_notifications_do_not_pile_up_for_a_client_that_does_not_read(driver: Driver) -> None:
    client = driver.open()
    for key in (b"a", b"b"):
        driver.create(client, key, progress_notify=True)
    driver.settle(client)

    for _ in range(2):
        for _ in range(5):
            driver.hub.notify_progress()
            driver.run()

        assert sorted(response.watch_id for response in driver.take(client)) == [0, 1]


def test_rounds_of_progress_notifications_do_not_pile_up_in_a_busy_hub(driver: Driver) -> None:
    """A second round would follow the event of this watch at once."""
    client = driver.open()
    driver.create(client, b"a", progress_notify=True)
    driver.put(b"a")
    driver.settle(client)

    for _ in range(5):
        driver.hub.notify_progress()
    driver.run()

    assert driver.take(client) == []


def test_a_compaction_sends_its_progress_to_an_idle_watch(driver: Driver) -> None:
    """Otherwise it could not continue on another node, because the history after its last event is gone."""
    client = driver.open()
    driver.create(client, b"a", progress_notify=True)
    driver.create(client, b"a")
    driver.put(b"a")
    driver.settle(client)
    driver.put(b"c")
    driver.hub.compacted(driver.store.revision)
    assert driver.take(client) == [], "it was told before what came first"
    driver.settle(client)

    (told,) = [response for response in client.read if not response.events and not response.created]
    assert (told.watch_id, told.header.revision, list(told.events)) == (0, driver.store.revision, [])


def test_a_watch_from_a_negative_revision_is_refused_as_compacted(store: Store) -> None:
    driver = Driver(store)
    client = driver.open()

    driver.create(client, b"a", start=-1)

    (refused,) = client.take()
    assert (refused.created, refused.canceled, refused.watch_id) == (True, True, -1)
    assert refused.cancel_reason == "etcdserver: mvcc: required revision has been compacted"


def test_too_many_watches_of_one_client_are_refused_with_the_limit(store: Store) -> None:
    driver = Driver(store, WatchLimits(watches_per_connection=3))
    client, other = driver.open("one"), driver.open("another")
    for _ in range(4):
        driver.create(client, b"a")
    driver.create(other, b"a")

    *_, refused = client.take()
    assert (refused.created, refused.canceled, refused.watch_id) == (True, True, -1)
    assert "limit" in refused.cancel_reason
    assert "3" in refused.cancel_reason
    assert not other.take()[0].canceled
    driver.hub.cancel(client.outbox, 0)
    driver.create(client, b"a")
    assert not client.take()[-1].canceled


def test_a_closed_watch_stream_releases_its_watches(store: Store) -> None:
    driver = Driver(store, SMALL)
    for _ in range(10):
        driver.put(b"a", value=b"x" * 100)
    client, other = driver.open(), driver.open("other")
    for start in range(1, 11):
        driver.create(client, b"a", b"b", start=start)
    driver.create(other, b"a", start=1)
    driver.run()
    driver.hub.close(client.outbox)
    driver.settle(other)

    assert other.events(0) == driver.log
    assert (driver.hub.watch_count, driver.budget.bytes, client.take()) == (1, 0, [])


@pytest.mark.long
def test_a_large_revision_is_not_copied_for_a_client_that_does_not_read(
    store: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Fifty watches want 500 changes of one revision each, and there is room for one of them. Copying the events before
    checking for room would stall the event loop.
    """
    driver = Driver(store, WatchLimits(outbox_bytes=4000, events_gathered=100))
    silent = driver.open()
    for _ in range(50):
        driver.create(silent, b"k", b"l")
    silent.take()
    handled = 0
    watching = WatcherGroup.watching

    def counted(group: WatcherGroup, key: bytes) -> list[Watcher]:
        nonlocal handled
        found = watching(group, key)
        handled += len(found)
        return found

    monkeypatch.setattr(WatcherGroup, "watching", counted)
    driver.put(*(b"k%03d" % number for number in range(500)))
    driver.run()

    assert handled < 3000
    assert len(silent.outbox.parked) == 49
    driver.settle(silent)
    assert all(silent.events(watch_id) == driver.log for watch_id in range(50))


@pytest.mark.long
def test_a_large_deletion_is_not_read_for_watches_on_other_keys(driver: Driver) -> None:
    client = driver.open()
    for key, end in ((b"a", b""), (b"k00001", b""), (b"k", b"l"), (b"b", b"k")):
        driver.create(client, key, end)
    for first in range(0, 2000, 100):
        driver.put(*(b"k%05d" % number for number in range(first, first + 100)))
    driver.settle(client)
    driver.delete_range(b"k", b"l")
    put = driver.put(b"a")

    for _ in range(2):  # Two slices, one about the skipped deletion, and the put.
        driver.read_live()
        driver.arrive()
        while driver.step():
            pass
    driver.take(client)

    assert client.events(0) == [(put, b"a", True)]
    driver.settle(client)
    assert client.events(1) == driver.expected(b"k00001", None, 0)
    assert client.events(2) == driver.expected(b"k", b"l", 0)


@pytest.mark.long
def test_an_event_touches_only_matching_watches_among_ten_thousand(driver: Driver) -> None:
    """Operations are counted, not timed: only the buffers of matching watches are used."""
    client = driver.open()
    for number in range(5_000):
        driver.create(client, b"single/%05d" % number)
        driver.create(client, b"range/%05d/" % number, b"range/%05d0" % number)
    client.take()
    driver.put(b"single/04711")
    driver.put(b"range/00815/x")
    driver.put(b"nobody")
    driver.settle(client)

    assert [response.watch_id for response in client.read if response.events] == [2 * 4711, 2 * 815 + 1]


@pytest.mark.long
def test_ten_thousand_watches_of_one_key_are_served_in_bounded_steps(driver: Driver) -> None:
    clients = [driver.open(f"c{number}") for number in range(100)]
    for client in clients:
        for _ in range(100):
            driver.create(client, b"a", b"b")
        client.take()
    driver.put(b"a")
    driver.put(b"a")
    driver.run()

    assert all(len(client.take()) == 100 for client in clients)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(60))
def test_watches_lose_repeat_and_reorder_no_event_in_random_interleavings(
    store: Store, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Random writes, reads, deliveries, steps, slow clients, cancellations and compactions."""
    rng = random.Random(seed)
    monkeypatch.setattr(bulk_deletions, "DELETIONS_MIN", 2)
    monkeypatch.setattr("raftkv.state.mvcc.store.DELETIONS_TOGETHER_MIN", 2)
    driver = Driver(store, SMALL)
    clients = [driver.open(f"c{number}") for number in range(3)]
    watches: dict[tuple[int, int], tuple[bytes, bytes | None, int]] = {}
    compactions = rng.random() < 0.5

    for _ in range(rng.randint(50, 600)):
        _random_action(rng, driver, clients, watches, compactions)
    driver.settle(*clients)

    for (number, watch_id), (key, end, start) in watches.items():
        _check(driver, clients[number], watch_id, driver.expected(key, end, start))
    for client in clients:
        _check_progress(client)
    assert driver.budget.bytes == 0


def _check_progress(client: Client) -> None:
    sent = 0
    for response in client.read:
        assert response.watch_id != -1 or response.header.revision >= sent, "progress is below an event"
        sent = max([sent, *(event.kv.mod_revision for event in response.events)])


def _random_action(
    rng: random.Random,
    driver: Driver,
    clients: list[Client],
    watches: dict[tuple[int, int], tuple[bytes, bytes | None, int]],
    compactions: bool,
) -> None:
    number = rng.randrange(len(clients))
    client = clients[number]
    match rng.choice("pppPdDlllhhhaaasssttcCxK"):
        case "p":
            driver.put(b"k%d" % rng.randrange(6), value=b"x" * rng.randrange(100))
        case "P":
            driver.put(*(b"k%d" % key for key in range(rng.randrange(1, 9))), value=b"x" * rng.randrange(40))
        case "d":
            driver.delete(b"k%d" % rng.randrange(6))
        case "D":
            driver.delete_range(b"k%d" % rng.randrange(3), b"k%d" % rng.randrange(3, 7))
        case "l":
            driver.read_live()
        case "h":
            driver.read_history()
        case "a":
            driver.arrive()
        case "s":
            driver.step()
        case "t":
            driver.take(client, rng.randrange(1, 6))
        case "c":
            start = rng.choice([0, 0, rng.randint(1, driver.store.revision + 4)])
            first = b"k%d" % rng.randrange(6)
            end = rng.choice([b"", b"", b"k9", b"k%d" % rng.randrange(7)])
            if not end or first < end:
                watch_id = client.outbox.next_id
                driver.create(client, first, end, start, prev_kv=rng.random() < 0.3, fragment=rng.random() < 0.3)
                watches[number, watch_id] = (first, end or None, start or driver.store.revision + 1)
        case "C":
            if watches and rng.random() < 0.3:
                of_client, watch_id = rng.choice(list(watches))
                driver.hub.cancel(clients[of_client].outbox, watch_id)
                del watches[of_client, watch_id]
        case "x":
            driver.hub.request_progress(client.outbox, driver.store.revision)
        case "K":
            low, high = max(driver.store.compact_revision, 1), driver.store.revision
            if compactions and rng.random() < 0.3 and low < high:
                driver.compact(rng.randint(low + 1, high), physically=rng.random() < 0.7)


def _check(driver: Driver, client: Client, watch_id: int, expected: list[tuple[int, bytes, bool]]) -> None:
    responses = [response for response in client.read if response.watch_id == watch_id]
    events = client.events(watch_id)
    if responses[-1].canceled:
        assert responses[-1].compact_revision > 0
        assert events == expected[: len(events)]
    else:
        assert events == expected
    for before, after in pairwise(responses):
        if before.events and after.events and not before.fragment:
            assert before.events[-1].kv.mod_revision < after.events[0].kv.mod_revision, "a revision was split"


def test_ended_watches_from_a_future_revision_are_forgotten(driver: Driver) -> None:
    client = driver.open()
    for watch_id in range(1, 1001):
        driver.create(client, b"a", start=driver.store.revision + 2, watch_id=watch_id)
        driver.hub.cancel(client.outbox, watch_id)

    assert len(client.outbox._later) < 200


def test_only_a_watch_that_could_not_resume_gets_its_progress_before_the_end(driver: Driver) -> None:
    client = driver.open()
    driver.create(client, b"quiet")
    driver.create(client, b"busy")
    driver.create(client, b"later", start=100)
    for _ in range(5):
        driver.put(b"busy")
    driver.settle(client)
    assert not driver.hub.notify_unresumable(client.outbox)

    driver.hub.compacted(5)

    assert driver.hub.notify_unresumable(client.outbox)
    sent = map(rpc_pb2.WatchResponse.FromString, iter(client.outbox.take, None))
    assert [(one.watch_id, one.header.revision, len(one.events)) for one in sent] == [(0, 6, 0)]
