"""A network in which the clients have a distance to each member, and can lose their links."""

from __future__ import annotations

import random
from collections import defaultdict
from collections.abc import Callable, Sequence
from typing import Any

from tests.sim.hiccups.run import BackoffNetwork
from tests.sim.minority.hardware import CLIENTS, ShapedSocket
from tests.sim.nodes.loop import PROCESS
from tests.sim.world import World

CLOSED_PORT = 1
ZONE_COUNT = 3
DISTANCES_MS = ((1, 2, 30), (1, 1, 1), (2, 30, 30), (12, 20, 30), (1, 2, 30), (30, 30, 30), (1, 12, 30))
"""Round trips from the clients to the zones. The seeds take them in turn. None is close to half of another distant one."""


class _ZonedSocket(ShapedSocket):
    """Each connection has its own port, by which a member counts its streams."""

    def __init__(self, network: ZonedNetwork, process: Any, protocol: Any, peer_host: str) -> None:
        super().__init__(network, process, protocol, peer_host)
        self.peer_host = peer_host
        self._extra["peername"] = peer_host, next(network._numbers)
        self._extra["sockname"] = process.host, 0  # Without it, a member hands no client over.
        if network.has_proxy and CLIENTS in self._hosts:
            self._least_round_trip_s = 0.0

    def _send(self, data: bytes | None) -> None:
        network, (sender, receiver) = self._network, self._hosts
        if receiver == CLIENTS:
            earliest = network.time() + network.response_delay_s
        else:
            earliest = network.requests_wait_until if sender == CLIENTS else network.lags_until[receiver]
        self._arrives_at = max(self._arrives_at, int(earliest * 1e6))
        super()._send(data)


class ZonedNetwork(BackoffNetwork):
    """Attributes:
    zones: by member, all members of its zone.
    distances_s: by member, its round trip to the clients.
    has_proxy: whether TCP hides these distances, so that the clients must measure them.
    hidden: the members that no client reaches. Those in `cut` reach no peer.
    refuses_clients: whether the clients' new connections are refused.
    lags_until: by member, the time for which the messages of its peers wait.
    on_dial: called with the host to which a process begins to connect.
    """

    socket_type = _ZonedSocket

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.zones: dict[str, Sequence[str]] = {}
        self.distances_s: dict[str, float] = {}
        self.has_proxy = self.refuses_clients = False
        self.hidden: set[str] = set()
        self.lags_until: defaultdict[str, float] = defaultdict(float)
        self.response_delay_s = self.requests_wait_until = 0.0
        self.on_dial: Callable[[str], None] = lambda _: None

    def place(self, members: Sequence[str], seed: int) -> str:
        """Spread the members over the zones, and return a description."""
        rng = random.Random(f"zones {seed}")
        distances_ms = rng.sample(DISTANCES_MS[seed % len(DISTANCES_MS)], ZONE_COUNT)
        are_apart, self.has_proxy = rng.random() < 0.5, rng.random() < 0.25
        for position, member in enumerate(members):
            zone = position % ZONE_COUNT
            self.zones[member] = members[zone::ZONE_COUNT]
            self.distances_s[member] = distances_ms[zone] / 1000
            if are_apart:
                self.hardware[member].round_trip_s = (distances_ms[zone] - min(distances_ms)) / 1000
        return f"round trips: {self.distances_s}; members apart: {are_apart}; proxy: {self.has_proxy}"

    def round_trip_s(self, one: str, other: str) -> float:
        if CLIENTS in (one, other):
            return self.distances_s[other if one == CLIENTS else one]
        return super().round_trip_s(one, other)

    def is_cut(self, one: str, other: str) -> bool:
        if CLIENTS in (one, other):
            return one in self.hidden or other in self.hidden
        return super().is_cut(one, other)

    async def create_connection(self, factory: Any, host: str, port: int, **options: Any) -> Any:
        self.on_dial(host)
        if self.refuses_clients and PROCESS.get().host == CLIENTS:
            port = CLOSED_PORT
        return await super().create_connection(factory, host, port, **options)
