"""A confirmation needs a new, deliberate action on something visible, and acts on what was shown.

A drill (`raftkv drill`) injects faults into a running cluster. The page is the web interface that every node serves at
`/`.
"""

from __future__ import annotations

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.needs import needs
from tests.support import WAIT_S, wait_for

pytestmark = [pytest.mark.long, needs("chromium", "chromedriver")]
IS_IN_VIEW = """
    const box = document.querySelector(arguments[0]).getBoundingClientRect();
    return box.top >= 0 && box.left >= 0 && box.bottom <= innerHeight && box.right <= innerWidth"""
PRESSES_AT_ONCE = """
    const dialog = document.querySelector("#question");
    const press = () => dialog.open && document.querySelector("#yes").click();
    new MutationObserver(press).observe(dialog, { attributeFilter: ["open"] })"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("confirmation")
    with LocalCluster.temporary(nodes=1, proxy=False, flags=("--enable-drills",), parent=directory) as cluster:
        cluster.up()
        yield cluster


@pytest.fixture(scope="module")
def kv(cluster):
    with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as client:
        yield client


@pytest.fixture
def visit(cluster, browser):
    browser.reset()
    yield lambda fragment: browser.go(f"http://{cluster.endpoint('n1')}/#{fragment}")
    browser.resize(1280, 900)
    assert browser.console_errors() == []


def confirm_by_keyboard(browser):
    question = browser.question()
    while browser.run("return document.activeElement.id") != "yes":
        browser.hit("Tab")
    browser.hit("Enter")
    return question


def fail(jobs, job_id, error):
    jobs.put("", id=job_id)
    jobs.get(timeout=WAIT_S).fail(error, retry=False)


def test_no_repeated_key_confirms_a_conflict_and_each_change_needs_its_own_answer(kv, browser, visit):
    kv.put("twice", "first")
    visit("keys?key=twice")
    browser.click("#edit")
    browser.type(" mine")
    kv.put("twice", "theirs")

    browser.hit("Enter", control=True)
    browser.question()
    browser.hit("Enter", control=True)
    browser.hit("Enter")
    browser.run("document.querySelector('#yes').focus()")
    browser.hit("Enter", is_held=True)

    assert "- theirs" in browser.question()
    kv.put("twice", "later", ttl=7200)
    confirm_by_keyboard(browser)
    browser.see("#question", r"(?s)would expire in (1 hour 5\d minutes|2 hours).*- later")
    confirm_by_keyboard(browser)
    browser.see("#key [role=status]", "Saved")
    assert kv.get("twice").text == "first mine"


def test_neither_a_second_enter_nor_an_early_press_empties_an_existing_key(kv, browser, visit):
    kv.put("taken", "value")
    visit("keys")
    browser.click("#create")
    browser.run(PRESSES_AT_ONCE)
    browser.type("taken")

    browser.hit("Enter")
    assert "exists already" in browser.question()
    browser.hit("Enter")
    browser.hit("Escape")
    browser.see("#editor [role=alert]", "exists already")
    browser.hit("Enter", control=True)

    assert "exists already" in browser.answer(yes=False)
    assert kv.get("taken").text == "value"


@pytest.mark.parametrize("width", [390, 1400])
def test_the_conflict_of_a_long_value_is_in_view_with_its_buttons(kv, browser, visit, width):
    kv.put("long", "mine\n" * 30)
    browser.resize(width, 600)
    visit("keys?key=long")
    browser.click("#edit")
    kv.put("long", "theirs\n" * 30)

    browser.click("#save")

    browser.question()
    assert [browser.run(IS_IN_VIEW, part) for part in ("#asked", "#no", "#yes")] == [True] * 3


def test_restoring_a_permanent_version_says_that_a_later_ttl_stays(kv, browser, visit):
    permanent = kv.put("mode", "old").revision
    kv.put("mode", "new", ttl=47.5 * 3600)
    visit("keys?key=mode")
    browser.click(f"#version-{permanent}")

    browser.click("#restore")

    assert "would expire in 1 day 23 hours" in confirm_by_keyboard(browser)
    browser.see("#key", "was restored")


def test_a_retry_acts_on_the_job_that_was_shown_and_leaves_the_focus_beside_it(kv, browser, visit):
    jobs = kv.queue("shown")
    for job_id in "abc":
        fail(jobs, job_id, "first")
    visit("queues")
    browser.click("#queues td button", "3")
    browser.point(0, 0)
    browser.see("#failed li", "^c")
    browser.run("window.outdated = document.querySelector('#failed li button')")
    jobs.delete("c")
    fail(jobs, "c", "second")

    browser.run("outdated.click()")
    browser.see("#retried", "c was not retried")
    browser.see("#failed summary", "second")
    browser.run("document.querySelector('#failed li[data-key^=b] button').focus()")
    browser.hit("Enter")
    browser.hit("Enter")

    browser.wait(lambda: browser.texts("#failed li b") == ["c", "a"], "one job less")
    assert (browser.texts("#failed li:focus b"), jobs.counts()["waiting"]) == (["a"], 1)


def test_the_result_of_a_drill_clears(browser, visit):
    visit("members")
    browser.run("""
        const result = document.querySelector("#said");
        window.results = [];
        new MutationObserver(() => results.push(result.textContent)).observe(result, { childList: true })""")

    browser.click(".drills button", "cut off")
    browser.answer(yes=True)

    browser.wait(lambda: browser.run("return results.at(-1) === ''"), "an empty result")
    assert browser.run("return results.at(-2)") == "n1 is cut off from the other members for 8 seconds"


def test_a_fault_that_would_stop_the_cluster_needs_a_confirmation(cluster, browser, visit):
    visit("members")
    browser.click(".drills button", "kill")
    assert "Stop the cluster?" in browser.answer(yes=False)
    assert browser.texts("#said") == [""]

    browser.click(".drills button", "kill")
    browser.answer(yes=True)

    wait_for(lambda: cluster.pid("n1") is None)
    browser.reset()
    cluster.start(["n1"])
