"""No section of the live page says more than it knows."""

from __future__ import annotations

import pytest

import raftkv
from tests.needs import needs
from tests.support import WAIT_S

pytestmark = [pytest.mark.long, needs("chromium", "chromedriver")]
SHOW_BACKUP = """
    return import("/page/backup.js").then(({ showBackup }) => {
        showBackup({ archives: [{ archive: "a", stored_at: 1, behind_ms: 0, silent_ms: 0, problems: [], ...arguments[0] }] });
        return document.querySelector("#backup .result").innerText;
    })"""
LOSE_ANSWERS = """
    const real = fetch;
    fetch = async (url, options) => {
        const answer = await real(url, options);
        return url.endsWith("retry-all") ? new Response('{"retried": 2, "ski', answer) : answer;
    }"""
ANOTHER_MEMBER_ANSWERS = "Image = class { set src(_) { this.onload() } removeAttribute() {} }"


@pytest.fixture
def page(cluster, browser):
    browser.go(f"http://{cluster.endpoint('n1')}/")
    browser.see("#since", "3 of 3 voters available")
    yield browser
    browser.reset()


def test_a_backup_with_a_problem_promises_nothing_and_a_silent_one_says_so(page):
    healthy, troubled, silent = (
        page.run(SHOW_BACKUP, one) for one in ({}, {"problems": ["gone"]}, {"silent_ms": 15e3})
    )

    assert ("at most" in healthy, "might have stopped" in healthy) == (True, False)
    assert ("at most" in troubled, "unknown" in troubled) == (False, True)
    assert "has not reported for 15 seconds" in silent


def test_retrying_all_without_an_answer_names_no_exact_number(cluster, page):
    with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as kv:
        kv.put_many({f"lost/failed/{number:016x}-00000000": "" for number in range(2)})
    page.click("nav a", "Queues")
    page.click("#queues td button")
    page.run(LOSE_ANSWERS)

    page.click("#retry-all")
    page.answer(yes=True)

    page.see("#retried", "at least 0 jobs.*unknown whether more were retried")


def test_members_that_refuse_connections_are_not_called_dead_and_not_forced_out_if_they_run(cluster, page):
    """For the remaining member, a kill looks like a firewall."""
    cluster.kill("n2", "n3")
    try:
        page.see("#findings", "--force-new-cluster")
        page.see("#elections", "refuses connections: it is down, or behind a firewall")
        assert not [one for one in page.texts("#elections p, #elections summary") if "died" in one]

        page.run(ANOTHER_MEMBER_ANSWERS)

        page.see("#lost", "cut off from a member that is running")
        assert "--force-new-cluster" not in page.texts("main")[0]
    finally:
        cluster.start(["n2", "n3"])


def test_a_page_that_reaches_no_other_member_names_the_command(cluster, page):
    cluster.kill("n2", "n3", "n1")

    page.see("#lost", "reaches no other member.*raftkv page")
