"""Rejects requests to the page that come from other web sites.

By pointing a domain at this node (DNS rebinding), an attacker could run scripts with the rights of the page. So the
`Host` header must be one of the cluster's own names, or an IP address. The headers `Origin` and `Sec-Fetch-Site`
identify cross-site requests.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import Final
from urllib.parse import urlsplit

from raftkv.errors import Code
from raftkv.net.grpc_messages import Metadata
from raftkv.net.listeners.call import Response
from raftkv.net.listeners.exchange import Exchange, Identity

SAME_SITE: Final = frozenset({"same-origin", "none"})
"""Values of `Sec-Fetch-Site` for requests from the page itself, and for typed addresses."""

NOT_LET_IN: Final = frozenset({Code.UNAUTHENTICATED, Code.PERMISSION_DENIED, Code.INVALID_ARGUMENT})
"""Codes after which the page asks for a login. etcd returns INVALID_ARGUMENT if the user name is missing."""


def own_names(urls: Iterable[str], allowed: Iterable[str] = ()) -> frozenset[str]:
    """Return the host names in the cluster's URLs, the names of this host, and the names that the operator allows."""
    hosts = (urlsplit(url).hostname or "" for url in urls)
    return frozenset(name.lower().rstrip(".") for name in (*hosts, socket.gethostname(), "localhost", *allowed) if name)


def refusal(headers: Mapping[str, str], names: Collection[str], *, is_navigation: bool) -> str:
    """Return why a request is rejected; an empty string if it is accepted.

    Args:
        headers: headers of the request, with names in lower case.
        names: the cluster's own host names.
        is_navigation: whether a link on another site may lead to this path.
    """
    host = headers.get("host", "")
    if not _is_own(host, names):
        return f"Host {host!r} is not a name of this cluster; use an IP address, or add the name to --host-whitelist"
    if is_navigation:
        return ""
    origin = headers.get("origin")
    if headers.get("sec-fetch-site", "none") not in SAME_SITE or (
        origin is not None and _place(origin) != host.lower()
    ):
        return "cross-site requests are not allowed"
    return ""


def _is_own(host: str, names: Collection[str]) -> bool:
    try:
        name = urlsplit(f"//{host}").hostname
    except ValueError:
        return False
    if not name:
        return False
    with suppress(ValueError):
        ipaddress.ip_address(name)
        return True
    return name.rstrip(".") in names


def _place(origin: str) -> str:
    """Return the `host:port` of an origin in the form of the header `Host`, which omits default ports."""
    try:
        return urlsplit(origin).netloc.lower()
    except ValueError:
        return ""


class PageCall:
    """Implements `net.listeners.call.Call` for the page. As in the JSON gateway, client certificates are ignored."""

    def __init__(self, exchange: Exchange) -> None:
        self.deadline: float | None = None
        self.connection = exchange.connection
        self.identity: Identity | None = None
        self.metadata: Metadata = tuple((name, value) for name, value in exchange.headers if name == "authorization")

    def write_now(self, response: bytes) -> bool:
        return False

    async def write(self, response: Response, *, stalled_s: float | None = None) -> None:
        raise AssertionError("a report is one answer")
