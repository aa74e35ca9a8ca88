"""Which requests count as those of another web site."""

from __future__ import annotations

import pytest

from raftkv.config import ServerConfig
from raftkv.pb import rpc_pb2
from raftkv.server.site_guard import CROSS_SITE, SiteGuard

GUARD = SiteGuard(
    ServerConfig(host_whitelist=("page.example", "*")),
    lambda: [rpc_pb2.Member(clientURLs=["http://db1.internal:2379", "https://10.0.0.1:2379"])],
)


@pytest.mark.parametrize(
    "host",
    ["127.0.0.1:2379", "10.9.9.9", "[::1]:2379", "localhost:1", "db1.internal:2379", "DB1.internal.", "page.example"],
)
def test_a_browser_may_use_addresses_and_the_clusters_host_names(host: str) -> None:
    assert GUARD.refusal({"host": host, "origin": f"http://{host}"}, is_navigation=False) == ""


@pytest.mark.parametrize(
    "host", ["", "evil.example", "db1.internal.evil.example:2379", "127.0.0.1.evil.example", "[", "*"]
)
def test_a_browser_is_refused_under_a_foreign_host_name(host: str) -> None:
    """With DNS rebinding, such a name can resolve to this node."""
    assert "is not a name of this cluster" in GUARD.refusal({"host": host}, is_navigation=True)


@pytest.mark.parametrize(
    "headers",
    [
        {"origin": "http://evil.example"},
        {"origin": "null"},
        {"origin": "http://10.0.0.1:9999"},
        {"origin": "http://page.example"},
        {"sec-fetch-site": "cross-site"},
        {"sec-fetch-site": "same-site", "raftkv-page": "1"},
    ],
)
def test_requests_of_other_sites_are_refused_except_links(headers: dict[str, str]) -> None:
    asked = {"host": "10.0.0.1:2379"} | headers

    assert GUARD.refusal(asked, is_navigation=False) == CROSS_SITE
    assert GUARD.refusal(asked, is_navigation=True) == ""


def test_behind_a_proxy_that_changes_the_host_the_name_in_the_origin_is_checked() -> None:
    asked = {"host": "10.0.0.1:2379", "raftkv-page": "1"}

    assert GUARD.refusal(asked | {"origin": "https://page.example:8443"}, is_navigation=False) == ""
    assert "'evil.example' is not a name" in GUARD.refusal(
        asked | {"origin": "http://evil.example"}, is_navigation=False
    )
