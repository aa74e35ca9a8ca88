"""Runs a node until a signal or an error, for `raftkv serve` and for the cluster member of an application."""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from collections.abc import Callable, Coroutine
from typing import Any

# Set this variable before gRPC is imported, to disable gRPC's own log lines, which would be mixed with those of the
# node.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

import uvloop

from raftkv.config import ServerConfig
from raftkv.server import Answers, Server, Sources
from raftkv.server.background.memory import give_large_blocks_back
from raftkv.server.gateway import Probes, client_answer, metrics_answer
from raftkv.server.metrics import Metrics
from raftkv.server.page import with_page
from raftkv.server.startup.earlier_cluster import wait_for_earlier_cluster
from raftkv.server.startup.rebuilding import REPAIRABLE, rebuilt
from raftkv.startup import join as joining
from raftkv.startup.systemd import Systemd
from raftkv.version import ETCD_API_VERSION, __version__

log = logging.getLogger("raftkv")

GIL_SWITCH_S = 0.001
"""How long the apply thread may hold the GIL while the event loop waits. Python's 5 ms would delay requests."""
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


def run_loop(main: Coroutine[Any, Any, None]) -> None:
    """Run the event loop of a node's process until `main` ends."""
    sys.setswitchinterval(GIL_SWITCH_S)
    give_large_blocks_back()
    uvloop.run(main)


def answers_of(sources: Sources) -> Answers:
    """Create the functions that answer plain HTTP requests, such as /metrics and /health."""
    probes = Probes(sources)
    render = Metrics(sources, probes).render
    clients = with_page(sources, client_answer(sources, probes, render))
    return Answers(clients=clients, monitors=metrics_answer(probes, render))


async def run(
    config: ServerConfig,
    *,
    join: str = "",
    accompany: Callable[[Server], Coroutine[Any, Any, None]] | None = None,
    waits_for: Callable[[str], object] = log.warning,
) -> None:
    """Start a node, run it until a signal or an error, and stop it.

    Args:
        config: settings of the node.
        join: client URLs or peer URLs of a cluster to join, if any.
        accompany: coroutine function that runs alongside the node. When it returns, the node stops.
        waits_for: called with the reason if the node waits for other members before it starts.
    """
    log.info("raftkv %s (etcd API %s)", __version__, ETCD_API_VERSION)
    systemd = Systemd.from_environment(os.environ, pid=os.getpid())
    if join and not config.has_data:
        with systemd.starting():  # A signal ends the process here, because no data is open yet.
            config = await joining.added(config, join)
    loop, signalled = asyncio.get_running_loop(), asyncio.Event()

    async def run_node() -> None:
        for number in STOP_SIGNALS:
            loop.add_signal_handler(number, signalled.set)
        await _run_until(signalled, config, join, systemd, accompany)

    try:
        with systemd.starting():  # A signal ends the process here, because no data is open yet.
            await wait_for_earlier_cluster(config, waits_for)
        await run_node()
    except REPAIRABLE as damage:
        if signalled.is_set():
            raise
        for number in STOP_SIGNALS:
            loop.remove_signal_handler(number)
        with systemd.starting():  # No data is open here, so a signal can end the process at once.
            if join and not config.initial_cluster:
                config = await joining.with_members(config, join)
            config = await rebuilt(config, damage)
        await run_node()


async def _run_until(
    signalled: asyncio.Event,
    config: ServerConfig,
    join: str,
    systemd: Systemd,
    accompany: Callable[[Server], Coroutine[Any, Any, None]] | None,
) -> None:
    """Run a node until `signalled` is set or `accompany` has returned. Raises the error that stops it earlier."""
    with systemd.starting():
        server = Server(config, answers=answers_of)
        await server.start()
    voting = asyncio.create_task(joining.vote_when_ready(config, join, server.node)) if join else None
    _log_ports(server.config)
    accompanying = systemd.accompany(
        server.node,
        is_announced=lambda: server.is_announced,
        # Programs that start etcd wait for these words.
        on_ready=lambda: log.info("ready to serve client requests on %s", ", ".join(config.listen_client_urls)),
    )
    reporting = asyncio.ensure_future(accompanying)
    beside = () if accompany is None else (accompany(server),)
    waiting = [asyncio.ensure_future(one) for one in (server.wait(), signalled.wait(), reporting, *beside)]
    await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    if voting is not None:
        voting.cancel()
    reporting.cancel()  # A node that stops must not report that it is ready.
    systemd.tell("STOPPING=1", "STATUS=stopping")
    log.info("stopping%s", ": handing leadership over" if signalled.is_set() else "")
    await server.stop()
    for task in waiting:
        task.cancel()
    for task in waiting:
        if task.done() and not task.cancelled():
            task.result()
    log.info("stopped")


def _log_ports(config: ServerConfig) -> None:
    for what, urls in (
        ("listening for peers", config.listen_peer_urls),
        ("JSON, health checks and metrics are served", config.listen_client_http_urls),
        ("health checks and metrics are also served", config.listen_metrics_urls),
        ("listening for clients", config.listen_client_urls),
    ):
        if urls:
            log.info("%s on %s", what, ", ".join(urls))
