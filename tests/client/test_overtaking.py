"""A write whose large response is late, so that the client repeats it at a member that has not stored the response.

`warm` repeats a put until the blocking client sends it on the calling thread, as a *direct* call. `relays_to` puts TCP
relays with adjustable faults before servers.
"""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import raftkv
from raftkv.client.threads import direct_line
from raftkv.client.transport import engine, session
from raftkv.errors import ANSWER_NOT_KEPT
from tests.client.bad_network import relays_to
from tests.client.test_direct_line import warm
from tests.support import WAIT_S

pytestmark = pytest.mark.long

LARGE = bytes(400_000)
OPTIONS = {"timeout": 2 * WAIT_S, "prefer_leader": False, "limits": raftkv.Limits(stall_s=1.0)}


@pytest.fixture
def overtaken(monkeypatch):
    """Is set when a repetition has got its error."""
    event, wait = threading.Event(), engine.fail_unless_answered
    monkeypatch.setattr(engine, "fail_unless_answered", lambda *arguments: event.set() or wait(*arguments))
    return event


@pytest.fixture
def relay(open_node):
    with raftkv.connect(open_node, timeout=WAIT_S) as kv, relays_to([open_node]) as network:
        kv.put("overtaken", LARGE)
        yield network


@pytest.fixture
def spare(open_node):
    """A second way to the node, which `delay` opens."""
    with relays_to([open_node]) as network:
        network.new_connections = "refused"
        yield network


def delay(relay, spare):
    relay.holds_responses, spare.new_connections = True, "served"


@pytest.fixture(params=["engine", "direct line"])
def delayed(request, relay, spare, monkeypatch):
    """A blocking client whose server's responses no longer arrive."""
    monkeypatch.setattr(direct_line, "CALLS_AFTER_FAILURE", 0)
    with raftkv.connect(relay.endpoints + spare.endpoints, **OPTIONS) as kv:
        kv.put("warm", "")
        if request.param == "direct line":
            warm(kv)
        delay(relay, spare)
        yield kv


def test_the_blocking_client_gets_a_late_large_response(delayed, relay, overtaken):
    with ThreadPoolExecutor() as pool:
        call = pool.submit(delayed.put, "overtaken", "new", previous=True)
        assert overtaken.wait(WAIT_S)
        relay.holds_responses = False

        assert call.result().previous.value == LARGE


async def test_the_asyncio_client_gets_a_late_large_response(relay, spare, overtaken):
    async with raftkv.aio.connect(relay.endpoints + spare.endpoints, **OPTIONS) as kv:
        await kv.put("warm", "")
        delay(relay, spare)
        call = asyncio.ensure_future(kv.delete(prefix="overtaken", previous=True))
        assert await asyncio.to_thread(overtaken.wait, WAIT_S)
        relay.holds_responses = False

        assert [item.value for item in (await call).previous] == [LARGE]


async def test_later_writes_do_not_wait_for_a_late_response(relay, spare, overtaken, monkeypatch):
    monkeypatch.setattr(session, "OUTSTANDING_MAX", 1)
    async with raftkv.aio.connect(relay.endpoints + spare.endpoints, **OPTIONS) as kv:
        await kv.put("warm", "")
        delay(relay, spare)
        call = asyncio.ensure_future(kv.put("overtaken", "new", previous=True))
        assert await asyncio.to_thread(overtaken.wait, WAIT_S)

        await kv.put("later", "")
        relay.holds_responses = False

        assert (await call).previous.value == LARGE


def test_a_write_at_a_hanging_member_is_applied_once_and_says_so_before_its_deadline(delayed):
    with pytest.raises(raftkv.ResourceExhausted, match=ANSWER_NOT_KEPT):
        delayed.put("overtaken", "new", previous=True, timeout=6)

    latest = delayed.get("overtaken")
    assert (latest.value, delayed.get("overtaken", revision=latest.mod_revision - 1).value) == (b"new", LARGE)


@pytest.mark.parametrize("is_closed", [False, True], ids=["broken", "closed"])
def test_the_wait_for_a_late_response_ends_with_its_connection(delayed, relay, overtaken, is_closed):
    with ThreadPoolExecutor() as pool:
        call = pool.submit(delayed.put, "overtaken", "new", previous=True)
        assert overtaken.wait(WAIT_S)
        (delayed.close if is_closed else relay.break_connections)()

        assert call.exception(WAIT_S / 2).outcome is raftkv.Outcome.UNKNOWN
