"""The proxy at the level of TCP: node a connects to an echo server in place of node b."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

import pytest

from raftkv.lab.cluster.links import Mode, ProxyControl, Rule, one_way_rules, partition_rules
from raftkv.lab.cluster.ports import LOOPBACK, hold_ports, port_of
from raftkv.lab.cluster.proxy import Proxy, Settings, running
from raftkv.lab.errors import LabError
from tests.support import WAIT_S

PARTITION = partition_rules([["a"], ["b"]])
NEVER_S = 0.2  # Time to wait for something that must not happen.


@dataclass
class Echo:
    """An echo server that counts received bytes, and can be stopped and started."""

    port: int
    received: bytearray = field(default_factory=bytearray)
    arrived: asyncio.Event = field(default_factory=asyncio.Event)
    server: asyncio.Server | None = None
    writers: list[asyncio.StreamWriter] = field(default_factory=list)

    async def start(self) -> None:
        self.server = await asyncio.start_server(self.serve, LOOPBACK, self.port)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        try:
            while data := await reader.read(65536):
                self.received += data
                self.arrived.set()
                writer.write(data)
                await writer.drain()
        except ConnectionError:
            pass
        finally:
            writer.close()

    def die(self) -> None:
        assert self.server is not None
        self.server.close()
        for writer in self.writers:
            writer.transport.abort()
        self.writers.clear()


@dataclass
class Wire:
    proxy: Proxy
    echo: Echo
    port: int
    control: ProxyControl

    async def dial(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        return await asyncio.open_connection(LOOPBACK, self.port)

    async def dial_when_open(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        async with asyncio.timeout(WAIT_S):
            while True:
                try:
                    return await self.dial()
                except ConnectionRefusedError:
                    await asyncio.sleep(0.01)


@asynccontextmanager
async def wire() -> AsyncIterator[Wire]:
    holders = hold_ports(4)
    link, control, a, b = (port_of(holder) for holder in holders)
    echo = Echo(b)
    await echo.start()
    settings = Settings(token="secret", control_port=control, links=[("a", "b", link)], targets={"a": a, "b": b})
    async with running(settings) as proxy:
        yield Wire(proxy, echo, link, ProxyControl(control, "secret"))
    echo.die()
    for holder in holders:
        holder.close()


async def ask(connection: tuple[asyncio.StreamReader, asyncio.StreamWriter], data: bytes) -> bytes:
    reader, writer = connection
    writer.write(data)
    async with asyncio.timeout(WAIT_S):
        return await reader.readexactly(len(data))


async def stays_silent(reader: asyncio.StreamReader) -> bool:
    try:
        async with asyncio.timeout(NEVER_S):
            await reader.read(1)
    except TimeoutError:
        return True
    return False


@pytest.mark.long
async def test_the_proxy_relays_data_of_any_size_in_both_directions() -> None:
    async with wire() as w:
        reader, writer = await w.dial()
        data = bytes(range(256)) * 40_000  # 10 MB: more than any buffer on the way.
        writer.write(data)
        async with asyncio.timeout(WAIT_S):
            assert await reader.readexactly(len(data)) == data
        writer.close()


@pytest.mark.long
async def test_a_cut_link_holds_data_and_delivers_it_after_healing() -> None:
    async with wire() as w:
        connection = await w.dial()
        assert await ask(connection, b"before") == b"before"

        await w.proxy.set_rules(PARTITION)
        connection[1].write(b"during")
        assert await stays_silent(connection[0])
        assert w.echo.received == b"before"

        await w.proxy.set_rules({})
        async with asyncio.timeout(WAIT_S):
            assert await connection[0].readexactly(6) == b"during"
        connection[1].close()


@pytest.mark.long
async def test_a_connection_opened_over_a_cut_link_works_after_healing() -> None:
    async with wire() as w:
        await w.proxy.set_rules(PARTITION)
        connection = await w.dial()
        connection[1].write(b"hello")
        assert await stays_silent(connection[0])
        assert w.echo.received == b""

        await w.proxy.set_rules({})
        async with asyncio.timeout(WAIT_S):
            assert await connection[0].readexactly(5) == b"hello"
        connection[1].close()


@pytest.mark.long
async def test_a_one_way_cut_delivers_requests_but_no_responses() -> None:
    async with wire() as w:
        connection = await w.dial()
        assert await ask(connection, b"1") == b"1"

        await w.proxy.set_rules(one_way_rules(["b"], ["a"]))
        w.echo.arrived.clear()
        connection[1].write(b"2")
        async with asyncio.timeout(WAIT_S):
            await w.echo.arrived.wait()
        assert w.echo.received == b"12"
        assert await stays_silent(connection[0])
        connection[1].close()


@pytest.mark.long
async def test_a_cut_link_hides_that_the_peer_closed_the_connection() -> None:
    async with wire() as w:
        connection = await w.dial()
        assert await ask(connection, b"x") == b"x"
        await w.proxy.set_rules(PARTITION)

        w.echo.die()

        assert await stays_silent(connection[0])
        late = await w.dial()  # It is not refused either: packets are dropped.
        await w.proxy.set_rules({})
        async with asyncio.timeout(WAIT_S):
            with pytest.raises(ConnectionError):
                raise ConnectionError if await connection[0].read(1) == b"" else AssertionError
        connection[1].close()
        late[1].close()


@pytest.mark.long
async def test_the_proxy_refuses_connections_to_a_dead_node_until_it_restarts() -> None:
    """A refused connection is evidence of a dead process, so a new connection must be refused as soon as the old one
    ends.
    """
    async with wire() as w:
        connection = await w.dial()
        assert await ask(connection, b"x") == b"x"

        w.echo.die()
        async with asyncio.timeout(WAIT_S):
            with suppress(ConnectionResetError):
                assert await connection[0].read(1) == b""
        with pytest.raises(ConnectionRefusedError):
            await w.dial()
        connection[1].close()

        await w.echo.start()
        again = await w.dial_when_open()
        assert await ask(again, b"back") == b"back"
        again[1].close()


async def test_the_reset_rule_breaks_open_connections() -> None:
    async with wire() as w:
        connection = await w.dial()
        assert await ask(connection, b"x") == b"x"

        await w.proxy.set_rules(partition_rules([["a"], ["b"]], mode=Mode.RESET))

        async with asyncio.timeout(WAIT_S):
            with pytest.raises(ConnectionResetError):
                await connection[0].readexactly(1)
        connection[1].close()


@pytest.mark.long
async def test_a_delayed_link_keeps_the_order_of_bytes() -> None:
    async with wire() as w:
        connection = await w.dial()
        await w.proxy.set_rules({("a", "b"): Rule(delay_s=0.15)})

        connection[1].write(b"first ")
        await asyncio.sleep(0)
        await w.proxy.set_rules({})
        connection[1].write(b"second")
        async with asyncio.timeout(WAIT_S):
            assert await connection[0].readexactly(12) == b"first second"
        connection[1].close()


async def test_the_proxy_relays_a_half_closed_connection() -> None:
    async with wire() as w:
        reader, writer = await w.dial()
        writer.write(b"last words")
        writer.write_eof()

        async with asyncio.timeout(WAIT_S):
            assert await reader.read() == b"last words"
        writer.close()


async def test_link_rules_are_set_and_read_over_the_control_port() -> None:
    async with wire() as w:
        await asyncio.to_thread(w.control.set_rules, PARTITION)

        assert await asyncio.to_thread(w.control.rules) == PARTITION


@pytest.mark.long
async def test_the_control_port_refuses_a_wrong_token_and_unknown_nodes() -> None:
    async with wire() as w:
        stranger = ProxyControl(w.control.port, "guess")
        with pytest.raises(LabError, match="another cluster"):
            await asyncio.to_thread(stranger.rules)
        with pytest.raises(LabError, match="no node 'c'"):
            await asyncio.to_thread(w.control.set_rules, {("a", "c"): Rule(mode=Mode.CUT)})
