"""A page of `raftkv page` outlives each member. The browser has no certificate, and accepts no unknown one."""

from __future__ import annotations

import signal
from contextlib import closing

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.cli.page.relays import relay
from tests.needs import needs
from tests.server.gateway.http import b64
from tests.server.page.browser import chromium
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long


@needs("chromium", "chromedriver")
def test_one_page_outlives_the_kill_and_the_restart_of_each_member(site):
    members = {member.name: member for member in site.add(3)}
    site.start_all(site.with_secret)
    login = site.login("ann", "--role=raftkv-monitor", "--prefix=shop/")
    with relay("--login", login, f"--endpoints={members['n1'].endpoint}") as command, chromium() as page:
        page.go(command.address)
        page.see("#user", login.stem)
        page.click("#create")
        page.type("shop/draft\ue004kept")  # Tab
        unharmed = set(members)
        while unharmed:
            page.see("#since", "3 of 3 voters available")
            serving = page.see("#contact", "served by").split()[-1]
            name = serving if serving in unharmed else min(unharmed)
            unharmed.remove(name)

            members[name].stop(kill=True)

            page.see("#since", "2 of 3 voters available")
            page.see("#contact", f"served by (?!{name})")
            members[name].start(site.initial_cluster, site.with_secret).wait()

        page.see("#since", "3 of 3 voters available")
        hanging = members[page.see("#contact", "served by").split()[-1]]
        hanging.process.send_signal(signal.SIGSTOP)
        page.see("#contact", f"served by (?!{hanging.name})")
        page.see("#since", "2 of 3 voters available")
        page.click("#save")
        page.see("#key [role=status]", "Saved")
        assert command.address.partition("?")[0].startswith(page.url.partition("#")[0])


@needs("chromium", "chromedriver")
def test_a_second_tab_shares_the_login_and_its_end(running):
    with relay(running.with_secret, f"--endpoints={running.endpoints}") as command, chromium() as page:
        page.go(f"http://127.0.0.1:{command.port}/")
        page.see("#contact", "open the last address that raftkv page has printed")
        with page.tab():
            page.go(command.address)
            page.see("#user", "root")
        page.see("#since", "1 of 1 voter")
        with page.tab():
            page.go(f"http://127.0.0.1:{command.port}/#keys")
            page.see("#since", "1 of 1 voter")
            page.click("#log-out")
            page.see("#spare", "not logged in")

        page.see("#spare", "not logged in")
        assert (page.texts("#login"), page.texts("#members td")) == ([], [])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster.temporary(parent=tmp_path_factory.mktemp("relayed")) as cluster:
        cluster.up()
        yield cluster


def test_a_member_that_is_cut_off_is_left_for_one_with_a_quorum(cluster):
    with relay(f"--endpoints={','.join(cluster.endpoints.values())}") as command:
        reports = command.enter().reports()
        assert next(reports)["by"] == "n1"

        cluster.partition("n1|n2,n3")

        wait_for(lambda: next(reports, None) is None, "the end of the stream")
        cluster.heal()
        assert next(command.reports())["by"] != "n1"


def test_a_write_at_a_hanging_member_is_reported_as_unanswered_and_not_repeated(cluster):
    endpoints = list(cluster.endpoints.values())
    put = ("POST", "/v3/kv/put", {"key": b64(b"once"), "value": b64(b"v")})
    with relay(f"--endpoints={','.join(endpoints)}") as command, raftkv.connect(endpoints[1:], timeout=WAIT_S) as kv:
        kv.put("ready", "")
        with closing(command.enter().reports()) as reports:
            next(reports)
            command.ask("POST", "/page/folder", {})  # The write uses this connection, and so needs no probe.
            cluster.pause("n1")
            status, text = command.ask(*put)

        assert (status, text) == (502, f"{endpoints[0]} has not answered.\n")
        assert next(command.reports())["by"] != "n1"
        assert kv.get("once") is None
        cluster.resume("n1")
