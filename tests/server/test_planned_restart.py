"""A planned restart of a busy member with TLS and users takes nothing from clients that have one address.

docs/glossary.md explains *namespace*. `production` runs three members with TLS and users, called a *site*.
"""

import asyncio
import os
import signal
import socket
import subprocess
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection

import pytest

import raftkv.aio
from raftkv.net.http2 import frames
from tests.docs.page import PRODUCTION
from tests.needs import needs
from tests.rigs.production import PASSWORD, production
from tests.support import PROGRAM_S, free_port, wait_for

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def metrics_ports():
    return {name: free_port() for name in ("n1", "n2", "n3")}


@pytest.fixture(scope="module")
def installation(tmp_path_factory, metrics_ports):
    with production(history=1000, parent=tmp_path_factory.mktemp("restart")) as site:
        for name, port in metrics_ports.items():
            command = site.cluster.use_command(name, ["true"])
            site.cluster.use_command(name, [*command, f"--listen-metrics-urls=http://127.0.0.1:{port}"])
        site.cluster.restart(*metrics_ports)
        yield site


@pytest.fixture
def site(installation):
    yield installation
    installation.cluster.start()


def port_of(site, name):
    return int(site.cluster.endpoint(name).rpartition(":")[2])


@contextmanager
def other_clients(site, name, count):
    context = site.cluster.tls.context()
    with ExitStack() as stack:
        for _ in range(count):
            plain = socket.create_connection(("127.0.0.1", port_of(site, name)), PROGRAM_S)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            secure = stack.enter_context(context.wrap_socket(plain, server_hostname="127.0.0.1"))
            secure.sendall(frames.PREFACE + frames.settings({}))
        yield


def status_of(port, path):
    with closing(HTTPConnection("127.0.0.1", port, timeout=PROGRAM_S)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status


def shop(site, endpoint):
    return raftkv.aio.connect(
        endpoint, namespace="shop/", user="shop", password=PASSWORD, timeout=PROGRAM_S, **site.files("shop")
    )


async def test_a_client_with_one_member_keeps_its_locks_leases_and_watches(site, caplog):
    async with shop(site, site.cluster.endpoint("n1")) as kv:
        first = await kv.put("mode", "before")
        with ExitStack() as stack:
            await asyncio.to_thread(stack.enter_context, other_clients(site, "n1", 900))
            async with kv.lock("one", ttl=30) as lock, kv.watch("mode", revision=first.revision) as watch:
                await anext(watch)
                short = await kv.lease(4)  # It ends before the port opens again, unless it is renewed.
                await kv.put("short", "", lease=short)
                stopping = asyncio.create_task(asyncio.to_thread(site.cluster.stop, "n1"))
                while "lost " not in caplog.text:
                    await kv.get("mode")

                new_call = asyncio.create_task(kv.lease(30).__aenter__())
                await asyncio.sleep(0)
                await kv.put("mode", "during")
                assert [event.item.value for event in await anext(watch)] == [b"during"]
                assert not new_call.done()
                await new_call
                assert not short.lost.is_set()

                await stopping
                await asyncio.to_thread(site.cluster.start)
                assert (await kv.txn().when(lock.fence).then(kv.op.put("mode", "after")).commit()).succeeded
                assert [event.item.value for event in await anext(watch)] == [b"after"]


def test_a_stopping_member_is_alive_but_neither_ready_nor_healthy(site, metrics_ports):
    paths = ("/livez", "/readyz", "/readyz?exclude=linearizable_read", "/health", "/health?serializable=true")
    port = metrics_ports["n2"]
    wait_for(lambda: {status_of(port, path) for path in paths} == {200})
    with other_clients(site, "n2", 300):
        os.kill(site.cluster.pid("n2"), signal.SIGTERM)
        wait_for(lambda: status_of(port, "/readyz") == 503)

        statuses = [status_of(port, path) for path in paths]

    wait_for(lambda: site.cluster.pid("n2") is None)
    assert statuses == [200, 503, 503, 503, 503]


@pytest.fixture
def balancer(site, metrics_ports, tmp_path):
    """HAProxy with the settings of the production guide."""
    (text,) = (block.text for block in PRODUCTION.blocks if "option redispatch" in block.text)
    port = free_port()
    text = text.replace("bind :2379", f"bind 127.0.0.1:{port}")
    for name, metrics_port in metrics_ports.items():
        text = text.replace(f"10.0.0.{name[1]}:2379", f"127.0.0.1:{port_of(site, name)} port {metrics_port}")
    assert "10.0.0." not in text
    (tmp_path / "haproxy.cfg").write_text(text)
    with subprocess.Popen(["haproxy", "-db", "-f", tmp_path / "haproxy.cfg"]) as process:
        try:
            yield f"https://127.0.0.1:{port}"
        finally:
            process.kill()


@needs("haproxy")
async def test_clients_behind_haproxy_keep_their_locks_in_a_rolling_restart(site, balancer):
    holding, restarted = asyncio.Barrier(10), asyncio.Event()

    async def hold(name):
        async with shop(site, balancer) as kv, kv.lock(f"locks/{name}") as lock:
            await holding.wait()
            while not restarted.is_set():
                assert (await kv.txn().when(lock.fence).then(kv.op.put(name, "")).commit()).succeeded
                assert not await lock.lost.wait(0.2)

    def restart_all():
        for name in site.cluster.names:
            with other_clients(site, name, 100):
                site.cluster.restart(name)

    async with asyncio.TaskGroup() as clients:
        for number in range(holding.parties - 1):
            clients.create_task(hold(f"client{number}"))
        await holding.wait()
        await asyncio.to_thread(restart_all)
        restarted.set()
