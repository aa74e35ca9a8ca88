"""A TCP proxy for all links between the nodes of a local cluster. The proxy needs no root privileges.

To connect to node b, node a connects to a port of the proxy, which forwards the data to the peer port of b. Each
direction between two nodes has its own ``Rule``. Changed rules also apply to open connections.

    a ──connects──► [port a→b] ══ traffic a→b ══►  b's peer port
                               ◄══ traffic b→a ══

A cut link behaves like a network that loses packets. The proxy holds back the data of a cut link instead of dropping
it, because TCP would send lost data again. While a link is cut, the nodes do not notice that the other side closes a
connection, and new connections get no response. When a cut link is healed, all data that was held back is delivered.

If a node refuses connections, the proxy's ports for this node refuse connections, too. raftkv's failover relies on
this, because a refused connection shows that the process is dead.

The proxy is started as ``python -m raftkv.lab.cluster.proxy``, and reads its settings as one line of JSON from standard
input.
"""

from __future__ import annotations

import asyncio
import json
import signal
import socket
import struct
import sys
from collections.abc import AsyncIterator, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

import uvloop

from raftkv.lab.cluster.gate import Gate
from raftkv.lab.cluster.links import OPEN, PROXY_READY_TEXT, Mode, Rule, rules_from_wire, rules_to_wire
from raftkv.lab.cluster.ports import LOOPBACK
from raftkv.lab.cluster.relay import Side, join

_TARGET_POLL_INTERVAL_S = 0.02
_CONNECT_DEADLINE_S = 5.0
_PROBE_DEADLINE_S = 0.05


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The settings of a proxy.

    Attributes:
        token: password that every request to the control port must contain.
        links: for each link, the source node, the target node, and the proxy's port to which the source node connects.
        targets: the peer port of each node.
        gates: for each gate, the target node and the port to which all other nodes connect. Gates are necessary for
            servers such as etcd, in which all nodes connect to a peer at the same address.
    """

    token: str
    control_port: int
    links: Sequence[tuple[str, str, int]]
    targets: Mapping[str, int]
    gates: Sequence[tuple[str, int]] = ()


class Link:
    """All connections that ``source`` opens to ``target``. They arrive at the proxy's ``port``, or through a `Gate` if
    ``port`` is None.
    """

    def __init__(
        self,
        source: str,
        target: str,
        *,
        port: int | None,
        target_port: int,
        rules: Mapping[tuple[str, str], Rule],
        tasks: asyncio.TaskGroup,
    ) -> None:
        self.source = source
        self.target = target
        self._port = port
        self._target_port = target_port
        self._rules = rules
        self._tasks = tasks
        self._own_tasks: set[asyncio.Task[None]] = set()
        self._listener: asyncio.Server | None = None
        self._listener_changes = asyncio.Lock()
        self._waiting: set[Side] = set()  # Accepted connections that are not connected to the target yet.
        self._joined: set[Side] = set()

    def rule(self, *, towards_target: bool) -> Rule:
        """Return the current rule for one direction of the link."""
        pair = (self.source, self.target) if towards_target else (self.target, self.source)
        return self._rules.get(pair, OPEN)

    @property
    def modes(self) -> set[Mode]:
        return {self.rule(towards_target=True).mode, self.rule(towards_target=False).mode}

    async def open(self) -> None:
        """Accept connections for this link whenever the target node accepts connections."""
        if self._port is None:
            return
        await self._mirror_target()
        self._start(self._keep_mirroring())

    def close(self) -> None:
        """Close all connections of the link, and accept no more."""
        for task in self._own_tasks:
            task.cancel()
        self._stop_listening()
        self._break_connections()

    async def rules_changed(self) -> None:
        """Apply the changed rules to connections that are already open."""
        if Mode.RESET in self.modes:
            self._break_connections()
        for side in list(self._joined):
            side.rule_changed()
        await self._mirror_target()
        if self.modes == {Mode.OPEN}:
            for side in list(self._waiting):
                self._dial(side)

    def target_lost(self) -> None:
        """Handle the end of a connection to the target. If the target now refuses connections, close the link's port
        before the source reconnects.
        """
        if not self._should_listen():
            self._stop_listening()

    def take(self, side: Side) -> None:
        """Handle a new connection: connect it to the target, or let it wait while the link is cut."""
        if Mode.RESET in self.modes:
            side.abort()
            return
        self._waiting.add(side)
        if Mode.CUT not in self.modes:
            self._dial(side)

    def forget(self, side: Side) -> None:
        """Stop tracking a closed connection."""
        self._waiting.discard(side)
        self._joined.discard(side)

    def _break_connections(self) -> None:
        for side in self._waiting | self._joined:
            side.abort()

    def _dial(self, dialer: Side) -> None:
        self._waiting.discard(dialer)
        self._start(self._connect(dialer))

    async def _connect(self, dialer: Side) -> None:
        """Connect to the target node, and forward data between the two nodes."""
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(_CONNECT_DEADLINE_S):
                _, far = await loop.create_connection(lambda: Side(on_lost=self.forget), LOOPBACK, self._target_port)
        except (OSError, TimeoutError):
            self.target_lost()
            dialer.abort()
            return
        if dialer.lost or far.lost:
            far.abort()
            dialer.abort()
            return
        self._joined |= {dialer, far}
        join(dialer, far, self)

    def _should_listen(self) -> bool:
        """Return whether the link's port should be open: if the target listens, or if the link is cut. On a cut link,
        connection attempts must get no response instead of being refused.
        """
        return self._port is not None and (Mode.CUT in self.modes or _listens(self._target_port))

    async def _keep_mirroring(self) -> None:
        """Open the link's port when a target that was down accepts connections again. A running target needs no checks,
        because the proxy notices when its connections end.
        """
        while True:
            await asyncio.sleep(_TARGET_POLL_INTERVAL_S)
            if self._listener is None:
                await self._mirror_target()

    async def _mirror_target(self) -> None:
        async with self._listener_changes:
            if not self._should_listen():
                self._stop_listening()
            elif self._listener is None:
                self._listener = await self._listen()

    async def _listen(self) -> asyncio.Server:
        holder = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        assert self._port is not None, "a link behind a gate does not listen"
        holder.bind((LOOPBACK, self._port))
        loop = asyncio.get_running_loop()
        return await loop.create_server(lambda: Side(on_made=self.take, on_lost=self.forget), sock=holder)

    def _stop_listening(self) -> None:
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = self._tasks.create_task(work)
        self._own_tasks.add(task)
        task.add_done_callback(self._own_tasks.discard)


def _listens(port: int) -> bool:
    """Return whether a process listens on the port, even a paused one. This blocks, but only for microseconds."""
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        # Close the test connection with a reset, so that nothing of it remains at the target.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        probe.settimeout(_PROBE_DEADLINE_S)
        try:
            probe.connect((LOOPBACK, port))
        except TimeoutError:
            return True  # The target node listens, but its queue of new connections is full.
        except OSError:
            return False
    return True


class Proxy:
    """The proxy through which all nodes of a cluster are connected, and the port that controls this proxy."""

    def __init__(self, tasks: asyncio.TaskGroup, settings: Settings) -> None:
        self._settings = settings
        self._rules: dict[tuple[str, str], Rule] = {}
        targets = settings.targets
        self._links = [
            Link(a, b, port=port, target_port=targets[b], rules=self._rules, tasks=tasks)
            for a, b, port in [*settings.links, *_links_behind(settings)]
        ]
        self._gates = [
            Gate(port, token=settings.token, links={link.source: link for link in self._links if link.target == target})
            for target, port in settings.gates
        ]
        self._control: asyncio.Server | None = None

    async def open(self) -> None:
        """Open the control port and the links."""
        for link in self._links:
            await link.open()
        for gate in self._gates:
            await gate.open()
        self._control = await asyncio.start_server(self._answer, LOOPBACK, self._settings.control_port)

    def close(self) -> None:
        """Close the control port and all links."""
        if self._control is not None:
            self._control.close()
        for gate in self._gates:
            gate.close()
        for link in self._links:
            link.close()

    async def set_rules(self, rules: Mapping[tuple[str, str], Rule]) -> None:
        """Replace the rules of all links. The new rules are in effect when this method returns.

        Raises:
            ValueError: a rule names an unknown node.
        """
        names = sorted(self._settings.targets)
        unknown = {name for pair in rules for name in pair}.difference(names)
        if unknown:
            raise ValueError(f"no node {min(unknown)!r} behind this proxy; it has {', '.join(names)}")
        self._rules.clear()
        self._rules.update(rules)
        for link in self._links:
            await link.rules_changed()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Handle a control request, which has the cluster's token and optionally new rules. Respond with the rules."""
        try:
            request = json.loads(await reader.readline())
            if request["token"] != self._settings.token:
                raise ValueError("this proxy belongs to another cluster")
            if "rules" in request:
                await self.set_rules(rules_from_wire(request["rules"]))
            answer: dict[str, Any] = {"rules": rules_to_wire(self._rules)}
        except (ValueError, KeyError, TypeError) as error:
            answer = {"error": str(error)}
        writer.write(json.dumps(answer).encode() + b"\n")
        with suppress(ConnectionError):
            await writer.drain()
        writer.close()


def _links_behind(settings: Settings) -> list[tuple[str, str, None]]:
    gated = [target for target, _ in settings.gates]
    return [(source, target, None) for source in gated for target in gated if source != target]


@asynccontextmanager
async def running(settings: Settings) -> AsyncIterator[Proxy]:
    """Run a proxy while the context is open."""
    async with asyncio.TaskGroup() as tasks:
        proxy = Proxy(tasks, settings)
        try:
            await proxy.open()
            yield proxy
        finally:
            proxy.close()


async def _main(settings: Settings) -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with running(settings):
        print(PROXY_READY_TEXT, file=sys.stderr, flush=True)  # noqa: T201 - the log of this process is its standard error
        await stop.wait()


if __name__ == "__main__":
    uvloop.run(_main(Settings(**json.loads(sys.stdin.readline()))))
