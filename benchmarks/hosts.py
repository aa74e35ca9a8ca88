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


@contextmanager
def hosts(count: int) -> Iterator[Sequence[Host]]:
    """Connected hosts. Needs root."""
    with ExitStack() as stack:
        switch, *others = (namespace(stack) for _ in range(count + 1))
        found = [Host(f"10.0.0.{number}", pid) for number, pid in enumerate(others, start=1)]
        inside = Host("", switch)
        _ip(inside, "link add bridge type bridge")
        _ip(inside, "link set bridge up")
        for number, host in enumerate(found, start=1):
            _ip(inside, f"link add port{number} type veth peer name eth0 netns {host.pid}")
            _ip(inside, f"link set port{number} master bridge up")
            _ip(host, f"address add {host.address}/24 dev eth0")
            _ip(host, "link set lo up")
            _ip(host, "link set eth0 up")
        yield found


def namespace(stack: ExitStack) -> int:
    """Create a network namespace that ends with `stack`. Returns the ID of a process in it."""
    holder = stack.enter_context(subprocess.Popen(["unshare", "--net", "sleep", "infinity"]))
    stack.callback(holder.kill)
    ours = os.readlink("/proc/self/ns/net")
    link = Path(f"/proc/{holder.pid}/ns/net")
    wait_for(lambda: os.readlink(link) != ours, "a network namespace")
    return holder.pid


def _ip(host: Host, arguments: str) -> None:
    subprocess.run(host.command("ip", *arguments.split()), check=True)
