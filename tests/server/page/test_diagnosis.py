"""The page and the doctor beside real faults. `tests/sim/minority/test_diagnosis.py` has all combinations.

The doctor is the health check `raftkv doctor`. The page is the web interface that every node serves at `/`.
"""

import pytest

import raftkv
from raftkv.cli.diagnosis.reports import Reports
from raftkv.cli.options import Settings
from raftkv.diagnosis.doctor.summary import examine
from raftkv.errors import ResourceExhausted
from raftkv.lab.cluster import LocalCluster
from tests.needs import needs

pytestmark = [pytest.mark.long, needs("chromium", "chromedriver")]
QUOTA_BYTES = 3_000_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    flags, parent = ("--quota-backend-bytes", str(QUOTA_BYTES)), tmp_path_factory.mktemp("diagnosis")
    with LocalCluster.temporary(zones=["a", "b", "c"], flags=flags, parent=parent) as cluster:
        cluster.up()
        yield cluster


@pytest.fixture
def page(cluster, browser):
    browser.go(f"http://{cluster.endpoint('n1')}/")
    browser.see("[data-level=good] #since", "3 of 3 voters available")
    return browser


def doctor(cluster):
    with Reports(Settings(endpoints=(cluster.endpoint("n1"),))) as reports:
        return examine(reports.ask())


def test_the_page_of_a_member_that_is_cut_off_calls_no_zone_down_and_offers_no_force(cluster, page):
    cluster.partition("n1|n2,n3")
    try:
        page.see("[data-level=critical] h1", "^n1 is cut off or alone$")
        page.see("#elections", "according to n1, there has been no leader since")
        (text,) = page.texts("main")
    finally:
        cluster.heal()

    assert "recovery.md#a-quorum-is-lost-for-good" in text
    assert "is down" not in text
    assert "--force-new-cluster" not in text


@pytest.mark.parametrize(("paused", "finding"), [("n2 n3", "2 of 3 voters do not answer"), ("n3", "n3 is already")])
def test_the_page_and_the_doctor_give_the_same_advice_for_paused_members(cluster, page, paused, finding):
    cluster.pause(*paused.split())
    try:
        found = next(one for one in doctor(cluster) if one.check == "quorum")
        page.see("#findings", finding)

        assert finding in found.what
        assert "paused" in found.mend
        assert found.mend in page.texts("#findings code")
    finally:
        cluster.resume(*paused.split())


def test_a_member_that_died_is_listed_at_the_time_of_its_death(cluster, page):
    victim = next(name for name in ("n2", "n3") if name != cluster.wait_for_leader())
    find = "return [...document.querySelectorAll('#elections p')].find((p) => p.innerText.includes(arguments[0]))"
    cluster.kill(victim)
    died_at = page.wait(lambda: page.run(f"{find}?.firstChild.title", f"{victim} died; it has not"))

    cluster.start([victim])

    back_at = page.wait(lambda: page.run(f"{find}?.firstChild.title", f"{victim} died; back"))
    assert back_at == died_at


def test_the_top_is_red_while_a_full_store_refuses_puts(cluster, page):
    with raftkv.connect(cluster.endpoint("n1")) as kv, pytest.raises(ResourceExhausted):
        list(map(kv.put, map(str, range(100)), [bytes(QUOTA_BYTES // 20)] * 100))

    page.see("[data-level=critical] #spare", "puts are refused")
    page.see("#members .health", "refuses puts")
