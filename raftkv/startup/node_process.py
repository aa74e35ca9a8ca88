"""Runs a node until a signal or an error, for `raftkv serve` and for a member inside an application (`raftkv.member`).

`raftkv.startup.decision` describes the steps of the loop in `run`.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import signal
import sys
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import TYPE_CHECKING, Any

# Set this variable before gRPC is imported, to disable gRPC's own log lines, which would be mixed with those of the
# node.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")

import uvloop

from raftkv.config import ServerConfig
from raftkv.node.events import Failed
from raftkv.server import Answers, Server, Sources
from raftkv.server.gateway import Probes, client_answer, metrics_answer
from raftkv.server.inventory import Inventory
from raftkv.server.metrics import Metrics
from raftkv.server.page import with_page
from raftkv.startup import join as joining
from raftkv.startup.decision import Add, Create, Facts, Join, Rebuild, Refuse, Resume
from raftkv.startup.facts import check_start, next_step
from raftkv.startup.opening import start_server
from raftkv.startup.promotion import vote_when_ready
from raftkv.startup.rebuilding import REPAIRABLE, NoQuorum, rebuilt
from raftkv.startup.stored_addresses import keep_addresses
from raftkv.startup.systemd import Systemd
from raftkv.startup.unhandled_errors import errors_caught, stopped_by_errors
from raftkv.system.allocator import give_large_blocks_back
from raftkv.system.watched_files import keep_refreshing
from raftkv.version import ETCD_API_VERSION, __version__

if TYPE_CHECKING:
    from raftkv.client.transport.login import Login

log = logging.getLogger("raftkv")

GIL_SWITCH_S = 0.001
"""How long the apply thread may hold the GIL while the event loop waits. Python's 5 ms would delay requests."""
STOP_SIGNALS = (signal.SIGTERM, signal.SIGINT)


def run_loop(main: Coroutine[Any, Any, None]) -> None:
    """Run the event loop of a node's process until `main` ends."""
    sys.setswitchinterval(GIL_SWITCH_S)
    give_large_blocks_back()
    gc.freeze()  # The modules live as long as the process, so collections can skip them.
    gc.enable()
    uvloop.run(_run_process(main))


async def _run_process(main: Coroutine[Any, Any, None]) -> None:
    refreshing = asyncio.create_task(keep_refreshing(), name="raftkv-files")
    try:
        with errors_caught():
            await main
    finally:
        refreshing.cancel()


def answers_of(sources: Sources) -> Answers:
    """Create the functions that answer plain HTTP requests, such as /metrics, /health and the web page."""
    probes = Probes(sources)
    # The inventory finds the names of job queues, schedules and locks in the store.
    inventory = Inventory(sources.node)
    render = Metrics(sources, probes, inventory).render
    clients = with_page(sources, inventory, client_answer(sources, probes, render))
    return Answers(clients=clients, monitors=metrics_answer(sources, probes, render))


async def run(
    config: ServerConfig,
    *,
    join: str = "",
    login: Login | None = None,
    promotes_itself: bool = False,
    is_url_chosen: bool = False,
    accompany: Callable[[Server], Coroutine[Any, Any, None]] | None = None,
    waits_for: Callable[[str], object] = log.warning,
) -> None:
    """Start a node, run it until a signal or an error, and stop it.

    Args:
        config: settings of the node.
        join: client URLs or peer URLs of a cluster to join, if any.
        login: the user who adds this node, if that cluster has users.
        promotes_itself: whether a node that has joined needs no login for its vote.
        is_url_chosen: whether the peer URL has a port that `free_ports` has chosen.
        accompany: coroutine function that runs alongside the node. When it returns, the node stops.
        waits_for: called with the reason if the node waits for other members before it starts.
    """
    check_start(config, is_joining=bool(join))
    config = replace(config, list_id=config.cluster_id_of_urls)
    log.info("raftkv %s (etcd API %s)", __version__, ETCD_API_VERSION)
    systemd = Systemd.from_environment(os.environ, pid=os.getpid())
    loop, signalled = asyncio.get_running_loop(), asyncio.Event()
    known, data_lost = Facts(must_be_added=bool(join)), ""

    def waits(reason: str) -> None:
        systemd.waits(reason)
        waits_for(reason)

    while True:
        if os.getpid() == 1:  # Linux ignores a signal for a container's first process, unless that has a handler.
            loop.add_signal_handler(signal.SIGTERM, os._exit, 128 + signal.SIGTERM)
        with systemd.starting():  # A signal ends the process here, because no data is open.
            step = await next_step(config, known, waits)
        match step:
            case Refuse(error):
                raise error
            case Add():
                with systemd.starting():
                    config, known = await joining.added(config, join, login), Facts()
            case Rebuild(damage, without_quorum):
                with systemd.starting():
                    if join and not config.initial_cluster:
                        config = await joining.with_members(config, join)
                    try:
                        config = await rebuilt(config, damage, waits_for_quorum=without_quorum is None)
                        known, data_lost = Facts(was_rebuilt=True), str(damage)
                    except NoQuorum:
                        known = without_quorum or known
            case Resume(origin) | Create(origin) | Join(origin):
                for number in STOP_SIGNALS:
                    loop.add_signal_handler(number, signalled.set)
                try:
                    with systemd.starting():
                        server = await start_server(
                            config, origin, answers=answers_of, data_lost=data_lost, is_url_chosen=is_url_chosen
                        )
                    return await _run_until(
                        signalled, server, join, systemd, accompany, promotes_itself=promotes_itself
                    )
                except REPAIRABLE as error:
                    if signalled.is_set():
                        raise
                    known = replace(known, damage=error)
                for number in STOP_SIGNALS:
                    loop.remove_signal_handler(number)


async def _run_until(
    signalled: asyncio.Event,
    server: Server,
    join: str,
    systemd: Systemd,
    accompany: Callable[[Server], Coroutine[Any, Any, None]] | None,
    *,
    promotes_itself: bool,
) -> None:
    """Run a node until `signalled` is set or `accompany` has returned. Raises the error that stops it earlier."""
    _log_ports(server.config)
    server.in_background(vote_when_ready(server, join, promotes_itself=promotes_itself), "raftkv-promotion")
    server.in_background(keep_addresses(server.config.data_dir, lambda: _peer_urls(server)), "raftkv-addresses")
    ready = server.in_background(_log_when_ready(server), "raftkv-readiness")
    reporting = asyncio.ensure_future(systemd.accompany(server.node, ready))
    beside = () if accompany is None else (accompany(server),)
    waiting = [asyncio.ensure_future(one) for one in (server.wait(), signalled.wait(), reporting, *beside)]
    with stopped_by_errors(lambda error: server.node.inbox.post(Failed(error))):
        await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
    reporting.cancel()  # A node that stops must not report that it is ready.
    error = server.node.stopped.exception() if server.node.stopped.done() else None
    # A repair continues in this process. After STOPPING=1, systemd would kill it when the time for a stop is over.
    if signalled.is_set() or not isinstance(error, REPAIRABLE):
        systemd.tell("STOPPING=1", "STATUS=stopping")
    log.info("stopping%s", ": handing leadership over" if signalled.is_set() else "")
    await server.stop()
    for task in waiting:
        task.cancel()
    for task in waiting:
        if task.done() and not task.cancelled():
            task.result()
    log.info("stopped")


def _peer_urls(server: Server) -> list[str]:
    return [url for member in server.node.members for url in member.peerURLs]


async def _log_when_ready(server: Server) -> None:
    await server.wait_until_ready()
    if not server.node.stopped.done():  # Programs that start etcd wait for these words.
        log.info("ready to serve client requests on %s", ", ".join(server.config.listen_client_urls))


def _log_ports(config: ServerConfig) -> None:
    if config.peer_tls.derived is not None:
        log.info("has a secret, so members use mutual TLS also at http:// peer URLs")
    for what, urls in (
        ("listening for peers", config.listen_peer_urls),
        ("JSON, health checks and metrics are served", config.listen_client_http_urls),
        ("health checks and metrics are also served", config.listen_metrics_urls),
        ("listening for clients", config.listen_client_urls),
    ):
        if urls:
            log.info("%s on %s", what, ", ".join(urls))
