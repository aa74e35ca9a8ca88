"""The ports of a node that has no data, and waits for other members: it is alive, but not ready.

The client port stays closed, so that clients try another member at once.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

from raftkv.config import ServerConfig
from raftkv.net.addresses import is_tls
from raftkv.net.listeners.exchange import Exchange
from raftkv.net.listeners.listener import Listener
from raftkv.server.certificates import open_tls
from raftkv.server.gateway.reply import plain
from raftkv.server.site_guard import SiteGuard


@asynccontextmanager
async def answering_probes(config: ServerConfig, reason: Callable[[], str]) -> AsyncIterator[None]:
    """Pass /livez at `--listen-metrics-urls`, so that Kubernetes does not restart the node. All else fails with `reason`.

    Raises:
        ConfigError: a certificate cannot be used.
        ListenError: a port is in use.
    """

    async def answer(exchange: Exchange) -> None:
        is_liveness = exchange.path.split("/")[1:2] == ["livez"]
        reply = plain("ok\n") if is_liveness else plain(f"{reason()}\n", status=503)
        await exchange.respond(reply.status, reply.headers, reply.body)

    urls = config.listen_metrics_urls
    tls = open_tls(config) if any(map(is_tls, urls)) else None
    # Reject the requests that a browser sends for other web sites.
    guarded = SiteGuard(config).protect(answer, is_for_monitors=True)
    listener = Listener(urls, flag="--listen-metrics-urls", answer=guarded, tls=tls)
    try:
        listener.bind()
        await listener.open()
        yield
    finally:
        await listener.close(0.0)
