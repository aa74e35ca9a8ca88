"""`raftkv page` lends its credential only to a browser that has opened the printed address.

`running` has one member with a secret.
"""

from __future__ import annotations

import json
import re
import socket
import stat
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.cli.page.relays import relay
from tests.secret.members import command
from tests.server.gateway.http import Http, b64
from tests.server.page.test_login import BOB, ROOT, enable_auth
from tests.support import wait_for

pytestmark = pytest.mark.long
PUT = ("POST", "/v3/kv/put", {"key": b64(b"shop/written"), "value": b64(b"v")})
MONITOR = ("--role=raftkv-monitor", "--prefix=shop/")


@pytest.fixture(scope="module")
def as_root(running):
    with relay(running.with_secret, f"--endpoints={running.endpoints}") as found:
        yield found.enter()


def test_an_address_works_once_and_is_followed_by_another(running):
    with relay(running.with_secret, f"--endpoints={running.endpoints}") as page:
        assert page.token_at(page.address, Sec_Purpose="prefetch") == ""
        assert page.token_at(page.address, Host="other.test") == ""
        assert page.token_at(page.address.partition("?")[0]) == ""

        assert page.token_at(page.address) != ""
        assert page.token_at(page.address) == ""
        assert page.token_at(page.next_address()) != ""


@pytest.mark.parametrize("token", ["", "wrong", "é"])
def test_without_the_token_only_the_files_are_served(running, as_root, token):
    requests = [PUT, ("GET", "/page/live"), ("POST", "/page/user"), ("POST", "/page/log-out"), ("GET", "/metrics")]

    assert {as_root.ask(*one, Authorization=token)[0] for one in requests} == {401}
    status, index = as_root.ask("GET", "/", Authorization=token)
    assert (status, 'data-token=""' in index) == (200, True)
    assert running.as_root("get", "shop/written") == ""
    assert as_root.ask("POST", "/page/user") == (200, '{"user": "root"}')


def test_any_local_port_is_accepted_but_no_other_name_and_no_preflight(as_root):
    hosts = ("localhost:1", "127.0.0.1", "[::1]:2", "other.test", "localhost.other.test", "")

    assert [as_root.ask("POST", "/page/folder", {}, Host=host)[0] for host in hosts] == [200] * 3 + [421] * 3
    assert as_root.ask("OPTIONS", "/v3/kv/put", Origin="http://other.test")[0] == 501


def test_malformed_requests_are_refused(as_root):
    assert as_root.ask("POST", "/page/folder", Content_Length="-1")[0] == 400
    assert as_root.ask("GET", "/page/../metrics")[0] == 404


def test_a_log_out_ends_the_token_and_its_streams(running):
    with relay(running.with_secret, f"--endpoints={running.endpoints}") as page:
        reports = page.enter().reports()
        next(reports)

        assert page.ask("POST", "/page/log-out")[0] == 200

        assert page.ask(*PUT)[0] == 401
        assert len(list(reports)) < 30
        assert page.token_at(page.next_address()) not in ("", page.token)


def test_the_browser_gets_its_address_in_a_private_file(running, tmp_path):
    browser = tmp_path / "browser"
    browser.write_text(f'#!/bin/sh\necho "$@" > {tmp_path}/new && mv {tmp_path}/new {tmp_path}/arguments\n')
    browser.chmod(0o700)
    with relay(running.with_secret, f"--endpoints={running.endpoints}", BROWSER=str(browser)) as page:
        wait_for((tmp_path / "arguments").exists)
        file = Path((tmp_path / "arguments").read_text().strip().removeprefix("file://"))

        assert stat.S_IMODE(file.parent.stat().st_mode) == 0o700
        assert page.token_at(re.search(r'url=(.*)"', file.read_text())[1]) != ""
    assert not file.exists()


def test_a_login_without_the_role_and_a_port_in_use_get_one_line(running):
    refused = command("--login", running.login("shop", "--prefix=shop/"), "page")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        crowded = command("--login", running.login("ann", *MONITOR), "page", "--port", port)

    assert (refused.returncode, refused.stdout, crowded.returncode) == (1, "", 1)
    assert re.fullmatch(r"Error: the page needs the role raftkv-monitor, which shop\.\w+ lacks; .*\n", refused.stderr)
    assert re.fullmatch(rf"Error: cannot listen on 127.0.0.1:{port}: .*\n", crowded.stderr)


def test_a_revoked_login_is_refused_until_its_file_is_replaced(running):
    file, newer = running.login("old", *MONITOR), running.login("new", *MONITOR)
    read = ("POST", "/v3/kv/range", {"key": b64(b"shop/a")})
    with relay("--login", file) as page:
        assert page.enter().ask(*read)[0] == 200
        assert page.ask("POST", "/v3/kv/range", {"key": b64(b"other")})[0] == 403

        running.as_root("login", "revoke", file.stem)
        assert page.ask(*read)[0] == 401
        newer.replace(file)

        wait_for(lambda: page.ask(*read)[0] == 200)
        assert json.loads(page.ask("POST", "/page/user")[1]) == {"user": newer.stem}


def test_a_password_renews_its_token_until_it_is_changed(tmp_path):
    with LocalCluster.temporary(nodes=1, proxy=False, parent=tmp_path) as cluster:
        cluster.up()
        http, endpoints = Http(f"http://{cluster.endpoint('n1')}"), f"--endpoints={cluster.endpoint('n1')}"
        enable_auth(http)

        def set_password(password):
            root = {"Authorization": http.post("/v3/auth/authenticate", ROOT).json["token"]}
            assert http.post("/v3/auth/user/changepw", ROOT | {"password": password}, root).status == 200

        assert "user grant-role bob" in command(endpoints, f"--user=bob:{BOB['password']}", "page").stderr
        with relay(endpoints, f"--user=root:{ROOT['password']}") as page:
            first = json.loads(page.enter().ask(*PUT)[1])["header"]["revision"]
            set_password(ROOT["password"])  # This ends all tokens.
            assert int(json.loads(page.ask(*PUT)[1])["header"]["revision"]) == int(first) + 1

            set_password("another")
            assert page.ask(*PUT)[0] == 401
