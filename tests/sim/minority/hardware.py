"""Hosts that differ in the speed of their links, disks and processors, in their free space, and in their clocks."""

from __future__ import annotations

import asyncio
import math
import os
import socket
import sys
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from raftkv.net.tcp_info import TCP_NOTSENT_LOWAT, TcpInfo, tcp_info
from raftkv.node.health import watchdogs
from raftkv.node.write_throttle import WriteThrottle
from raftkv.server import Server
from raftkv.storage import WalOptions, wal
from raftkv.transport import transport
from raftkv.transport.link_monitor import LinkMonitor
from tests.sim.infrastructure.fakes import Records, faked
from tests.sim.infrastructure.network import HostProcess, Network, Socket
from tests.sim.nodes.loop import PROCESS
from tests.sim.swarm import MS
from tests.sim.world import World

CLIENTS = "clients"
"""The host of all clients. It has a good link to every member, so only the member can tell them that it is sick."""
PACKET_BYTES = 1500
SEGMENT_S = 0.02
"""On a narrow link, the bytes of this time arrive together."""
KERNEL_BYTES = 256 << 10
HIGH_WATER_BYTES, LOW_WATER_BYTES = 64 << 10, 16 << 10
"""asyncio's limits for the data that the kernel has not accepted yet."""
BLOCK_BYTES = 4096
DISK_BYTES = 100 << 30


@dataclass
class Wire:
    """One direction of a host's link, which all its connections share. `queue_s` is the length of its router's queue."""

    bytes_per_s: float = math.inf
    queue_s: float = 0.0
    free_at: float = 0.0


class Hardware:
    """The condition of a host. It is healthy when it is created."""

    def __init__(self) -> None:
        self.outgoing, self.incoming = Wire(), Wire()
        self.round_trip_s = 0.0
        self.sync_s = 0.002
        self.job_s = 0.001
        self.apply_bytes_per_s = math.inf
        self.log_hangs_until = self.state_hangs_until = 0.0
        self.free_bytes = DISK_BYTES // 2
        self.clock_ahead_s = 0.0


class ShapedSocket(Socket):
    """A connection with the delay and the bandwidth of its hosts. It also stands for the kernel's socket."""

    def __init__(self, network: ShapedNetwork, process: HostProcess, protocol: Any, peer_host: str) -> None:
        super().__init__(network, process, protocol, peer_host)
        self._extra["socket"] = self
        self._hosts = process.host, peer_host
        self._waiting: deque[bytes | None] = deque()
        self._is_reading = True
        self._unread: deque[bytes | None] = deque()
        self._waiting_bytes = self._acked_bytes = self._arrives_at = 0
        self._kernel_bytes = KERNEL_BYTES
        self._is_sending = self._is_full = False
        self._heard_at = network.time()
        self._least_round_trip_s = network.round_trip_s(*self._hosts)

    def info(self) -> TcpInfo:
        round_trip_s, heard_s = self._network.round_trip_s(*self._hosts), self._network.time() - self._heard_at
        return TcpInfo(min(round_trip_s, self._least_round_trip_s), heard_s, round_trip_s, self._acked_bytes)

    def setsockopt(self, level: int, option: int, value: Any) -> None:
        if (level, option) == (socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT):
            self._kernel_bytes = value or KERNEL_BYTES

    def get_write_buffer_size(self) -> int:
        return max(0, self._waiting_bytes - self._kernel_bytes)

    def _send(self, data: bytes | None) -> None:
        self._waiting.append(data)
        self._waiting_bytes += len(data or b"")
        if not self._is_sending:
            self._transmit()
        if not self._is_full and self.get_write_buffer_size() > HIGH_WATER_BYTES:
            self._is_full = True
            self._protocol.pause_writing()

    def _transmit(self) -> None:
        """Put waiting data on the wire, until the router's queue is full."""
        network, world, now = self._network, self._network.world, self._network.time()
        wire, self._is_sending = network.wire(*self._hosts), False
        while self._waiting and not self._is_sending:
            data = self._take(max(PACKET_BYTES, wire.bytes_per_s * SEGMENT_S))
            wire.free_at = max(wire.free_at, now) + len(data or b"") / wire.bytes_per_s
            travel = int((wire.free_at - now + network.round_trip_s(*self._hosts) / 2) * 1e6) + world.about(MS // 4)
            self._arrives_at = max(self._arrives_at, world.now + travel)
            world.after(self._arrives_at - world.now, self._arrive, data)
            if (wait_s := wire.free_at - now - wire.queue_s) > 0:
                self._is_sending = True
                world.after(math.ceil(wait_s * 1e6), self._transmit)
        if self._is_full and self.get_write_buffer_size() <= LOW_WATER_BYTES:
            self._process.run(network.call_soon, self._resume)

    def _take(self, bytes_max: float) -> bytes | None:
        if self._waiting[0] is None:
            return self._waiting.popleft()
        data = b""
        while self._waiting and self._waiting[0] is not None and len(data) < bytes_max:
            data += self._waiting.popleft()
        if len(data) > bytes_max:
            self._waiting.appendleft(data[int(bytes_max) :])
            data = data[: int(bytes_max)]
        self._waiting_bytes -= len(data)
        return data

    def _resume(self) -> None:
        if self._is_full and not self._is_closing:
            self._is_full = False
            self._protocol.resume_writing()

    def _arrive(self, data: bytes | None) -> None:
        self._unsent.append(data)
        if len(self._unsent) == 1:
            self._deliver()
        if self._is_closing and self.other.is_closing():
            self._waiting.clear()

    def _receive(self, data: bytes | None) -> None:
        """The kernel receives data even while the process gets no processor."""
        self._heard_at = self._network.time()
        self.other._acked_bytes += len(data or b"")
        self._unread.append(data)
        if not self._process.is_paused:
            self._read()
        elif len(self._unread) == 1:
            self._network.call_soon(self._read)

    def pause_reading(self) -> None:
        self._is_reading = False

    def resume_reading(self) -> None:
        self._is_reading = True
        self._network.call_soon(self._read)

    def _read(self) -> None:
        while self._unread and self._is_reading:
            super()._receive(self._unread.popleft())


class ShapedNetwork(Network):
    socket_type = ShapedSocket

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.hardware: defaultdict[str, Hardware] = defaultdict(Hardware)
        self._job_delay = self.sync_delay

    @property
    def here(self) -> Hardware:
        """The hardware of the process that runs now."""
        process = PROCESS.get(None)
        return self.hardware[CLIENTS if process is None or process.is_dead else process.host]

    def round_trip_s(self, one: str, other: str) -> float:
        if one in (CLIENTS, other) or other == CLIENTS:
            return 0.0
        return max(self.hardware[one].round_trip_s, self.hardware[other].round_trip_s)

    def is_cut(self, one: str, other: str) -> bool:
        return CLIENTS not in (one, other) and super().is_cut(one, other)

    def wire(self, sender: str, receiver: str) -> Wire:
        if sender in (CLIENTS, receiver) or receiver == CLIENTS:
            return self.hardware[CLIENTS].outgoing
        outgoing, incoming = self.hardware[sender].outgoing, self.hardware[receiver].incoming
        return outgoing if outgoing.bytes_per_s <= incoming.bytes_per_s else incoming

    def sync_delay(self) -> int:
        return self._delay(self.here.sync_s, self.here.log_hangs_until)

    def apply_delay(self, machine: Any) -> int:
        here = self.here
        return self._delay(here.job_s + here.sync_s * (machine.committing_index is not None), here.state_hangs_until)

    def is_applying(self) -> bool:
        return self.here.apply_bytes_per_s < math.inf and self.here.state_hangs_until > self.time()

    def _delay(self, usual_s: float, hangs_until: float) -> int:
        return max(self.world.about(int(usual_s * 1e6)), int(hangs_until * 1e6) - self.world.now)

    async def create_connection(self, factory: Any, host: str, port: int, **_: Any) -> tuple[Socket, Any]:
        if round_trip_s := self.round_trip_s(PROCESS.get().host, host):
            await asyncio.sleep(round_trip_s)
        return await super().create_connection(factory, host, port)

    def disconnect(self, process: HostProcess, *, is_silent: bool) -> None:
        super().disconnect(process, is_silent=is_silent)
        self.resume(process)


@contextmanager
def on_hardware(network: ShapedNetwork, records: Records, looked_at: Callable[..., None]) -> Iterator[None]:
    """Like `faked`, but nodes measure their simulated hardware."""

    def wall_s() -> float:
        return 1e9 + network.time() + network.here.clock_ahead_s

    def statvfs(_path: Any) -> os.statvfs_result:
        free = network.here.free_bytes // BLOCK_BYTES
        return os.statvfs_result((BLOCK_BYTES, BLOCK_BYTES, DISK_BYTES // BLOCK_BYTES, free, free, 0, 0, 0, 0, 255))

    def look_at_space(space: watchdogs.DiskSpace) -> None:
        if not space._is_closed.is_set():
            space.free_bytes = network.here.free_bytes
            network.call_later(watchdogs.POLL_INTERVAL_S, look_at_space, space)

    count_applied = WriteThrottle.applied

    def applied(throttle: WriteThrottle, size_bytes: int, _took_s: float) -> None:
        """A job runs at one moment, so the time for its entries delays the next one."""
        here = network.here
        if took_s := size_bytes / here.apply_bytes_per_s:
            here.state_hangs_until = max(here.state_hangs_until, network.time()) + took_s
        count_applied(throttle, size_bytes, took_s)

    replaced = [
        # The first three are the originals, which `faked` replaces.
        (Server, "_open_monitor", Server._open_monitor),
        (LinkMonitor, "_ping", LinkMonitor._ping),
        (transport, "DIAL_WAIT_MAX_S", transport.DIAL_WAIT_MAX_S),
        (watchdogs.DiskSpace, "start", look_at_space),
        (WriteThrottle, "applied", applied),
        (wal, "WalOptions", lambda: WalOptions(segment_bytes=256 << 10)),
        (time, "time", wall_s),
        (time, "process_time", lambda: 0.0),
        (time, "time_ns", lambda: int(wall_s() * 1e9)),
        (os, "statvfs", statvfs),
    ]
    for name, module in list(sys.modules.items()):
        if name.startswith("raftkv.") and vars(module).get("tcp_info") is tcp_info:
            replaced.append((module, "tcp_info", ShapedSocket.info))
    with faked(network, records, looked_at), ExitStack() as stack:
        for owner, name, value in replaced:
            stack.enter_context(patch.object(owner, name, value))
        yield
