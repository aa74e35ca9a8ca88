"""With authentication the page asks for a login, and shows nothing before.

A drill (`raftkv drill`) injects faults into a running cluster. The page is the web interface that every node serves at
`/`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.diagnosis.drill_result import KEY, DrillResult
from raftkv.lab.cluster import LocalCluster
from tests.needs import needs
from tests.server.gateway.http import Http, b64
from tests.server.page.browser import Browser
from tests.support import wait_for

ROOT, BOB = {"name": "root", "password": "<secret>"}, {"name": "bob", "password": "bob"}


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A node with authentication."""
    with LocalCluster.temporary(nodes=1, proxy=False, parent=tmp_path_factory.mktemp("login")) as cluster:
        cluster.up()
        url = f"http://{cluster.endpoint('n1')}"
        http = Http(url)
        http.put_key(b"secret", b"v")
        http.put_key(KEY, DrillResult(at=200.0, passed=True, passed_at=200.0).to_bytes())
        enable_auth(http)
        assert http.post("/v3/kv/range", {"key": b64(b"secret")}).status != 200
        yield url


@pytest.fixture(autouse=True)
def logged_out(request: pytest.FixtureRequest) -> Iterator[None]:
    yield
    if "browser" in request.fixturenames:
        browser = request.getfixturevalue("browser")
        browser.run("sessionStorage.clear()")
        browser.reset()


def enable_auth(http: Http) -> None:
    wait_for(lambda: http.post("/v3/auth/user/add", ROOT).status == 200)
    assert http.post("/v3/auth/user/add", BOB).status == 200
    assert http.post("/v3/auth/role/add", {"name": "root"}).status == 200
    assert http.post("/v3/auth/user/grant", {"user": "root", "role": "root"}).status == 200
    assert http.post("/v3/auth/enable", {}).status == 200


def log_in(browser: Browser, user: dict[str, str]) -> None:
    browser.click("#login input[name=name]")
    browser.type(f"{user['name']}\ue004{user['password']}\ue007")  # Tab, and Enter


def url_of(cluster: LocalCluster, name: str) -> str:
    return f"http://{cluster.endpoint(name)}"


def token_of(browser: Browser) -> str:
    return str(browser.run("return import('/page/login.js').then((login) => login.token())"))


def new_token(url: str) -> str:
    return str(Http(url).post("/v3/auth/authenticate", ROOT).json["token"])


def status_with(token: str, url: str) -> int:
    return (
        Http(url).post("/v3/kv/range", {"key": b64(b"secret"), "serializable": True}, {"Authorization": token}).status
    )


@needs("chromium", "chromedriver")
def test_the_page_asks_for_a_login_with_sufficient_permissions(browser: Browser, guarded: str) -> None:
    browser.go(guarded)
    browser.see("#login", "user")
    assert browser.texts("h1") == ["raftkv"]

    log_in(browser, ROOT | {"password": "wrong"})
    browser.see("#login [role=alert]", r"^Wrong user name or password\.$")
    browser.run("document.querySelector('#login form').reset()")
    log_in(browser, BOB)
    browser.see("#login [role=alert]", "(?s)permission denied.*raftkv user grant-role bob raftkv-monitor")
    log_in(browser, ROOT)

    browser.see("h1", "n1 leads")
    browser.see("#keys li", "secret")
    assert browser.texts("#login") == []


@needs("chromium", "chromedriver")
def test_a_user_for_monitoring_sees_the_cluster_but_no_keys(browser: Browser, guarded: str) -> None:
    http, watcher = Http(guarded), {"name": "watcher", "password": "watcher"}
    login = {"Authorization": http.post("/v3/auth/authenticate", ROOT).json["token"]}
    assert http.post("/v3/auth/role/add", {"name": "raftkv-monitor"}, login).status == 200
    assert http.post("/v3/auth/user/add", watcher, login).status == 200
    assert http.post("/v3/auth/user/grant", {"user": "watcher", "role": "raftkv-monitor"}, login).status == 200

    browser.go(guarded)
    browser.see("#login", "user")
    log_in(browser, watcher)

    browser.see("h1", "n1 leads")
    browser.see("#count", "permission denied.*raftkv role grant-permission")

    readable = {"permType": "READ", "key": b64(b"sec"), "range_end": b64(b"sed")}
    assert http.post("/v3/auth/role/grant", {"name": "raftkv-monitor", "perm": readable}, login).status == 200
    browser.go(guarded)
    browser.see("#count", "watcher may read these")
    browser.click("#keys li button", "sec")
    browser.click("#keys li button", "secret")
    browser.see("#no-change", "watcher may not change this key")
    assert browser.texts("#keys button:disabled") == ["New key", "Edit", "Delete"]


@needs("chromium", "chromedriver")
def test_the_login_can_be_cancelled_and_opened_again(browser: Browser, guarded: str) -> None:
    browser.go(guarded)
    browser.see("#login", "user")
    browser.type("\ue00c")  # Esc

    browser.see("#spare", "not logged in")
    browser.click("#log-in")
    log_in(browser, ROOT)
    browser.see("h1", "n1 leads")


@needs("chromium", "chromedriver")
def test_logging_out_leaves_nothing_of_the_user(browser: Browser, guarded: str) -> None:
    browser.go(f"{guarded}/#keys?key=secret")
    log_in(browser, ROOT)
    browser.see("#key .value", "v")
    assert browser.texts("#user") == ["root"]
    token, other = token_of(browser), new_token(guarded)

    browser.run("document.querySelector('#log-out').focus()")
    browser.hit("Enter")

    browser.see("#login", "user")
    assert "secret" not in browser.run("return document.body.textContent + location")
    assert "root" not in browser.run("return JSON.stringify(sessionStorage)")
    assert [status_with(one, guarded) for one in (token, other)] == [401, 200]


@needs("chromium", "chromedriver")
@pytest.mark.parametrize("is_answered", [False, True])
def test_an_ended_login_keeps_the_draft_but_not_the_stored_value_of_its_conflict(
    browser: Browser, guarded: str, is_answered: bool
) -> None:
    http, root = Http(guarded), {"Authorization": new_token(guarded)}
    http.post("/v3/kv/put", {"key": b64(b"shared"), "value": b64(b"first")}, root)
    browser.go(f"{guarded}/#keys?key=shared")
    log_in(browser, ROOT)
    browser.click("#edit")
    browser.type(" draft")
    http.post("/v3/kv/put", {"key": b64(b"shared"), "value": b64(b"theirs")}, root)
    browser.click("#save")
    assert "- theirs" in browser.question()
    if is_answered:
        browser.answer(yes=False)
        browser.see("#editor", "- theirs")

    http.post("/page/log-out", {}, {"Authorization": token_of(browser)})

    browser.see("#login", "The login has ended")
    browser.click("#cancel-login")
    if not is_answered:
        browser.answer(yes=False)
    browser.see("#editor", "Not saved")
    left = browser.run("return [document.body.textContent, document.querySelector('#editor textarea').value]")
    browser.run("document.querySelector('#editor').remove()")  # A draft would hold up the next test.
    assert ("theirs" in left[0], left[1]) == (False, "first draft")


@needs("chromium", "chromedriver")
def test_back_shows_no_key_of_a_former_login(browser: Browser, guarded: str) -> None:
    browser.go(guarded)
    log_in(browser, ROOT)
    browser.click("#keys li button", "secret")
    browser.click("nav a", "Locks")
    browser.click("nav a", "Leases")
    browser.run("history.back()")
    browser.wait(lambda: browser.url.endswith("#locks?key=secret"), "an earlier place of this login")
    browser.click("#log-out")
    browser.see("#login", "user")

    for steps in (-1, 2):
        browser.run("window.hasMoved = false; onpopstate = () => hasMoved = true; history.go(arguments[0])", steps)
        browser.wait(lambda: browser.run("return window.hasMoved ?? document.readyState === 'complete'"), "the move")
        assert "secret" not in browser.run("return document.body.textContent + location")


@needs("chromium", "chromedriver")
def test_a_log_out_in_the_tab_of_another_member_ends_the_first_tab_too(browser: Browser, tmp_path: Path) -> None:
    """The members sign their other tokens, which could not be revoked."""
    (tmp_path / "key").write_bytes(b"k" * 32)
    flags = ("--auth-token", f"jwt,sign-method=HS256,priv-key={tmp_path / 'key'}")
    with LocalCluster.temporary(proxy=False, flags=flags, parent=tmp_path) as cluster:
        cluster.up()
        url = url_of(cluster, "n1")
        enable_auth(Http(url))
        browser.go(url)
        log_in(browser, ROOT)
        browser.see("h1", "leads")
        browser.click("#create")
        browser.type("secret")
        cluster.pause("n1")
        browser.click("#lost button")
        cluster.resume("n1")
        with browser.opened_tab():
            browser.see("#since", "3 of 3 voters available")
            browser.click("#log-out")
            browser.see("#login", "user")

        browser.see("#login", "The login has ended")
        browser.click("#cancel-login")
        browser.click("#save")
        browser.see("#editor [role=alert]", "not logged in")
        browser.click("#editor button", "Cancel")
        browser.answer(yes=True)
        browser.see("#login", "The login has ended")
        assert Http(url).post("/page/log-out", {}, {"Authorization": new_token(url)}).status == 400


@needs("chromium", "chromedriver")
def test_a_log_out_without_a_quorum_says_so_and_takes_effect_with_the_quorum(browser: Browser, tmp_path: Path) -> None:
    with LocalCluster.temporary(nodes=2, proxy=False, parent=tmp_path) as cluster:
        cluster.up()
        url = url_of(cluster, "n1")
        enable_auth(Http(url))
        browser.go(url)
        log_in(browser, ROOT)
        browser.see("h1", "leads")
        token = token_of(browser)
        cluster.kill("n2")

        browser.click("#log-out")

        assert "not revoked everywhere yet" in browser.answer(yes=False)
        local = new_token(url)
        assert Http(url).post("/page/log-out", {}, {"Authorization": local}).status == 200
        assert [status_with(one, url) for one in (token, local)] == [401, 401]
        cluster.start(["n2"])
        wait_for(lambda: Http(url).post("/page/log-out", {}, {"Authorization": token}).status == 200)
        wait_for(lambda: status_with(token, url_of(cluster, "n2")) == 401)


@needs("chromium", "chromedriver")
def test_no_action_outlives_its_login_but_a_draft_outlives_its_token(browser: Browser, tmp_path: Path) -> None:
    with LocalCluster.temporary(nodes=1, proxy=False, flags=("--enable-drills",), parent=tmp_path) as cluster:
        cluster.up()
        http = Http(f"http://{cluster.endpoint('n1')}")
        writable = {"permType": "READWRITE", "key": b64(b"bob/"), "range_end": b64(b"bob0")}
        http.put_key(b"bob/key", b"old")
        lease = http.post("/v3/lease/grant", {"TTL": 600}).json["ID"]
        for key in (b"bob/session", b"secret"):
            http.post("/v3/kv/put", {"key": b64(key), "lease": lease})
        http.post("/v3/auth/role/add", {"name": "raftkv-monitor"})
        http.post("/v3/auth/role/grant", {"name": "raftkv-monitor", "perm": writable})
        enable_auth(http)
        root = {"Authorization": http.post("/v3/auth/authenticate", ROOT).json["token"]}
        http.post("/v3/auth/user/grant", {"user": "bob", "role": "raftkv-monitor"}, root)

        def end_login() -> None:
            assert http.post("/v3/auth/user/changepw", BOB, root).status == 200

        def version() -> str:
            return str(http.post("/v3/kv/range", {"key": b64(b"bob/key")}, root).json["kvs"][0]["version"])

        browser.go(f"http://{cluster.endpoint('n1')}/#keys?key=bob/key")
        log_in(browser, BOB)
        browser.see("#no-drill", "Drills need the role root")
        assert browser.texts(".drills button:disabled") == ["kill", "hang", "cut off"]
        browser.run("const kill = document.querySelector('.drills button'); kill.disabled = false; kill.click()")
        browser.answer(yes=True)
        browser.see("#said", "permission denied")
        assert browser.texts("#login") == []

        browser.click("nav a", "Leases")
        browser.see("#leases td", "^bob/session$")

        browser.click("#edit")
        browser.type(" draft")
        end_login()
        browser.see("#login", "The login has ended")
        browser.click("#cancel-login")
        assert (browser.texts("#keys li"), browser.texts("#leases")) == ([], [])
        browser.click("#save")
        browser.see("#editor [role=alert]", "not logged in")
        browser.click("#log-in")
        log_in(browser, BOB)
        browser.see("h1", "n1 leads")
        assert version() == "1"
        browser.click("#save")
        browser.see("#key .value", "old draft")

        end_login()
        browser.see("#login", "The login has ended")
        assert "draft" not in browser.run("return document.body.textContent")
        log_in(browser, ROOT)
        browser.see("#user", "root")
        browser.wait(lambda: browser.texts(".drills button:enabled"), "drills for root")
        assert (browser.texts("#key"), version()) == ([], "2")
        assert cluster.pid("n1") is not None


@needs("chromium", "chromedriver")
def test_the_page_accepts_a_login_in_its_address(browser: Browser, guarded: str) -> None:
    """`fetch` refuses relative URLs on such a page."""
    browser.go(guarded.replace("http://", "http://someone:secret@"))

    browser.see("#login", "user")
    log_in(browser, ROOT)

    browser.see("h1", "n1 leads")
    browser.see("#keys li", "secret")


@needs("chromium", "chromedriver")
def test_a_login_survives_a_failover_and_ends_at_both_members(browser: Browser, tmp_path: Path) -> None:
    """The page continues on another member when its own has died."""
    with LocalCluster.temporary(proxy=False, parent=tmp_path) as cluster:
        cluster.up()
        enable_auth(Http(f"http://{cluster.endpoint('n1')}"))
        browser.go(f"http://{cluster.endpoint('n1')}/#elections?key=a/b")
        log_in(browser, ROOT)
        browser.see("h1", "leads")
        token = token_of(browser)
        cluster.kill("n1")

        browser.see("#findings", "n1 is already missing")
        browser.see("h1", "n[23] leads")
        assert browser.texts("#login") == []
        assert re.fullmatch(r"http://[^/]+/#elections\?key=a/b", browser.url)
        browser.see("#key", "a/b")
        assert browser.texts("#user") == ["root"]
        assert token not in browser.run("return document.documentElement.outerHTML") + " ".join(browser.history())

        browser.click("#log-out")
        browser.see("#login", "user")
        cluster.start(["n1"])
        for name in cluster.names:
            wait_for(lambda name=name: status_with(token, url_of(cluster, name)) == 401)
        browser.go(f"http://{cluster.endpoint('n1')}/")
        browser.see("#spare", "not logged in")


@pytest.mark.long
def test_metrics_show_the_last_drill_without_a_login(guarded: str) -> None:
    assert "raftkv_last_drill_passed_timestamp_seconds 200.0" in Http(guarded).get("/metrics").text


@needs("chromium", "chromedriver")
def test_a_login_outlives_a_reload_but_does_not_lie_behind_the_back_button(browser: Browser, guarded: str) -> None:
    browser.go(guarded)
    log_in(browser, ROOT)
    browser.see("#user", "root")
    browser.run("document.querySelector('#user').textContent = ''; location.reload()")
    browser.see("#user", "root")
    browser.go(guarded.replace("127.0.0.1", "localhost"))
    browser.see("#login", "user")

    browser.run("history.back()")

    browser.wait(lambda: "127.0.0.1" in browser.url, "the earlier page")
    browser.see("#login", "user")
    assert "secret" not in browser.run("return document.body.textContent")


@needs("chromium", "chromedriver")
def test_a_log_out_at_a_hanging_member_reaches_another(browser: Browser, tmp_path: Path) -> None:
    with LocalCluster.temporary(proxy=False, parent=tmp_path) as cluster:
        cluster.up()
        enable_auth(Http(url_of(cluster, "n1")))
        browser.go(url_of(cluster, "n1"))
        log_in(browser, ROOT)
        browser.see("#since", "3 of 3 voters available")
        token = token_of(browser)
        cluster.pause("n1")

        browser.click("#log-out")

        wait_for(lambda: status_with(token, url_of(cluster, "n2")) == 401)
        browser.see("#login", "user")
        assert token not in " ".join(browser.history())
        cluster.resume("n1")
