"""The page with slow and cut links, over mutual TLS, and behind nginx.

The page is the web interface that every node serves at `/`.
"""

from __future__ import annotations

import subprocess
from contextlib import contextmanager

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.needs import needs
from tests.server.page.browser import chromium
from tests.server.page.test_other_sites import answers
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

pytestmark = [pytest.mark.long, needs("chromium", "chromedriver")]
COUNT_STEADY_REPORTS = """
    window.steady = 0;
    new MutationObserver(() => {
        const isHealthy = state.dataset.level === "good" && !document.querySelector(".stale, .old");
        if (!isHealthy) steady = 0;
    }).observe(document.body, { subtree: true, attributes: true });
    new MutationObserver(() => { steady += 1 }).observe(document.querySelector("#load svg"), { childList: true })"""
NGINX = """
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server { listen 127.0.0.1:PORT; location / { proxy_pass http://NODE; proxy_buffer_size 1m; proxy_buffers 4 1m; } }
}"""
"""With large buffers, a stream that nginx buffers delivers nothing within a test."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    flags = ("--election-timeout", "2000", "--heartbeat-interval", "200")
    with LocalCluster.temporary(flags=flags, parent=tmp_path_factory.mktemp("networks")) as cluster:
        cluster.up()
        yield cluster


@pytest.fixture
def page(cluster, browser):
    browser.go(f"http://{cluster.endpoint('n1')}/#keys")
    browser.see("#since", "3 of 3 voters available")
    yield browser
    cluster.heal()
    browser.delay(0)
    browser.reset()


@contextmanager
def nginx(directory, node):
    """Yield the URL of a reverse proxy."""
    with servers_in(directory) as servers:
        (port,) = servers.ports(1)
        (directory / "nginx.conf").write_text(NGINX.replace("PORT", str(port)).replace("NODE", node))
        with subprocess.Popen(["nginx", "-p", directory, "-c", "nginx.conf", "-e", "stderr"]) as proxy:
            try:
                wait_for(lambda: answers(port))
                yield f"http://127.0.0.1:{port}"
            finally:
                proxy.kill()


def test_a_slow_but_healthy_cluster_does_not_flicker(cluster, page):
    """An overloaded host can really stall, so one steady run of reports is enough."""
    cluster.delay(0.5)
    page.delay(1)

    page.run(COUNT_STEADY_REPORTS)

    page.wait(lambda: page.run("return steady") >= 6, "six reports without a change of colour")


def test_a_node_that_is_cut_off_shows_no_quorum_and_offers_another_member(cluster, page):
    cluster.partition("n1|n2,n3")

    page.see("#spare", "no quorum")
    page.see("#keys h2", "Not up to date: no quorum")
    page.see("#lost", "cut off from a member that is running.*Open another member")

    cluster.heal()
    page.see("#spare", r"1\s+more may fail")
    page.wait(lambda: not page.texts("#lost"), "no notice")


def test_the_majority_shows_a_member_that_is_cut_off_and_stays_current(cluster, page):
    cluster.partition("n3|n1,n2")

    page.see("#since", "2 of 3 voters available")
    with raftkv.connect(cluster.endpoint("n1"), timeout=WAIT_S) as kv:
        kv.put("majority", "")

    page.see("#keys li", "majority")
    page.see("#spare", r"0\s+more may fail")


@needs("nginx")
def test_behind_nginx_the_page_is_live_and_leaves_a_dead_node(cluster, browser, tmp_path):
    with nginx(tmp_path, cluster.endpoint("n1")) as url, raftkv.connect(cluster.endpoint("n2"), timeout=WAIT_S) as kv:
        browser.go(f"{url}/#keys")
        browser.see("#contact", "served by n1")
        first = kv.put("proxied", "a\nb\nc").revision
        kv.put("proxied", "x\nb\ny")
        browser.click("#keys li button", "proxied")
        browser.click(f"#version-{first}")
        browser.see("#key .value", r"^- a\n\+ x\n  b\n- c\n\+ y")

        cluster.kill("n1")

        browser.see("#contact", "served by n[23]")
        browser.see("#key .value", "^x")
    cluster.start(["n1"])


@needs("openssl", "pk12util")
def test_over_mutual_tls_the_page_saves_and_leaves_a_hanging_node(tmp_path):
    with LocalCluster.temporary(proxy=False, tls=True, parent=tmp_path) as cluster:
        cluster.up()
        with chromium(certificates=cluster.certificates) as page:
            page.go(f"{cluster.endpoint('n1')}/#keys")
            page.see("#since", "3 of 3 voters available")
            page.click("#create")
            page.type("mutual\ue004text")  # Tab
            page.click("#save")
            page.see("#key [role=status]", "Saved")

            cluster.pause("n1")

            page.see("#contact", "served by n[23]")
            page.see("#since", "2 of 3 voters available")
            page.see("#key .value", "text")
            cluster.resume("n1")
