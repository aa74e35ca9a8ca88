"""The page of a cluster in several zones.

The page is the web interface that every node serves at `/`.
"""

from __future__ import annotations

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.needs import needs


@pytest.mark.long
@needs("chromium", "chromedriver")
def test_the_page_groups_members_by_zone_also_while_one_is_down(browser, tmp_path):
    with LocalCluster.temporary(nodes=5, zones=["a", "b", "<i>c", "A", "b"], proxy=False, parent=tmp_path) as cluster:
        cluster.up()
        browser.go(f"http://{cluster.endpoint('n1')}/")
        browser.see("[data-level=good] #zones", "ny one of the zones <i>c, a and b may fail")

        cluster.kill("n3")

        browser.see("[data-level=critical] #zones", "loss of zone a or b would stop the cluster")
        browser.see("#spare", r"1\s+more may fail")
        browser.see("#leading h1", "Zone <i>c is down · n. leads")
        browser.see("tr.zone", "Zone <i>c is down")
        browser.see("tr.zone", "Zone a its loss would stop the cluster")
        rows = browser.texts("tr.zone b, #members .name")
        assert rows == ["Zone <i>c", "n3", "Zone a", "n1", "n4", "Zone b", "n2", "n5"]
        probe = f"http://{cluster.endpoint('n3')}/page/icon.svg"  # While no leader is known, the page looks for n3.
        assert [error for error in browser.console_errors() if not error.startswith(probe)] == []
