"""Other web sites can neither read nor write, and the flags that widen or narrow this have their effect.

The page is the web interface that every node serves at `/`.
"""

from __future__ import annotations

import subprocess
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest

import raftkv
from raftkv.server.gateway.routes import routes
from tests.needs import needs
from tests.server.gateway.http import Http, b64
from tests.server.page.browser import chromium
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long
in_browser = needs("chromium", "chromedriver")

SECRET = {"key": b64(b"secret")}
FETCH = """
    const [url, options] = arguments;
    return fetch(url, options).then(async (answer) => [answer.status, await answer.text()], () => [-1, ""])"""


@pytest.fixture(scope="module")
def browser():
    with chromium("--host-resolver-rules=MAP *.test 127.0.0.1") as found:
        yield found


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """The port of a web server with an empty page."""
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path_factory.mktemp("site"))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield server.server_port
        server.shutdown()


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    with servers_in(tmp_path_factory.mktemp("sites")) as started:
        yield started


def start(servers, name, *flags):
    node = servers.start(*flags, data_dir=servers.directory / name).ready()
    with raftkv.connect(node.endpoint, timeout=WAIT_S) as kv:
        kv.put("secret", "sesame")
    return node


def secret_in(node):
    with raftkv.connect(node.endpoint, timeout=WAIT_S) as kv:
        item = kv.get("secret")
        return item and item.value


def posting(value, **options):
    return {"method": "POST", "body": f'{{"key": "{value["key"]}"}}', **options}


@pytest.fixture(scope="module")
def metrics_port(servers):
    return servers.ports(1)[0]


@pytest.fixture(scope="module")
def default(servers, metrics_port):
    return start(servers, "default", "--listen-metrics-urls", f"http://127.0.0.1:{metrics_port}")


@pytest.fixture(scope="module")
def listing(servers, site):
    return start(servers, "listing", "--cors", f"HTTP://Tool.test:{site}/", "--host-whitelist", "page.test")


@in_browser
@pytest.mark.parametrize("site_host", ["127.0.0.1", "other.test"])
@pytest.mark.parametrize("node_host", ["127.0.0.1", "localhost", "node.test"])
def test_another_origin_can_neither_read_nor_write(browser, site, default, site_host, node_host):
    url = f"http://{node_host}:{default.client_port}"
    browser.go(f"http://{site_host}:{site}/")

    assert browser.run(FETCH, f"{url}/v3/kv/range", posting(SECRET)) == [-1, ""]
    assert browser.run(FETCH, f"{url}/metrics", {}) == [-1, ""]
    for options in ({}, {"mode": "no-cors", "referrerPolicy": "no-referrer"}, {"headers": {"Raftkv-Page": "1"}}):
        browser.run(FETCH, f"{url}/v3/kv/deleterange", posting(SECRET, **options))

    assert secret_in(default) == b"sesame"


@in_browser
def test_a_site_that_points_its_name_at_the_node_gets_nothing(browser, default, metrics_port):
    """After DNS rebinding, the site's scripts have the origin of this address."""
    browser.go(f"http://other.test:{default.client_port}/nothing")
    disguise = {"headers": {"User-Agent": "curl", "Accept-Language": "", "Raftkv-Page": "1"}}

    statuses = [browser.run(FETCH, path, posting(SECRET, **disguise))[0] for path in routes() if "/kv/" in path]
    statuses += [browser.run(FETCH, path, disguise)[0] for path in ("/metrics", "/health", "/version", "/page/live")]
    browser.go(f"http://other.test:{metrics_port}/nothing")
    statuses += [browser.run(FETCH, "/metrics", disguise)[0]]

    assert set(statuses) == {403}
    assert secret_in(default) == b"sesame"


@in_browser
def test_a_link_on_another_site_opens_the_metrics(browser, site, default):
    browser.go(f"http://other.test:{site}/")

    browser.run("location = arguments[0]", f"http://{default.endpoint}/metrics")

    browser.see("body", "etcd_server_has_leader")


@in_browser
def test_a_site_in_cors_reads_and_writes_in_a_browser(browser, site, listing):
    url, preflighted = f"http://{listing.endpoint}/v3/kv", {"headers": {"Content-Type": "application/json"}}
    browser.go(f"http://tool.test:{site}/")
    assert b64(b"sesame") in browser.run(FETCH, f"{url}/range", posting(SECRET, **preflighted))[1]
    assert browser.run(FETCH, f"{url}/put", posting({"key": b64(b"new")}))[0] == 200

    browser.go(f"http://other.test:{site}/")
    assert browser.run(FETCH, f"{url}/range", posting(SECRET)) == [-1, ""]


@in_browser
@needs("haproxy")
def test_the_page_works_behind_a_proxy_that_changes_the_host(browser, servers, listing, tmp_path):
    (port,) = servers.ports(1)
    (tmp_path / "haproxy.cfg").write_text(
        "listen page\n mode http\n timeout connect 20s\n timeout client 20s\n timeout server 20s\n"
        f" bind 127.0.0.1:{port}\n http-request set-header Host {listing.endpoint}\n server node {listing.endpoint}\n"
    )
    with subprocess.Popen(["haproxy", "-db", "-f", tmp_path / "haproxy.cfg"]) as proxy:
        try:
            wait_for(lambda: answers(port))
            browser.go(f"http://page.test:{port}/#keys?key=secret")
            browser.see("#key", "sesame")
            browser.see("#keys", "secret")
        finally:
            browser.reset()
            proxy.terminate()


def answers(port):
    try:
        return Http(f"http://127.0.0.1:{port}").get("/version").status == 200
    except ConnectionRefusedError:
        return False


def test_every_route_refuses_another_origin(default):
    http, origin = Http(f"http://{default.endpoint}"), {"Origin": "http://127.0.0.1:1"}

    found = [http.post(path, {}, origin) for path in routes()]
    found += [http.ask(method, "/metrics", None, origin) for method in ("GET", "POST", "OPTIONS")]

    assert {one.status for one in found} == {403}
    assert not any("access-control-allow-origin" in one.headers for one in found)
    assert found[0].text == "cross-site requests are not allowed; --cors allows an origin\n"


@pytest.mark.parametrize(
    "headers",
    [
        {},
        {"User-Agent": "Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4"},
        {"User-Agent": "node", "Accept-Language": "*", "Sec-Fetch-Mode": "cors"},
    ],
)
def test_programs_use_json_at_any_host_name(default, headers):
    http, headers = Http(f"http://{default.endpoint}"), {"Host": "any.test", **headers}

    assert http.post("/v3/kv/range", SECRET, headers).json["count"] == "1"
    assert http.ask("GET", "/version", None, headers).status == 200


@pytest.mark.parametrize(("host", "status"), [("page.test:1", 200), ("127.0.0.1", 200), ("any.test", 421)])
def test_with_a_whitelist_programs_are_refused_at_other_names(listing, host, status):
    assert Http(f"http://{listing.endpoint}").post("/v3/kv/range", SECRET, {"Host": host}).status == status


@pytest.mark.parametrize(("path", "status"), [("/health?serializable=true", 200), ("/livez", 200), ("/metrics", 421)])
def test_with_a_whitelist_balancers_check_the_health_at_any_name(listing, path, status):
    assert Http(f"http://{listing.endpoint}").ask("GET", path, None, {"Host": "any.test"}).status == status


def test_a_star_in_cors_allows_every_origin_except_at_the_pages_own_paths(servers):
    http = Http(f"http://{start(servers, 'open', '--cors', '*').endpoint}")

    answer = http.post("/v3/kv/range", SECRET, {"Origin": "http://other.test"})

    assert (answer.status, answer.headers["access-control-allow-origin"]) == (200, "*")
    assert http.post("/page/folder", {}, {"Origin": "http://other.test"}).status == 403


@pytest.mark.parametrize("origin", ["tool.test", "http://tool.test/path", "null", "http://*.test"])
def test_a_malformed_origin_stops_the_start(servers, origin):
    assert servers.start("--cors", origin).refusal(2).startswith(f"--cors: {origin!r} is not an origin")


def test_without_the_gateway_only_grpc_and_monitoring_are_served(servers):
    node = start(servers, "closed", "--enable-grpc-gateway=false")
    http = Http(f"http://{node.endpoint}")

    assert {http.post(path, SECRET).status for path in (*routes(), "/page/folder", "/page/search")} == {404}
    assert [http.get(path).status for path in ("/", "/health", "/metrics", "/version")] == [404, 200, 200, 200]
    assert secret_in(node) == b"sesame"
