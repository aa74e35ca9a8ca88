"""A list that is cut says so, the rest can be reached, and rows stay while they are read.

The page is the web interface that every node serves at `/`.
"""

from __future__ import annotations

import socket
from contextlib import ExitStack

import pytest

import raftkv
from raftkv.client.coordination.signatures import sign
from raftkv.server.page.routes import WATCHING_MAX
from tests.needs import needs
from tests.server.gateway.http import Http
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

pytestmark = [pytest.mark.long, needs("chromium", "chromedriver")]
LAST_SECOND = """
    const real = fetch;
    fetch = async (url, options) => {
        const answer = await real(url, options);
        return url.endsWith("timetolive") ? Response.json({ ...(await answer.json()), TTL: undefined }) : answer;
    }"""
"""JSON leaves out a TTL of 0."""


@pytest.fixture(scope="module")
def kv(tmp_path_factory):
    with (
        servers_in(tmp_path_factory.mktemp("lists")) as servers,
        raftkv.connect(servers.start().ready().endpoint, timeout=WAIT_S) as client,
    ):
        yield client


@pytest.fixture
def visit(kv, browser):
    browser.reset()
    browser.point(0, 0)
    yield lambda fragment: browser.go(f"http://{kv.endpoints[0]}/#{fragment}")
    browser.resize(1280, 900)


def press(browser, selector):
    browser.wait(lambda: browser.texts(selector), selector)
    browser.run("document.querySelector(arguments[0]).focus()", selector)
    browser.hit("Enter")


def test_all_holders_waiters_and_leases_can_be_reached_by_keyboard_on_a_phone(kv, browser, visit):
    with ExitStack() as stack:
        leases = [stack.enter_context(kv.lease(600)) for _ in range(32)]
        for lease in leases:
            kv.put(f"crowd/{lease.id:x}", sign(0, 25), lease=lease)
        for number in range(7):
            kv.put(f"more/{number}", "", lease=max(leases, key=lambda lease: lease.id))
        browser.resize(390, 800)
        visit("locks")

        browser.see("#locks tbody tr", r"(?s)25 slots.*\nand 5 more.*1\. .*7\. ")
        press(browser, "#all-members")
        browser.wait(lambda: browser.texts("#locks td")[2].count(" for ") == 25, "all holders")

        browser.click("nav a", "Leases")
        browser.see("#no-leases", "1 to 30 of 32")
        press(browser, "#next-leases")
        browser.see("#no-leases", "31 to 32 of 32")
        browser.click("#leases summary", "and 3 more")
        browser.see("#leases details", "more/")
        assert browser.run(
            "const box = document.querySelector('#leases .wide'); return box.scrollWidth <= box.clientWidth"
        )


def test_the_elections_name_the_command_for_older_ones(browser, visit):
    visit("elections")

    browser.see("#elections", "(?s)became leader.*Only the latest.*raftkv why --last 100")


def test_an_error_can_be_read_while_jobs_keep_failing(kv, browser, visit):
    def fail(first):
        kv.put_many({f"flood/failed/{number:016x}-00000000": "" for number in range(first, first + 60)})

    fail(0)
    visit("queues")
    press(browser, "#queues td button")
    browser.see("#failed", "newest 50 of 60")
    shown = browser.texts("#failed li b")
    press(browser, "#failed summary")

    fail(60)

    browser.see("#failed", "50 of 120.*held back")
    assert (browser.texts("#failed li:not(.gone) b"), len(browser.texts("#failed details[open]"))) == (shown, 1)
    press(browser, "#older-failed")
    browser.see("#failed", "60 of 120.*held back")
    press(browser, "#newest-failed")
    browser.see("#failed", "newest 50 of 120")
    assert not set(shown) & set(browser.texts("#failed li b"))


def test_a_key_that_is_only_pushed_out_of_the_list_is_not_struck_out(kv, browser, visit):
    kv.put_many({f"pushed/b{number}": "" for number in range(3)})
    visit("keys?folder=pushed/")
    browser.see("#count", "3 keys")
    browser.see("#contact", "served by")
    browser.point(*browser.middle_of("#keys li"))

    kv.put_many({f"pushed/a{number:03}": "" for number in range(110)})

    browser.see("#count", "113 keys")
    assert (browser.texts("#keys li")[:3], browser.texts("#keys .gone")) == (["b0", "b1", "b2"], [])


def test_a_change_of_the_open_key_moves_neither_its_text_nor_its_versions(kv, browser, visit):
    first = kv.put("busy", "first").revision
    kv.put("busy", "line\n" * 100)
    visit("keys?key=busy")
    browser.see("#contact", "served by")
    browser.click(".versions button", "now")
    browser.run("document.querySelector('#key .value').scrollTop = 300")
    x, _ = browser.middle_of(f"#version-{first}")

    kv.put("busy", "line\n" * 100 + "changed")

    browser.see("#key .value", "changed")
    assert browser.run("return document.querySelector('#key .value').scrollTop") == 300
    assert browser.middle_of(f"#version-{first}")[0] == x


def test_a_page_too_many_says_so_and_continues_when_there_is_room(kv, browser, visit):
    host, _, port = kv.endpoints[0].rpartition(":")

    def watch():
        connection = pages.enter_context(socket.create_connection((host, int(port)), timeout=WAIT_S))
        connection.sendall(b"GET /page/live HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
        return connection.recv(12).endswith(b"200")

    with ExitStack() as pages:
        for _ in range(WATCHING_MAX):
            wait_for(watch)  # The node might still count the page of an earlier test.
        visit("")

        browser.see("#contact", "32 pages are open on this node")
        assert browser.texts("#lost") == []

    browser.see("#contact", "served by")


def test_a_queue_beyond_the_table_can_be_found_and_its_failed_jobs_count(kv, browser, visit):
    job = "0000000000000001-00000000"
    for first in range(0, 1200, 100):
        kv.put_many({f"many/Q{number:04}/jobs/{job}": "" for number in range(first, first + 100)})
    kv.delete(prefix="flood/")
    kv.put(f"many/Q1150/failed/{job}", "")
    http = Http(f"http://{kv.endpoints[0]}")
    wait_for(lambda: "Q1150" in http.post("/page/queues", {"is_failing": True}).text)
    visit("queues")
    browser.see("#attention", "^1 failed job in many/Q1150$")
    assert browser.texts("#queues td.key")[:2] == ["many/Q1150", "many/Q0000"]

    browser.click("#queues input")
    browser.type("q1199\ue007")  # Enter

    browser.wait(lambda: browser.texts("#queues td.key") == ["many/Q1199"], "only the match")
    assert browser.url.endswith("#queues?queues=q1199")
    assert browser.texts("#attention") == ["1 failed job in many/Q1150"]

    for first in range(0, 300, 100):
        kv.put_many({f"many/Q{number:04}/failed/{job}": "" for number in range(first, first + 100)})
    wait_for(lambda: not http.post("/page/queues", {"is_failing": True}).json["has_all_failing"])
    browser.hit("Enter")
    browser.see("#attention", "At least 100 failed jobs in 100 queues. Not all queues were checked")
    kv.delete(prefix="many/")


def test_a_lease_is_found_by_the_id_that_the_commands_print_also_in_its_last_second(kv, browser, visit):
    Http(f"http://{kv.endpoints[0]}").post("/v3/lease/grant", {"ID": 0xABC, "TTL": 600})
    with kv.lease(600):
        visit("leases?leases=0000000000000ABC")
        browser.wait(lambda: browser.texts("#leases td.key") == ["0000000000000abc"], "only the match")

        browser.run(LAST_SECOND)
        browser.click("#leases form button")

        browser.see("#leases tbody tr", "abc.*a moment")
