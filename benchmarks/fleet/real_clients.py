"""Real clients among the modelled ones, which show whether the model is right: etcdctl, and raftkv's Python client."""

from __future__ import annotations

import asyncio
import subprocess
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Final

import raftkv.aio
from benchmarks.fleet.bystander import Bystander
from benchmarks.fleet.go_model import RESTART_S
from benchmarks.fleet.marks import CONFIG, MARK_KEY, TTL_S, Sightings
from raftkv.lab.cluster.state import TOKEN_VARIABLE
from raftkv.pb import paths, rpc_pb2
from tests.rigs.production import PASSWORD, Site

START_S: Final = 60.0


class RealClients:
    """Clients that each watch the settings and keep a key alive. They end with `stack`."""

    def __init__(self, site: Site, bystander: Bystander, stack: AsyncExitStack, *, with_password: bool) -> None:
        self.sightings: list[Sightings] = []
        self.errors: Counter[str] = Counter()
        self._site = site
        self._bystander = bystander
        self._stack = stack
        self._with_password = with_password
        self._revisions: dict[bytes, int] = {}
        """The revision at which each client has registered its key."""
        self._renewers: dict[bytes, asyncio.subprocess.Process] = {}

    async def add_python(self) -> None:
        """Each prefers another member, as the manual advises."""
        first, key, sightings = len(self.sightings) % 3, self._next_key(), Sightings()
        endpoints = self._site.endpoints[first:] + self._site.endpoints[:first]
        login = {"user": "shop", "password": PASSWORD} if self._with_password else {}
        kv = raftkv.aio.connect(endpoints, timeout=START_S, **self._site.files("shop"), **login)
        await self._stack.enter_async_context(kv)
        config = {"mark": "0"}
        config = await kv.mirror(CONFIG, on_change=lambda _: sightings.add(config["mark"]))
        registration = kv.register(key, "up", ttl=TTL_S)
        await self._stack.enter_async_context(registration)
        await self._remember(key, sightings)

    async def add_etcdctl(self) -> None:
        key, sightings = self._next_key(), Sightings()
        revision = (await self._bystander.get(MARK_KEY)).header.revision
        watching = asyncio.create_task(self._watch(revision + 1, sightings))
        self._stack.callback(watching.cancel)
        lease = (await self._bystander.insist(paths.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=TTL_S))).ID
        await self._bystander.insist(paths.PUT, rpc_pb2.PutRequest(key=key, value=b"up", lease=lease))
        self._renewers[key] = await self._start(["lease", "keep-alive", f"{lease:x}"])
        first_renewal = await asyncio.wait_for(self._renewers[key].stdout.readline(), START_S)
        assert b"keepalived" in first_renewal, first_renewal
        await self._remember(key, sightings)

    async def _watch(self, revision: int, sightings: Sightings) -> None:
        """Start `etcdctl watch` again after an error, as a supervisor would. With etcd, an election can end it."""
        while True:
            process = await self._start(["watch", "--prefix", f"--rev={revision}", CONFIG.decode()])
            async for line in process.stdout:
                if line.strip().isdigit():
                    sightings.add(line)
            self.errors["etcdctl watch has ended"] += 1
            await asyncio.sleep(RESTART_S)

    async def lost_keys(self) -> set[bytes]:
        """Return the keys that have expired at some time, or whose lease etcdctl has given up."""
        lost = {key for key, process in self._renewers.items() if process.returncode is not None}
        for key, revision in self._revisions.items():
            if [item.create_revision for item in (await self._bystander.get(key)).kvs] != [revision]:
                lost.add(key)
        return lost

    def _next_key(self) -> bytes:
        return b"shop/up/real-%d" % len(self.sightings)

    async def _remember(self, key: bytes, sightings: Sightings) -> None:
        self._revisions[key] = (await self._bystander.get(key)).kvs[0].create_revision
        self.sightings.append(sightings)

    async def _start(self, arguments: Sequence[str]) -> asyncio.subprocess.Process:
        """With the cluster's token, its reaper ends the process if this one dies."""
        command = [f"{TOKEN_VARIABLE}={self._site.cluster.state.token}"]
        command += [*self._site.etcdctl("shop", with_password=self._with_password), f"--dial-timeout={START_S:g}s"]
        process = await asyncio.create_subprocess_exec(
            "env", *command, *arguments, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
        )
        self._stack.push_async_callback(_end, process)
        return process


async def _end(process: asyncio.subprocess.Process) -> None:
    if process.returncode is None:
        process.kill()
    await process.wait()
