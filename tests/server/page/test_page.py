"""The page in a browser: reading it, killing the leader, the explanation of a failover, restoring a key, and keys that
contain markup.

The page is the web interface that every node serves at `/`. The flight record is a node's own list of elections and
failures.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterator

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import paths
from raftkv.storage.flight_file import read_lines
from tests.backup.world import caller_at
from tests.needs import needs
from tests.server.page.browser import Browser
from tests.server.services.test_flight import events
from tests.support import wait_for

NAVIGATION_BOTTOM = "return document.querySelector('nav').getBoundingClientRect().bottom"
HOSTILE = {
    b"<img src=x onerror=\"document.title='owned'\">": b"<script>document.title='owned'</script>",
    b'"><b id=owned>': b"'\"</pre><b id=owned>\x1b[31m",
    b"\xff\xfe\x00not text": b"\x80\x81\x00\x07",
    "\u202etxet desrever\u2066".encode(): "\u202e\u2028\u0000".encode(),
    b"raftkv-drill-last": b'{"at":1,"passed":true,"summary":"<img src=x onerror=alert(1)>","picture":{"bins":["<b>",[{}]]}}',
}


@pytest.fixture(scope="module")
def kv(cluster: LocalCluster) -> Iterator[raftkv.Client]:
    with raftkv.connect(",".join(cluster.endpoints.values()), timeout=30.0) as client:
        yield client


def page_of(cluster: LocalCluster, name: str) -> str:
    return f"http://{cluster.endpoint(name)}/"


@needs("chromium", "chromedriver")
def test_the_page_shows_the_leader_and_escapes_stored_text(
    cluster: LocalCluster, browser: Browser, kv: raftkv.Client
) -> None:
    browser.reset()
    for key, value in HOSTILE.items():
        kv.put(key, value)

    browser.go(page_of(cluster, "n1"))
    browser.wait(lambda: f"{cluster.leader()} leads" in browser.see("h1", "leads"), "who leads")
    browser.see("#spare", r"1\s+more may fail")
    keys = browser.wait(lambda: [text for text in browser.texts("#keys li") if text], "keys")
    for key in ("<img src=x onerror=", '"><b id=owned>', r"\xff\xfe\x00not text", r"\xe2\x80\xaetxet desrever"):
        browser.click("#keys li button", key)
        browser.see("#key .value", "." if "owned" in key or "img" in key else r"\\x")

    assert len(keys) >= len(HOSTILE)
    assert browser.run("return document.querySelectorAll('#owned, main img, main script').length") == 0
    assert "owned" not in browser.run("return document.title")
    assert browser.console_errors() == []
    for key in HOSTILE:
        kv.delete(key)


@needs("chromium", "chromedriver")
def test_the_page_shows_every_archive_until_it_is_forgotten(cluster, browser):
    with caller_at([cluster.endpoint("n1")]) as caller:
        for archive in ("s3://near", "s3://far"):
            caller.call(paths.BACKUP_REPORT, archive=archive, stored_at=time.time(), stored_revision=2)

        browser.go(page_of(cluster, "n1"))
        browser.see("#backup .result", r"(?s)s3://far, revision 2.*s3://near, revision 2")

        for archive in ("s3://near", "s3://far"):
            caller.call(paths.BACKUP_REPORT, archive=archive, is_forgotten=True)
        browser.see("#backup .result", "No continuous backup")


@needs("chromium", "chromedriver")
def test_the_page_compares_and_restores_an_old_value(
    cluster: LocalCluster, browser: Browser, kv: raftkv.Client
) -> None:
    kv.put("page/config", "colour: blue\nsize: 1\n")
    kv.put("page/config", "colour: red\nsize: 1\n")

    browser.go(page_of(cluster, "n1"))
    browser.see("h1", "leads")
    browser.type("/page/\ue007")  # A slash moves to the keys, Enter searches.
    browser.click("#keys li button", "page/config")
    browser.click(".versions button", "revision")
    assert browser.see("#key .value", "blue").split("\n")[:3] == ["- colour: blue", "+ colour: red", "  size: 1"]
    browser.click("#restore")
    browser.see("#key", "was restored")

    found = kv.get("page/config")
    assert found is not None
    assert found.text == "colour: blue\nsize: 1\n"


@needs("chromium", "chromedriver")
def test_the_page_restores_a_deleted_key(cluster: LocalCluster, browser: Browser, kv: raftkv.Client) -> None:
    for text in ("first", "second"):
        kv.put("page/gone", text)
    before = kv.delete("page/gone").revision
    kv.put("page/gone", "third")
    browser.go(page_of(cluster, cluster.wait_for_leader()))
    browser.click("#keys li button", "page/")
    browser.click("#keys li button", "gone")

    browser.see("#key .value", "third")
    browser.wait(lambda: len(browser.texts("#key .versions button")) == 3, "three versions")

    kv.delete("page/gone")
    browser.click("#keys li button", "gone")
    wait_for(lambda: "now" not in browser.texts("#key .versions button"))
    browser.click("#key .versions button", f"revision {before - 1}")
    browser.see("#key .value", "second")
    browser.click("#restore")
    browser.see("#key [role=status]", "was restored")
    found = kv.get("page/gone")
    assert found is not None
    assert found.text == "second"


@needs("chromium", "chromedriver")
def test_the_page_explains_a_failover(cluster: LocalCluster, browser: Browser, kv: raftkv.Client) -> None:
    """The page is served by the leader itself, and continues on another member."""
    while True:
        leader = cluster.wait_for_leader()
        browser.go(page_of(cluster, leader))
        browser.see("#spare", r"1\s+more may fail")
        browser.click(f"tr[data-key='{id_of(kv, leader)}'] button", "kill")
        wait_for(lambda leader=leader: cluster.pid(leader) is None)
        if led_to_its_end(cluster, leader):
            break
        cluster.start([leader])  # On a busy host there may have been another failover before.

    browser.see("h1", f"(?!{leader})n[123] leads")
    assert browser.url != page_of(cluster, leader)
    browser.see("#findings", f"no other member may fail: {leader} is already missing")
    browser.click("#elections summary", f"{leader} died")
    browser.see("#elections li", f"lost {leader}|requested pre-votes")
    browser.click("#elections .evidence summary")
    browser.see("#elections pre", r"campaign, term \d+ \{")
    cluster.start([leader])
    browser.see("#spare", r"1\s+more may fail")


@needs("chromium", "chromedriver")
def test_the_page_shows_the_links_of_a_cut_off_node(cluster: LocalCluster, browser: Browser, kv: raftkv.Client) -> None:
    leader = cluster.wait_for_leader()
    follower = next(name for name in cluster.names if name != leader)
    browser.go(page_of(cluster, leader))
    browser.see("#spare", r"1\s+more may fail")
    browser.click(f"tr[data-key='{id_of(kv, follower)}'] button", "cut off")

    browser.click("summary", "Links between members")

    browser.wait(lambda: len(browser.texts("#links td.cut")) == 4, "cut links to both of the others, and from them")

    wait_for(lambda: not browser.texts("#links td.cut"))
    browser.see("#spare", r"1\s+more may fail")


@needs("chromium", "chromedriver")
def test_without_a_quorum_the_page_counts_the_voters_that_answer(cluster: LocalCluster, browser: Browser) -> None:
    browser.go(page_of(cluster, "n1"))
    browser.see("#since", "3 of 3 voters available")

    cluster.kill("n2")
    cluster.kill("n3")

    browser.see("#findings", "2 of 3 voters do not answer")
    browser.see("#since", "1 of 3 voters answers")
    cluster.start(["n2", "n3"])
    browser.see("#since", "3 of 3 voters available")


def led_to_its_end(cluster: LocalCluster, name: str) -> bool:
    """Whether this node was the leader until it was killed, by its own flight record."""
    seen = events(read_lines(cluster.data_path(name)))
    return [event["leader"] for event in seen if event["kind"] == "leader"][-1] == name


def id_of(kv: raftkv.Client, name: str) -> str:
    return next(f"{member.id:x}" for member in kv.members() if member.name == name)


@needs("chromium", "chromedriver")
def test_the_page_fits_on_a_phone(cluster: LocalCluster, browser: Browser, kv: raftkv.Client) -> None:
    kv.put("a" * 300, "b" * 300)
    browser.resize(390, 800)
    browser.go(page_of(cluster, "n1"))
    browser.see("h1", "leads")
    browser.click("#keys li button", "aaa")
    browser.see("#key .value", "bbb")

    width = browser.run("return document.documentElement.scrollWidth")
    beyond = browser.run(
        "return [...document.querySelectorAll('body *')].filter((one) => !one.closest('nav, .wide')"
        " && one.getBoundingClientRect().right > innerWidth).map((one) => one.outerHTML)"
    )

    browser.click("nav a", "Elections")
    is_heading_free = browser.middle_of("#elections h2")[1] > browser.run(NAVIGATION_BOTTOM)

    browser.resize(1280, 900)
    assert is_heading_free
    assert beyond == []
    assert width <= 390
    assert re.search("n1", " ".join(browser.texts("#members td")))
