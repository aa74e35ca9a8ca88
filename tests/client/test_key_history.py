"""`kv.history` returns all changes of a key since the last compaction, and ends."""

import uuid

import pytest

import raftkv
import raftkv.aio
from raftkv.client.watches import key_history
from raftkv.client.watches.watch_cursor import WatchCursor
from tests.server.process import servers_in
from tests.support import WAIT_S

pytestmark = pytest.mark.long


@pytest.fixture
def key():
    return uuid.uuid4().hex


@pytest.fixture(scope="module")
def own_node(tmp_path_factory):
    """A node that the tests may compact."""
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        yield servers.start().ready().endpoint


def write(kv, key, steps):
    """Put each letter, delete the key for a "-", write another key for a ".", and compact for a "|"."""
    for step in steps:
        if step == "|":
            kv.compact(kv.status().revision)
        elif step == "-":
            kv.delete(key)
        else:
            kv.put(f"{key}/other" if step == "." else key, step)


def letters(events):
    return "".join(event.text if event.kind == "put" else "-" for event in events)


@pytest.mark.parametrize("steps", [".", "ab.", "a-b", "ab-", "ab-."])
def test_history_has_every_put_and_deletion_of_only_its_key(kv, key, steps):
    write(kv, key, steps)

    assert letters(kv.history(key, timeout=WAIT_S)) == steps.replace(".", "")


@pytest.mark.parametrize(
    ("steps", "expected"), [("ab.|.", "b"), ("ab|", "b"), ("ab|c", "bc"), ("a-.|", ""), ("a-|b", "b"), ("ab|-.", "b-")]
)
def test_history_begins_with_the_value_at_the_last_compaction(own_node, key, steps, expected):
    with raftkv.connect(own_node) as kv:
        write(kv, key, steps)

        assert letters(kv.history(key, timeout=WAIT_S)) == expected


async def test_a_history_that_exceeds_the_buffer_of_its_watch_is_complete(endpoint, key, monkeypatch):
    monkeypatch.setattr("raftkv.client.watches.watch_task.BUFFER_BYTES_MAX", 4000)
    async with raftkv.aio.connect(endpoint, timeout=WAIT_S) as kv:
        revisions = [(await kv.put(key, number)).revision for number in range(20)]
        revisions.append((await kv.delete(key)).revision)
        await kv.put(f"{key}/other", "")

        assert [event.item.mod_revision for event in await kv.history(key)] == revisions


def test_history_waits_for_the_events_that_follow_an_early_report_of_progress(own_node, key, monkeypatch):
    take, held, is_behind = WatchCursor.take, [], True

    async def is_early(*_):
        return True

    async def end_round(*_):
        nonlocal is_behind
        is_behind = False

    def take_like_old_etcd(cursor, response):
        """Answer progress requests at once, but send one response with events only after each round."""
        nonlocal is_behind
        if response.events:
            held.append(response)
            return []
        late = take(cursor, held.pop(0)) if held and not is_behind else []
        is_behind = True
        return late + take(cursor, response)

    monkeypatch.setattr(key_history, "reports_progress_early", is_early)
    monkeypatch.setattr(key_history, "_await_round", end_round)
    monkeypatch.setattr(WatchCursor, "take", take_like_old_etcd)
    with raftkv.connect(own_node) as kv:
        write(kv, key, "ab-.")

        assert letters(kv.history(key, timeout=WAIT_S)) == "ab-"
