"""A progress response is never below an event of its stream, and waits for nothing else.

A `Driver` plays the threads and clients around the *hub*, which has all watches of a node.
"""

from raftkv.state.watch import WatchLimits
from tests.state.watch.support import Driver


def progress_of(client):
    return [response.header.revision for response in client.take() if response.watch_id == -1]


def read_history_before_live_changes(driver, key):
    """Return a client that has asked for progress at revision 2, and whose watch has then read up to revision 3."""
    client = driver.open()
    driver.put(b"a")
    driver.run()
    driver.create(client, key, start=2)
    driver.hub.request_progress(client.outbox, 2)
    driver.put(b"a")
    driver.read_history()
    driver.arrive()
    driver.step()
    return client


def test_progress_is_not_below_an_event_from_the_history(driver):
    client = read_history_before_live_changes(driver, b"a")

    driver.run()

    assert progress_of(client) == [3]


def test_progress_is_not_below_the_last_event_of_a_canceled_watch(driver):
    client = read_history_before_live_changes(driver, b"a")

    driver.hub.cancel(client.outbox, 0)
    driver.step()

    assert progress_of(client) == [3]


def test_progress_does_not_wait_for_changes_of_other_keys(driver):
    client = read_history_before_live_changes(driver, b"quiet")

    assert progress_of(client) == [2]


def test_progress_is_not_below_an_event_whose_delivery_to_other_streams_continues(store):
    driver = Driver(store, WatchLimits(deliveries_per_step=1))
    first, second = driver.open(), driver.open()
    for client in (first, second):
        driver.create(client, b"a")
    driver.put(b"a")
    driver.read_live()
    driver.arrive()
    while not first.outbox.event_count:
        driver.step()

    driver.hub.request_progress(first.outbox, 1)
    driver.run()

    assert progress_of(first) == [2]


def test_a_stream_that_has_all_events_gets_its_progress_at_once(driver):
    client = driver.open()
    driver.create(client, b"a")
    driver.put(b"a")
    driver.run()

    driver.hub.request_progress(client.outbox, 2)

    assert progress_of(client) == [2]
