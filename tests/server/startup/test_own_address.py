"""Which peer URLs lead to a node."""

from __future__ import annotations

import pytest

from raftkv.config import ServerConfig
from raftkv.startup.own_address import listened_urls


@pytest.mark.parametrize(
    ("listen", "url", "leads_here"),
    [
        ("http://127.0.0.1:2380", "http://127.0.0.1:2380", True),
        ("http://127.0.0.1:2380", "http://localhost:2380", True),
        ("http://0.0.0.0:2380", "http://127.0.0.1:2380", True),
        ("http://0.0.0.0:2380", "http://127.0.0.1:2381", False),
        ("http://127.0.0.4:2380", "http://127.0.0.1:2380", False),
        ("http://127.0.0.1:2380", "unix:///peer", False),
    ],
)
async def test_a_url_leads_here_if_the_node_listens_on_its_address(listen: str, url: str, leads_here: bool) -> None:
    assert bool(await listened_urls(ServerConfig(listen_peer_urls=(listen,)), [url])) == leads_here
