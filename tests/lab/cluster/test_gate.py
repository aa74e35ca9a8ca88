"""The proxy recognizes nodes by their processes: two nodes connect to one port, and only one of them is cut off.

The proxy carries the links of a local test cluster. A *gate* is its port for the connections to one node.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from raftkv.lab.cluster.links import Mode, Rule
from raftkv.lab.cluster.ports import hold_ports, port_of
from raftkv.lab.cluster.proxy import Proxy, Settings, running
from raftkv.lab.cluster.state import TOKEN_VARIABLE
from tests.lab.cluster.test_proxy import Echo
from tests.support import WAIT_S

TOKEN = "token-of-this-test"
NEVER_S = 0.3

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="asks /proc who dials: Linux only")

# Connects to the given port, sends each line of its input, and prints what it receives.
NODE = """
import socket, sys
with socket.create_connection(("127.0.0.1", int(sys.argv[1]))) as connection, connection.makefile("rwb", buffering=0) as stream:
    for line in sys.stdin.buffer:
        stream.write(line)
        sys.stdout.buffer.write(stream.readline() or b"closed\\n")
        sys.stdout.buffer.flush()
"""


class Node:
    """A process with a node's name and normally with its cluster's token."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process

    @classmethod
    async def start(cls, name: str, port: int, *, token: str = TOKEN) -> Node:
        return cls(
            await asyncio.create_subprocess_exec(
                *(sys.executable, "-c", NODE, str(port), "--name", name),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.DEVNULL,
                env=os.environ | {TOKEN_VARIABLE: token},
            )
        )

    async def say(self, text: bytes, *, within_s: float = WAIT_S) -> bytes:
        """Send data and return the response, or b"" if the connection broke. Raises TimeoutError."""
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(text + b"\n")
        async with asyncio.timeout(within_s):
            return (await self.process.stdout.readline()).rstrip(b"\n")

    async def end(self) -> None:
        if self.process.returncode is None:
            self.process.kill()
        await self.process.communicate()


@asynccontextmanager
async def gated() -> AsyncIterator[tuple[Proxy, int]]:
    """A gate in front of n1 that n2 and n3 may connect to."""
    holders = hold_ports(5)
    control, gate, *others = (port_of(holder) for holder in holders)
    echo = Echo(others[0])
    await echo.start()
    targets = dict(zip(("n1", "n2", "n3"), others, strict=True))
    for holder in holders[:2]:
        holder.close()
    settings = Settings(
        token=TOKEN, control_port=control, links=[], targets=targets, gates=[("n1", gate), ("n2", 0), ("n3", 0)]
    )
    async with running(settings) as proxy:
        yield proxy, gate
    echo.die()
    for holder in holders[2:]:
        holder.close()


@pytest.mark.long
async def test_the_proxy_distinguishes_nodes_that_connect_to_the_same_port() -> None:
    async with gated() as (proxy, gate):
        two, three = await Node.start("n2", gate), await Node.start("n3", gate)
        assert (await two.say(b"hello"), await three.say(b"hello")) == (b"hello", b"hello")

        await proxy.set_rules({("n2", "n1"): Rule(mode=Mode.CUT)})

        assert await three.say(b"still here") == b"still here"
        with pytest.raises(TimeoutError):
            await two.say(b"held", within_s=NEVER_S)

        await proxy.set_rules({})

        assert await two.process.stdout.readline() == b"held\n"  # type: ignore[union-attr]
        await two.end()
        await three.end()


@pytest.mark.long
async def test_the_proxy_refuses_a_node_of_another_cluster() -> None:
    async with gated() as (_, gate):
        stranger = await Node.start("n2", gate, token="of another cluster")

        assert await stranger.say(b"hello") in (b"", b"closed")
        await stranger.end()
