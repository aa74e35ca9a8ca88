"""An installation with host names, and faults of what it uses beside its disks: name servers, logs and certificates."""

from __future__ import annotations

import ctypes
import os
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path

from raftkv.lab.cluster import SERVE
from raftkv.lab.cluster.ports import LOOPBACK
from tests.hanging import hanging
from tests.rigs.production import Site, production
from tests.rigs.resolver import Resolver

DOMAIN = "members.test"
_MNT_DETACH = 2


@contextmanager
def named_site(resolver: Resolver, parent: Path) -> Iterator[Site]:
    """Run three members in three zones. Their certificates are valid for all names in `DOMAIN`."""
    resolver.records.update({f"n{number}.{DOMAIN}": LOOPBACK for number in (1, 2, 3)})
    command = [sys.executable, "-IS", str(Path(__file__).with_name("named_node.py")), *SERVE]
    hosts = [*resolver.records, f"*.{DOMAIN}"]
    with production(command, parent=parent, proxy=True, zones="abc", hosts=hosts, history=1000) as site:
        yield site
    shutil.rmtree(site.cluster.directory, ignore_errors=True)  # The cluster leaves the logs that it has not created.


def named_endpoints(site: Site, resolver: Resolver, suffix: str = "") -> list[str]:
    """Return the endpoints with host names. A new `suffix` gives names that no process has looked up."""
    hosts = {name: f"{name}{suffix}.{DOMAIN}" for name in site.cluster.names}
    resolver.records.update(dict.fromkeys(hosts.values(), LOOPBACK))
    return [site.cluster.endpoint(name).replace(LOOPBACK, host) for name, host in hosts.items()]


@contextmanager
def _vanished(path: Path) -> Iterator[None]:
    aside = path.rename(path.with_suffix(".aside"))
    try:
        yield
    finally:
        aside.replace(path)


@contextmanager
def _hanging(directory: Path) -> Iterator[None]:
    """Cover a directory with a FUSE file system whose server never responds, in the resolver's mount namespace."""
    libc = ctypes.CDLL(None, use_errno=True)
    with Path("/dev/fuse").open("r+b", buffering=0) as device:
        options = b"fd=%d,rootmode=40000,user_id=0,group_id=0" % device.fileno()
        if libc.mount(b"hanging", bytes(directory), b"fuse", 0, options):
            raise OSError(ctypes.get_errno(), f"cannot mount {directory}")
        try:
            yield
        finally:
            device.close()  # The waiting calls fail.
            libc.umount2(bytes(directory), _MNT_DETACH)


@contextmanager
def _log_replaced(directory: Path, target: Path) -> Iterator[None]:
    """The member takes this for a rotation, and opens the target."""
    link = directory / "link"
    link.symlink_to(target)
    log = link.replace(directory / "member.log")
    try:
        yield
    finally:
        log.unlink()


@contextmanager
def _log_blocked(directory: Path) -> Iterator[None]:
    """Replace the log by a full pipe, whose reader goes away at the end."""
    pipe = directory / "pipe"
    os.mkfifo(pipe)
    descriptor = os.open(pipe, os.O_RDWR | os.O_NONBLOCK)
    try:
        with suppress(BlockingIOError):
            while True:
                os.write(descriptor, bytes(4096))
        with _log_replaced(directory, pipe):
            yield
    finally:
        pipe.unlink()
        os.close(descriptor)


@contextmanager
def _emptied(directory: Path) -> Iterator[None]:
    """The files are empty, as after a renewal that has died halfway."""
    contents = {path: path.read_bytes() for path in directory.iterdir()}
    try:
        for path in contents:
            path.write_bytes(b"")
        yield
    finally:
        for path, content in contents.items():
            path.write_bytes(content)


DirectoryFault = Callable[[Path], AbstractContextManager[None]]

NAME_FAULTS: dict[str, Callable[[Resolver], None]] = {
    "first-silent": lambda resolver: resolver.servers[0].set("silent"),
    "silent": lambda resolver: resolver.set("silent"),
    "servfail": lambda resolver: resolver.set("servfail"),
    "refused": lambda resolver: resolver.set("refused"),
    "slow": lambda resolver: resolver.set("healthy", delay_s=4.5),
}
LOG_FAULTS: dict[str, DirectoryFault] = {
    "vanished": _vanished,
    "hanging": _hanging,
    "blocked": _log_blocked,
    "full": lambda directory: _log_replaced(directory, Path("/dev/full")),
}
CERTIFICATE_FAULTS: dict[str, DirectoryFault] = {
    "vanished": _vanished,
    "hanging": _hanging,
    "empty": _emptied,
    "blocked": lambda directory: hanging(*directory.iterdir()),
}
