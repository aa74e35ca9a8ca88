"""Members, the client and the commands reach a name whose lookup is slow, or whose first address does not answer."""

from __future__ import annotations

import asyncio
import select
import socket
import ssl
import struct
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any

import pytest
import uvloop

from raftkv.net import lookup
from raftkv.net.blocking_channel import Channel
from raftkv.net.connecting import first_to_accept, hand_to_loop, resolved
from raftkv.net.grpc_status import NotConnected
from raftkv.net.lookup import addresses_of, name_of
from raftkv.transport import dialing, peer_stream
from raftkv.transport.dialing import DIAL_WAIT_S, dial
from tests.support import WAIT_S, eventually, free_port, moved_clock


@dataclass
class NameServer:
    """Answers every lookup with `addresses`, as soon as `may_answer` is set."""

    addresses: list[tuple[str, int]] = field(default_factory=list)
    may_answer: threading.Event = field(default_factory=threading.Event)
    lookup_count: int = 0

    def getaddrinfo(self, *_: object, **__: object) -> list[tuple[Any, ...]]:
        self.lookup_count += 1
        self.may_answer.wait(WAIT_S)
        return [(socket.AF_INET6 if ":" in one[0] else socket.AF_INET, 1, 6, "", one) for one in self.addresses]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Iterator[NameServer]:
    server = NameServer()
    monkeypatch.setattr(socket, "getaddrinfo", server.getaddrinfo)
    monkeypatch.setattr(lookup, "_names", {})
    yield server
    server.may_answer.set()


@pytest.fixture
def listening() -> Iterator[tuple[str, int]]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()


@pytest.fixture
def unanswering(listening) -> Iterator[tuple[str, int]]:
    """A port whose queue of connections is full, so that the kernel drops further attempts as a firewall does."""
    with socket.create_server(("127.0.0.2", listening[1]), backlog=0) as server, socket.socket() as first:
        first.connect(server.getsockname())
        yield server.getsockname()


@pytest.mark.long
@pytest.mark.parametrize("run", [asyncio.run, uvloop.run])
def test_the_next_address_is_tried_while_the_first_does_not_answer(run: Any, unanswering: Any, listening: Any) -> None:
    with run(first_to_accept([(socket.AF_INET, unanswering), (socket.AF_INET, listening)])) as connected:
        assert connected.getpeername() == listening


def test_a_server_that_goes_away_with_its_preface_counts_as_not_connected() -> None:
    settings, goaway = bytes.fromhex("000000 04 00 00000000"), bytes.fromhex("000008 07 00 00000000") + bytes(8)
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        connecting = pool.submit(Channel, f"127.0.0.1:{server.getsockname()[1]}", None, timeout_s=WAIT_S)
        with server.accept()[0] as accepted:
            accepted.sendall(settings + goaway)

            with pytest.raises(NotConnected, match="accepts no further call"):
                connecting.result()


async def test_the_first_error_is_raised_if_all_addresses_refuse() -> None:
    with pytest.raises(ConnectionRefusedError):
        await first_to_accept([(socket.AF_INET, ("127.0.0.1", free_port())) for _ in range(2)])


def test_address_families_are_tried_alternately(names: NameServer) -> None:
    names.addresses = [("::1", 1), ("::1", 2), ("127.0.0.1", 3)]
    names.may_answer.set()

    assert [address[1] for _, address in addresses_of("store", 1)] == [1, 3, 2]


async def test_the_next_attempt_continues_a_lookup_that_took_too_long(names: NameServer, listening: Any) -> None:
    names.addresses = [listening]
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await resolved("store", 1)

    again: Future[Any] = name_of("store").look_up()
    names.may_answer.set()

    assert again.result(WAIT_S) == [(socket.AF_INET, listening)]
    assert names.lookup_count == 1


@pytest.mark.long
async def test_a_member_reaches_a_peer_after_a_slow_lookup_and_a_silent_address(
    names: NameServer, unanswering: Any, listening: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    names.addresses = [unanswering, listening]
    pass_time = moved_clock(monkeypatch)
    dialing_task = asyncio.create_task(dial(f"store:{listening[1]}"))
    await eventually(lambda: names.lookup_count)

    pass_time(2 * DIAL_WAIT_S)
    names.may_answer.set()

    stream = await dialing_task
    assert stream.socket.getpeername() == listening
    stream.close()
    await eventually(lambda: stream.socket.fileno() < 0)


async def test_a_member_says_that_the_name_server_is_too_slow(
    names: NameServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dialing, "LOOKUP_WAIT_S", 0.01)

    with pytest.raises(peer_stream.NotConnected, match="no answer from the name server within"):
        await dial("store:2380")


@pytest.mark.usefixtures("names")
def test_a_command_says_that_the_name_server_is_too_slow() -> None:
    with pytest.raises(NotConnected, match="from the name server"):
        Channel("store:2379", None, timeout_s=0.01)


@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_connection_that_is_reset_before_its_first_write_cannot_be_closed_twice(run):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        connection = socket.create_connection(listener.getsockname())
        with listener.accept()[0] as accepted:
            accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    select.select([connection], [], [], WAIT_S)

    with pytest.raises(ConnectionError):
        run(hand_to_loop(connection, asyncio.Protocol(), ssl=context, server_hostname="reset.test"))

    assert connection.fileno() == -1
