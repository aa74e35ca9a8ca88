"""An installation on loopback: three members with their own certificates, users and the shipped settings.

with production(history=300_000) as site:        # or production(["etcd"]), or the `serve` of an old release
    with raftkv.connect(site.endpoints, **site.files("shop")) as kv:
        site.cluster.kill(site.cluster.wait_for_leader())
        kv.put("shop/mode", "blue")
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from raftkv.cli.certificate_directory import CertificateDirectory
from raftkv.lab.cluster import SERVE, LocalCluster
from raftkv.lab.cluster.ports import LOOPBACK
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import auth_pb2, paths, rpc_pb2

USERS: Final = ("root", "shop")
"""Each has a certificate and `PASSWORD`. The user shop may read and write the keys below shop/."""
PASSWORD: Final = "a long password"
HISTORY_KEYS: Final = 20_000
PUTS_PER_TXN: Final = 100
_WRITERS: Final = 3
_CALL_S: Final = 60.0
_SETTINGS: Final = Path(__file__).parents[2] / "raftkv/install/systemd/raftkv.env"
_NODE: Final = Path(__file__).with_name("production_node.py")


class Site:
    """A running installation. Its `cluster` injects faults, and asks the members as the user root."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.cluster = cluster
        self.endpoints = list(cluster.endpoints.values())
        self._certificates = cluster.directory / "certificates"
        self._changes = 0

    def files(self, user: str) -> dict[str, str]:
        """Return a user's certificate files, as arguments of `raftkv.connect`."""
        names = {"ca_cert": "ca.pem", "cert": "client.pem", "key": "client.key"}
        return {argument: str(self._certificates / user / name) for argument, name in names.items()}

    def etcdctl(self, user: str, *, with_password: bool = False) -> list[str]:
        """Return the beginning of an etcdctl command with all endpoints."""
        ca, cert, key = self.files(user).values()
        flags = [f"--endpoints={','.join(self.endpoints)}", f"--cacert={ca}", f"--cert={cert}", f"--key={key}"]
        return ["etcdctl", *flags, *([f"--user={user}:{PASSWORD}"] if with_password else [])]

    def add_history(self, changes: int) -> None:
        """Put values of 100 bytes below data/, in transactions of `PUTS_PER_TXN`."""
        first, end = self._changes, self._changes + changes
        self._changes = end
        starts = range(first, end, PUTS_PER_TXN)

        def write(writer: int) -> None:
            with self.caller() as caller:
                for start in starts[writer::_WRITERS]:
                    caller.call(paths.TXN, _puts(range(start, min(start + PUTS_PER_TXN, end))))

        with ThreadPoolExecutor(_WRITERS) as pool:
            list(pool.map(write, range(_WRITERS)))

    def create_certificates(self, hosts: Sequence[str] = ()) -> None:
        directory = CertificateDirectory(self._certificates / "new")
        for name in self.cluster.names:
            directory.add_member(name, [*hosts, LOOPBACK, f"{name}.test"])
        for user in USERS:
            directory.add_client(user)
        shutil.copytree(directory.path, self._certificates, dirs_exist_ok=True)
        shutil.copytree(directory.path / "root", self._certificates, dirs_exist_ok=True)  # For `cluster.tls`.

    def enable_users(self) -> None:
        with self.caller() as caller:
            for path, fields in user_requests():
                caller.call(path, **fields)

    def caller(self, name: str | None = None) -> Caller:
        """Return a caller of any method as the user root, at any member or at this one."""
        endpoints = self.endpoints if name is None else [self.cluster.endpoint(name)]
        return Caller(endpoints, Timeouts(call_s=_CALL_S, dial_s=_CALL_S), tls=self.cluster.tls)


def user_requests() -> Iterator[tuple[str, dict[str, object]]]:
    """Yield the path and the fields of each call that is needed to create `USERS` and enable authentication."""
    own_keys = auth_pb2.Permission(permType=auth_pb2.Permission.READWRITE, key=b"shop/", range_end=b"shop0")
    for user in USERS:
        yield paths.USER_ADD, {"name": user, "password": PASSWORD}
        yield paths.ROLE_ADD, {"name": user}
        yield paths.USER_GRANT_ROLE, {"user": user, "role": user}
    yield paths.ROLE_GRANT_PERMISSION, {"name": "shop", "perm": own_keys}
    yield paths.AUTH_ENABLE, {}


def _puts(numbers: range) -> rpc_pb2.TxnRequest:
    request, value = rpc_pb2.TxnRequest(), bytes(100)
    for number in numbers:
        put = request.success.add().request_put
        put.key = b"data/%d" % (number % HISTORY_KEYS)
        put.value = value
    return request


def shipped_settings(command: Sequence[str]) -> list[str]:
    """Return the shipped variables without names, paths and addresses. etcd ignores those that it lacks."""
    own = ("_NAME", "_DIR", "_URLS", "_CLUSTER", "_CLUSTER_STATE", "_INSECURE")
    lines = [line for line in _SETTINGS.read_text().splitlines() if line.startswith("RAFTKV_")]
    prefix = "ETCD_" if Path(command[0]).name == "etcd" else "RAFTKV_"
    return [line.replace("RAFTKV_", prefix) for line in lines if not line.partition("=")[0].endswith(own)]


@contextmanager
def production(
    command: Sequence[str] = SERVE,
    *,
    history: int = 0,
    flags: Sequence[str] = (),
    parent: Path | None = None,
    proxy: bool = False,
    nodes: int = 3,
    zones: Sequence[str] = (),
    hosts: Sequence[str] = (),
) -> Iterator[Site]:
    """Run the installation until the block ends.

    Args:
        command: starts a member, without flags.
        history: number of changes below data/.
        flags: further flags of every member.
        parent: the directory for the data, by default that for temporary files.
        proxy: whether the links between the members can be cut.
        nodes, zones: as for `LocalCluster.create`.
        hosts: further names in the members' certificates.
    """
    with LocalCluster.temporary(nodes=nodes, zones=zones, proxy=proxy, tls=True, flags=flags, parent=parent) as cluster:
        site = Site(cluster)
        site.create_certificates(hosts)
        wrapper = [sys.executable, "-IS", str(_NODE), str(cluster.directory / "certificates")]
        for name in cluster.names:
            cluster.use_command(name, [*wrapper, "env", *shipped_settings(command), *command])
        cluster.up()
        site.enable_users()
        site.add_history(history)
        yield site
