"""TCP in memory: an event loop in virtual time that connects the processes of simulated hosts."""

from __future__ import annotations

import asyncio
import errno
import itertools
import os
import socket
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from raftkv.net.addresses import has_wildcard, host_of, port_of
from tests.sim.nodes.loop import PROCESS, Process, VirtualLoop
from tests.sim.swarm import MS
from tests.sim.world import World

RETRANSMIT = 400 * MS


class HostProcess(Process):
    """A process with sockets and signal handlers. After its death it only ends its tasks, and reaches nobody."""

    def __init__(self, host: str) -> None:
        super().__init__(lambda: None)
        self.host = host
        self.site = "".join(host.partition(".")[1:])
        """The suffix of all addresses of a second installation, such as `.staging`; empty for the first one."""
        self.is_dead = False
        self.sockets: list[Socket] = []
        self.on_signal: Callable[[], None] | None = None


class Socket(asyncio.Transport):
    """One end of a connection. While the hosts are cut off from each other, its data waits."""

    def __init__(self, network: Network, process: HostProcess, protocol: Any, peer_host: str) -> None:
        super().__init__({"peername": (peer_host, 1)})
        self._network = network
        self._process = process
        self._protocol = protocol
        self._unsent: deque[bytes | None] = deque()
        self._is_closing = False
        self.other: Socket
        process.sockets.append(self)

    def set_protocol(self, protocol: Any) -> None:
        self._protocol = protocol

    def is_closing(self) -> bool:
        return self._is_closing

    def get_write_buffer_size(self) -> int:
        return 0

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """A simulated socket never pauses its writer."""

    def write(self, data: Any) -> None:
        if not self._is_closing:
            self._send(bytes(data))

    def close(self, *, is_silent: bool = False) -> None:
        if not self._is_closing:
            self._is_closing = True
            self._process.sockets.remove(self)
            if not is_silent:
                self._send(None)
            self._process.run(self._network.call_soon, lambda: self._protocol.connection_lost(None))

    abort = close

    def _send(self, data: bytes | None) -> None:
        self._unsent.append(data)
        if len(self._unsent) == 1:
            self._network.world.after(self._network.delay(), self._deliver)

    def _deliver(self, lost: int = 0) -> None:
        other = self.other
        has_power = not other._process.is_dead or other._process.host not in self._network.without_power
        if self._network.is_cut(self._process.host, other._process.host) or not has_power:
            if not (self._is_closing and other.is_closing()):
                self._network.world.after(self._network.retransmit_delay(lost), self._deliver, lost + 1)
        elif other.is_closing():
            self.close(is_silent=True)  # The other host answers with a reset.
        else:
            arrived, self._unsent = self._unsent, deque()
            for data in arrived:
                other._process.run(other._receive, data)

    def _receive(self, data: bytes | None) -> None:
        if data is None:
            self.close(is_silent=True)
        elif not self._is_closing:
            self._protocol.data_received(data)


@dataclass
class Port:
    """Stands for a bound socket, and for the server that accepts its connections."""

    network: Network
    process: HostProcess
    address: tuple[str, int]
    family = socket.AF_INET
    accept: Callable[[], Any] | None = None

    def listen(self, accept: Callable[[], Any]) -> None:
        self.accept = accept
        if not self.process.is_dead:
            self.network.ports[self.address] = self

    def setsockopt(self, _level: int, _option: int, _value: int) -> None:
        """Do nothing, because the simulated connections of clients have no options."""

    def close(self) -> None:
        if self.network.ports.get(self.address) is self:
            del self.network.ports[self.address]


class PlainServer:
    """Stands for the class that accepts clients on a real socket."""

    def __init__(self, bound: Port, accept: Callable[[], Any], _free_count: object) -> None:
        bound.listen(accept)
        self.close = bound.close

    async def until_started(self) -> None:
        """A simulated connection gets its protocol at once."""


class _Task(asyncio.Task):
    """A task whose place in a set does not depend on its address in memory."""

    def __init__(self, coro: Any, number: int, **options: Any) -> None:
        self._number = number
        super().__init__(coro, **options)

    def __hash__(self) -> int:
        return self._number


class Network(VirtualLoop):
    """Attributes:
    cut: hosts that reach no other host.
    without_power: hosts that neither accept nor refuse connections.
    stale: the addresses to which names lead instead of their hosts. Each installation has its own names.
    """

    socket_type = Socket

    def __init__(self, world: World) -> None:
        super().__init__(world, lambda: world.about(MS))
        self.world = world
        self.ports: dict[tuple[str, int], Port] = {}
        self.cut: set[str] = set()
        self.without_power: set[str] = set()
        self.stale: dict[str, str] = {}
        self._numbers = itertools.count()

    def delay(self) -> int:
        return self.world.about(MS)

    def retransmit_delay(self, _lost: int) -> int:
        return RETRANSMIT

    def sync_delay(self) -> int:
        return self.world.about(2 * MS)

    def apply_delay(self, _machine: Any) -> int:
        return self.delay()

    def is_applying(self) -> bool:
        """Whether the current process still needs time for entries that it has applied at one moment."""
        return False

    def is_cut(self, one: str, other: str) -> bool:
        return one != other and (one in self.cut or other in self.cut)

    def create_task(self, coro: Any, *, name: str | None = None, context: Any = None) -> asyncio.Task[Any]:
        return _Task(coro, next(self._numbers), loop=self, name=name, context=context)

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:
        """A timer never fires early, although time is rounded to microseconds."""
        return super().call_at(when + 1e-6, callback, *args, context=context)

    def add_signal_handler(self, _number: int, callback: Any) -> None:
        PROCESS.get().on_signal = callback

    def remove_signal_handler(self, _number: int) -> bool:
        PROCESS.get().on_signal = None
        return True

    def bound_sockets(self, url: str, *, flag: str) -> list[Port]:
        process = PROCESS.get()
        host = process.host if has_wildcard(url) else host_of(url) + process.site
        return [Port(self, process, (host, port_of(url)))]

    async def create_server(self, accept: Any, *, sock: Port, backlog: int) -> Port:
        sock.listen(accept)
        return sock

    async def create_connection(self, factory: Any, host: str, port: int, **_: Any) -> tuple[Socket, Any]:
        process = PROCESS.get()
        host = self.stale.get(host + process.site, host + process.site)
        await asyncio.sleep(2 * self.delay() / 1e6)
        while (self.is_cut(process.host, host) or host in self.without_power) and not process.is_dead:  # noqa: ASYNC110 - as TCP repeats its SYN
            await asyncio.sleep(1.0)
        listening = self.ports.get((host, port))
        if listening is None or process.is_dead:
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))
        protocol, accepted = factory(), listening.process.run(listening.accept)
        near = self.socket_type(self, process, protocol, host)
        far = self.socket_type(self, listening.process, accepted, process.host)
        near.other, far.other = far, near
        listening.process.run(accepted.connection_made, far)
        protocol.connection_made(near)
        return near, protocol

    def disconnect(self, process: HostProcess, *, is_silent: bool) -> None:
        """Close the ports and connections of a process that has died. After a power cut, its peers are not told."""
        process.is_dead = True
        if is_silent:
            self.without_power.add(process.host)
        self.ports = {address: port for address, port in self.ports.items() if port.process is not process}
        for one in list(process.sockets):
            one.close(is_silent=is_silent)
