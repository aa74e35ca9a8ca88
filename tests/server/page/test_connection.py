"""Everything on the page is current, or visibly old.

The page is the web interface that every node serves at `/`.
"""

from __future__ import annotations

from contextlib import ExitStack

import pytest

import raftkv
from tests.needs import needs
from tests.support import WAIT_S

pytestmark = [pytest.mark.long, needs("chromium", "chromedriver")]
HAS_COLOUR = """
    let one = document.querySelector(arguments[0]);
    while (one && getComputedStyle(one).filter === "none") one = one.parentElement;
    return !one"""


@pytest.fixture
def page(cluster, browser):
    browser.go(f"http://{cluster.endpoint('n1')}/#keys")
    browser.see("#since", "3 of 3 voters available")
    yield browser
    browser.reset()


@pytest.fixture
def kv(cluster):
    with raftkv.connect(list(cluster.endpoints.values()), timeout=WAIT_S) as client:
        yield client


def test_the_list_follows_new_and_deleted_keys(page, kv):
    page.click("nav a", "Keys")
    page.see("#count", "key")

    kv.put("appears", "")
    page.see("#keys li", "appears")
    page.wait(lambda: page.run(HAS_COLOUR, "#keys li"), "a current list")
    kv.delete("appears")
    page.wait(lambda: "appears" not in page.texts("#keys li"), "the deletion")


def test_twenty_tabs_of_one_node_work(cluster, page, kv):
    with ExitStack() as tabs:
        for _ in range(19):
            tabs.enter_context(page.tab())
            page.go(f"http://{cluster.endpoint('n1')}/")
            page.see("#contact", "served by")
        page.click("#create")
        page.type("tabs\ue004twenty")  # Tab
        page.click("#save")
        page.see("#key [role=status]", "Saved")

    kv.put("meanwhile", "")
    page.see("#keys li", "meanwhile")


def test_the_page_passes_a_hanging_member_and_shows_the_lost_quorum(cluster, page):
    cluster.pause("n1", "n2")
    try:
        page.see("#contact", "served by n3")
        page.see("#spare", "no quorum")
        page.see("#queues h2", "Not up to date: no quorum")
        page.wait(lambda: page.run(HAS_COLOUR, "#members td"), "current members")
        page.see("#lost", "No quorum here")
        page.see("#findings", "2 of 3 voters do not answer")
        assert not page.run(HAS_COLOUR, "#queues table")
    finally:
        cluster.resume("n1", "n2")

    page.wait(lambda: page.run(HAS_COLOUR, "#queues table"), "a current table")
    assert not page.texts("#lost")


def test_nothing_is_green_while_all_members_hang_and_one_answer_ends_that(cluster, page):
    cluster.pause("n2", "n3", "n1")
    try:
        page.see("#spare", "no answer")
        assert page.texts("#members .health") == ["unknown"] * 3
        assert "available" not in page.texts("#state")[0]
        assert not page.run(HAS_COLOUR, "#members td")
        first = page.see("#contact", "has not answered for")
        page.wait(lambda: page.texts("#contact") != [first], "a growing time")

        cluster.resume("n1")
        page.see("#spare", "no quorum")
        page.see("#lost", "No quorum here")
    finally:
        cluster.resume("n1", "n2", "n3")


def test_a_draft_keeps_the_page_at_a_hanging_node_until_it_is_back(cluster, page, kv):
    page.click("#create")
    page.type("kept\ue004text")  # Tab
    cluster.pause("n1")
    try:
        page.see("#lost", "Your text stays here.*Open another member")
    finally:
        cluster.resume("n1")

    page.see("#since", "3 of 3 voters available")
    page.click("#save")
    page.see("#key [role=status]", "Saved")
    assert kv.require("kept").text == "text"


def test_the_page_moves_to_a_member_that_was_down_in_the_last_report(cluster, page):
    cluster.kill("n2", "n3")
    page.see("#since", "1 of 3 voters answers")
    cluster.kill("n1")
    page.see("#spare", "no answer")

    cluster.start(["n2", "n3"])

    page.see("#contact", "served by n[23]")
    cluster.start(["n1"])
