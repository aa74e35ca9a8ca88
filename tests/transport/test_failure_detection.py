"""A refused connection proves that a peer's process is dead, unless its peer port shows that it lives."""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

import pytest
import uvloop

from raftkv.transport.failure_detection import EVIDENCE_WAITS_S, has_died, is_refused
from tests.support import WAIT_S, free_port


@contextmanager
def silent() -> Iterator[str]:
    """A port that keeps its connections and says nothing: the kernel takes them in for a process that hangs."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield "{}:{}".format(*listening.getsockname())


@asynccontextmanager
async def speaking(says: bytes) -> AsyncIterator[str]:
    """A port that says this and keeps its connections, or has nothing to say and closes them at once."""
    served: list[asyncio.Task[None]] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if says:
            writer.write(says)
            await reader.read()
        writer.close()
        await writer.wait_closed()

    def begin(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        served.append(asyncio.create_task(serve(reader, writer)))

    server = await asyncio.start_server(begin, "127.0.0.1", 0)
    async with server:
        yield "{}:{}".format(*server.sockets[0].getsockname())
        await asyncio.gather(*served, return_exceptions=True)


def nobody() -> str:
    return f"127.0.0.1:{free_port()}"


async def test_a_process_that_refuses_connections_is_dead() -> None:
    with silent() as client:
        assert await is_refused([nobody()], [client], wait_s=WAIT_S)


async def test_a_responding_peer_port_outweighs_a_refused_client_port() -> None:
    """A firewall may refuse clients, or a client URL may be valid on the peer's own host only. Neither is a reason for
    an election.
    """
    async with speaking(b"greeting") as peer:
        assert not await is_refused([peer], [nobody()], wait_s=WAIT_S)


async def test_a_process_that_responds_at_one_of_its_peer_urls_is_not_dead() -> None:
    async with speaking(b"greeting") as peer:
        assert not await is_refused([nobody(), peer], [], wait_s=WAIT_S)


async def test_a_hanging_process_is_not_dead() -> None:
    with silent() as peer:
        assert not await is_refused([peer], [nobody()])


@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def test_stalls_of_the_asking_process_do_not_change_the_verdict(new_loop) -> None:
    def stall() -> None:
        time.sleep(0.003)
        asyncio.get_running_loop().call_soon(stall)

    with asyncio.Runner(loop_factory=new_loop) as runner, silent() as peer:
        runner.get_loop().call_soon(stall)

        assert not runner.run(is_refused([peer], [nobody()], wait_s=0.002))
        assert runner.run(is_refused([nobody()], [], wait_s=0.002))


async def test_a_port_that_closes_connections_at_once_is_dead() -> None:
    """A dying process, or something that stands before the port and accepts for whoever is behind."""
    async with speaking(b"") as peer:
        assert await is_refused([peer], [nobody()], wait_s=WAIT_S)


async def test_a_process_that_accepts_connections_is_not_dead() -> None:
    with silent() as peer, silent() as client:
        assert not await is_refused([peer], [client])


@pytest.mark.parametrize("host", ["..", "a..b", "n" * 64, "a\0b", "a\u2028b"])
async def test_an_invalid_host_name_is_no_evidence(host: str) -> None:
    """A member can advertise such a client URL. Looking it up raises a ValueError, which must not end failure
    detection.
    """
    with silent() as peer:
        assert not await is_refused([peer], [f"{host}:80"])
    assert not await is_refused([f"{host}:80"], [])


async def test_an_address_without_a_port_is_no_evidence() -> None:
    assert not await is_refused(["nonsense"], ["nonsense:port"])


async def test_a_port_that_closes_after_the_stream_is_detected(monkeypatch: pytest.MonkeyPatch) -> None:
    """A dying process closes its sockets one after another."""
    monkeypatch.setattr("raftkv.transport.failure_detection.DIAL_WAIT_S", WAIT_S)
    looks = 0
    dead = nobody()
    with silent() as living:

        def peer() -> tuple[list[str], list[str]]:
            nonlocal looks
            looks += 1
            return [dead if looks == len(EVIDENCE_WAITS_S) else living], []

        assert await has_died(peer, is_back=lambda: False)


async def test_a_peer_that_reconnects_is_not_dead() -> None:
    answers = iter([False, True])

    assert not await has_died(lambda: ([nobody()], []), is_back=lambda: next(answers))


def test_a_dead_process_is_detected_by_a_name_with_several_addresses(monkeypatch: pytest.MonkeyPatch) -> None:
    port = free_port()

    def lookup(*_: object, **__: object) -> list[tuple[object, ...]]:
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, port)) for host in ("127.0.0.1", "127.0.0.2")]

    monkeypatch.setattr(socket, "getaddrinfo", lookup)
    monkeypatch.setattr("raftkv.transport.failure_detection.DIAL_WAIT_S", WAIT_S)

    assert asyncio.run(is_refused([f"n1.example:{port}"], [], wait_s=WAIT_S))
