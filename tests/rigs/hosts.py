"""Simulate hosts for applications: network namespaces with the addresses 10.0.0.1, 10.0.0.2, …, on one bridge. Needs
root.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.support import wait_for


@dataclass(frozen=True)
class Host:
    """A network namespace, which exists as long as the process that created it."""

    address: str
    pid: int

    def command(self, *words: str) -> list[str]:
        """Return the command line that runs a program on this simulated host."""
        return ["nsenter", "--target", str(self.pid), "--net", *words]

    def run(self, line: str) -> None:
        subprocess.run(self.command(*line.split()), check=True)


@contextmanager
def hosts(count: int) -> Iterator[Sequence[Host]]:
    """Connected hosts. Needs root."""
    with ExitStack() as stack:
        switch, *others = (namespace(stack) for _ in range(count + 1))
        found = [Host(f"10.0.0.{number}", pid) for number, pid in enumerate(others, start=1)]
        inside = Host("", switch)
        inside.run("ip link add bridge type bridge")
        inside.run("ip link set bridge up")
        for number, host in enumerate(found, start=1):
            inside.run(f"ip link add port{number} type veth peer name eth0 netns {host.pid}")
            inside.run(f"ip link set port{number} master bridge up")
            host.run(f"ip address add {host.address}/24 dev eth0")
            host.run("ip link set lo up")
            host.run("ip link set eth0 up")
        yield found


def namespace(stack: ExitStack) -> int:
    """Create a network namespace that ends with `stack`. Returns the ID of a process in it."""
    # The holder ends with this process. It gets no Ctrl-C, because nodes still use the network until they are stopped.
    holder = stack.enter_context(subprocess.Popen(["unshare", "--net", "cat"], stdin=subprocess.PIPE, process_group=0))
    stack.callback(holder.kill)
    ours = os.readlink("/proc/self/ns/net")
    link = Path(f"/proc/{holder.pid}/ns/net")
    wait_for(lambda: os.readlink(link) != ours, "a network namespace")
    return holder.pid
