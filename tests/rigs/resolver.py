"""The C library's real resolver, with name servers of our own. Needs root.

    @with_resolver()
    def test_something(resolver, tmp_path):
        resolver.records["a.test"] = "127.0.0.1"
        resolver.servers[0].set("silent")

A private mount namespace has its own resolv.conf, so the host's files and name servers are not involved. Only new
threads and processes inherit a namespace. A test therefore runs in a process of its own.
"""

from __future__ import annotations

import ctypes
import functools
import importlib
import inspect
import os
import pickle
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from tests.rigs.name_server import Mode, NameServer

_CLONE_NEWNS = 0x20000


@dataclass(frozen=True)
class Resolver:
    """The name servers in the order of resolv.conf, and the records that they share."""

    servers: Sequence[NameServer]
    records: dict[str, str]

    def set(self, mode: Mode, *names: str, delay_s: float = 0.0) -> None:
        """Call `NameServer.set` on all servers."""
        for server in self.servers:
            server.set(mode, *names, delay_s=delay_s)


def use_name_servers(
    addresses: Sequence[str], *, options: str = "", search: str = ".", sources: str = "files dns"
) -> None:
    """Give this thread, and all that it starts from now on, these name servers. There is no way back."""
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNS):  # `os.unshare` needs Python 3.12.
        raise OSError(ctypes.get_errno(), "cannot create a mount namespace")
    subprocess.run(["mount", "--make-rprivate", "/"], check=True)
    files = {
        "resolv.conf": [*(f"nameserver {one}" for one in addresses), f"search {search}", f"options {options}"],
        "nsswitch.conf": [f"hosts: {sources}"],
        "hosts": [f"127.0.0.1 localhost {socket.gethostname()}"],
    }
    with tempfile.TemporaryDirectory() as directory:
        for name, lines in files.items():
            path = Path(directory, name)
            path.write_text("\n".join(lines) + "\n")
            subprocess.run(["mount", "--bind", path, f"/etc/{name}"], check=True)
    # A proxy would look up the names in our place.
    os.environ["no_proxy"] = os.environ["NO_PROXY"] = "*"
    for name in ("http_proxy", "https_proxy", "grpc_proxy"):
        os.environ.pop(name, None)


@contextmanager
def own_resolver(**settings: str) -> Iterator[Resolver]:
    """Run two name servers on loopback, and `use_name_servers`. A program calls this once, before it starts threads."""
    records: dict[str, str] = {}
    # The port is fixed, so each process has its own addresses. A process ID has at most 22 bits.
    addresses = [socket.inet_ntoa((127 << 24 | number << 22 | os.getpid()).to_bytes(4)) for number in (1, 2)]
    use_name_servers(addresses, **settings)
    with ExitStack() as stack:
        yield Resolver([stack.enter_context(NameServer(one, records)) for one in addresses], records)


def with_resolver(**settings: str) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Run a test in a new process, with `own_resolver(**settings)` as its first argument. The others are pickled."""
    from tests.needs import missing, needs

    def decorate(test: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(test)
        def run(**arguments: object) -> None:
            if os.geteuid() != 0:
                missing("name servers of our own need root")
            order = pickle.dumps((test.__module__, test.__name__, settings, arguments))
            ended = subprocess.run(
                [sys.executable, "-m", __name__], input=order, cwd=Path(__file__).parents[2], check=False
            )
            assert ended.returncode == 0, "the captured stderr has the traceback"

        _, *fixtures = inspect.signature(test).parameters.values()
        vars(run)["__signature__"] = inspect.Signature(fixtures)
        return needs("mount")(run)

    return decorate


def _run_test() -> None:
    module, name, settings, arguments = pickle.load(sys.stdin.buffer)
    with own_resolver(**settings) as resolver:
        getattr(importlib.import_module(module), name).__wrapped__(resolver, **arguments)


if __name__ == "__main__":
    _run_test()
