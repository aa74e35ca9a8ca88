"""The last drills on the page.

A drill (`raftkv drill`) injects faults into a running cluster. The page is the web interface that every node serves at
`/`.
"""

import time

import pytest

import raftkv
from raftkv.diagnosis.drill_result import KEY
from raftkv.lab.drill.kept_result import updated
from tests.lab.drill.rounds import good_round
from tests.needs import needs


@pytest.mark.long
@needs("chromium", "chromedriver")
def test_an_open_page_shows_both_kinds_of_drills_and_lets_them_age(browser, cluster):
    zones = updated(None, [good_round(zone="a", write_outage_s=None, problems=["too slow"])], 1, "a", now=time.time())
    with raftkv.connect(cluster.endpoint("n1")) as kv:
        kv.put(KEY, zones.to_bytes())
        browser.go(f"http://{cluster.endpoint('n1')}/")
        browser.see("#drill", "Zones: failed.*the outage was not measured")
        kv.put(KEY, updated(zones, [good_round()], 1, "a", now=time.time()).to_bytes())
        browser.wait(lambda: len(browser.texts("#drill figure")) == 2)

        browser.run("const now = Date.now; Date.now = () => now() + 7_300_000")

        browser.see("#drill", "Zones: failed 2 hours")
        browser.see("#drill", "Leader: passed 2 hours")
        kv.delete(KEY)
