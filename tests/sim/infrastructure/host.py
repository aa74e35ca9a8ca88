"""A host with a data directory, and a supervisor that restarts its node as systemd does."""

from __future__ import annotations

import asyncio
import itertools
import os
import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from raftkv.config import ServerConfig
from raftkv.errors import DataLostError, RaftkvError
from raftkv.node import Node
from raftkv.server import Server
from raftkv.startup import node_process
from raftkv.state.machine.skipping import EntryError
from raftkv.storage import fingerprint
from tests.sim.infrastructure.network import HostProcess, Network

if TYPE_CHECKING:
    from tests.sim.infrastructure.checks import Checks

RESTART_S = 2.0


class Disks:
    """Creates data directories and copies of them."""

    def __init__(self, directory: Path) -> None:
        self._names = (directory / f"disk-{number}" for number in itertools.count())

    def empty(self) -> Path:
        return next(self._names)

    def copy(self, disk: Path) -> Path:
        copy = self.empty()
        if disk.exists():
            shutil.copytree(disk, copy, copy_function=_copy_sparse)
        return copy

    def after_crash(self, disk: Path) -> Path:
        """Return the same disk in another directory. It keeps the fingerprint, so the node does not take it for a copy."""
        copy = self.copy(disk)
        original, copied, aside = disk / fingerprint.DIRECTORY, copy / fingerprint.DIRECTORY, copy / "aside"
        if original.exists():
            original.rename(aside)
            copied.rename(original)
            aside.rename(copied)
        return copy


def _copy_sparse(source: str, target: str) -> None:
    with open(source, "rb") as read_from, open(target, "wb") as write_to:
        size = os.fstat(read_from.fileno()).st_size
        used = os.lseek(read_from.fileno(), 0, os.SEEK_HOLE) if source.endswith(".mdb") and size else size
        while used < size and os.fstat(read_from.fileno()).st_blocks * 512 > used:  # There is data after the hole.
            used = os.lseek(read_from.fileno(), os.lseek(read_from.fileno(), used, os.SEEK_DATA), os.SEEK_HOLE)
        write_to.write(os.pread(read_from.fileno(), used, 0))
        write_to.truncate(size)


class Program(HostProcess):
    """One run of `raftkv serve`.

    Attributes:
        server: its node, while the node serves clients.
        keys: the keys that the node has applied.
        states: a hash of the keys at each revision that the node has had.
    """

    def __init__(self, host: str, disk: Path) -> None:
        super().__init__(host)
        self.disk = disk
        self.server: Server | None = None
        self.since = 0.0
        self.machine: Any = None
        self.keys: frozenset[bytes] = frozenset()
        self.states: dict[int, int] = {}
        self.task: asyncio.Task[None]

    @property
    def node(self) -> Node | None:
        is_up = self.server is not None and not self.is_dead and not self.server.node.stopped.done()
        return self.server.node if is_up else None


class Host:
    def __init__(
        self,
        config: ServerConfig,
        join: str,
        network: Network,
        disks: Disks,
        checks: Checks,
        say: Callable[[str], None],
    ) -> None:
        self.name = config.name
        self.address = config.listen_peer_urls[0].split("/")[2].split(":")[0]
        self.config = config
        self.join = join
        self.disk = disks.empty()
        self.program: Program | None = None
        self.ended: list[Program] = []
        self._network = network
        self._disks = disks
        self._checks = checks
        self._say = say
        self._restart: asyncio.TimerHandle | None = None

    @property
    def node(self) -> Node | None:
        return None if self.program is None else self.program.node

    def start(self, *, force_new_cluster: bool = False) -> None:
        if self.program is None:
            self._cancel_restart()
            self._network.without_power.discard(self.address)
            program = self.program = Program(self.address, self.disk)
            program.task = program.run(self._network.create_task, self._serve(program, force_new_cluster))

    async def _serve(self, program: Program, force_new_cluster: bool) -> None:
        refused: list[int] = []

        async def accompany(server: Server) -> None:
            program.server, program.since = server, self._network.time()
            self._checks.serves(program, is_forced=force_new_cluster)
            try:
                await asyncio.Event().wait()
            finally:
                program.server = None
                error = server.node.stopped.exception() if server.node.stopped.done() else None
                if isinstance(error, DataLostError) and error.is_final:
                    refused.append(server.node.raft.node_id)

        try:
            config = replace(self.config, data_dir=program.disk, force_new_cluster=force_new_cluster)
            await node_process.run(config, join=self.join, accompany=accompany)
        except EntryError as error:
            self._checks.fail("every entry can be applied", f"{self.name}: {error}", error)
        except RaftkvError as error:
            if not program.is_dead:
                self._say(f"{self.name} ends: {error}")
                for member in refused:
                    self._checks.was_refused(program, member)
                self._ended(program, is_silent=False)
                self._restart = self._network.call_later(RESTART_S, self.start)
        except Exception as error:
            self._checks.fail("nodes stop only with an explanation", f"{self.name}: {error!r}", error)

    def join_instead(self, other: Host) -> None:
        """Change the flags, so that the node joins the cluster of another host."""
        self.config = replace(self.config, initial_cluster={})
        self.join = f"http://{other.address}:2379"

    def crash(self, *, is_silent: bool = False) -> None:
        """End the node at once. Its process continues on the old directory, only to close its files."""
        self._cancel_restart()
        if (program := self.program) is not None:
            self.disk = self._disks.after_crash(self.disk)
            self._ended(program, is_silent=is_silent)
            program.run(program.on_signal or program.task.cancel)

    async def stop(self) -> None:
        """Stop the node as SIGTERM does."""
        if (program := self.program) is not None and program.on_signal is not None:
            program.run(program.on_signal)
            await asyncio.wait([program.task])
        self.crash()

    def _ended(self, program: Program, *, is_silent: bool) -> None:
        self._network.disconnect(program, is_silent=is_silent)
        self.ended.append(program)
        self.program = None

    def _cancel_restart(self) -> None:
        if self._restart is not None:
            self._restart.cancel()
