"""A real etcd of one node in a process."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from raftkv.lab.cluster.ports import hold_ports, port_of
from raftkv.pb import rpc_pb2
from tests.needs import require
from tests.server.grpc_api import Api, Failed


class Etcd(NamedTuple):
    endpoint: str
    pid: int


@contextmanager
def running_etcd(directory: Path, **flags: str) -> Iterator[Etcd]:
    """Start the etcd on the PATH, and yield it when it responds. `flags` replace the default ones."""
    require("etcd")
    with ExitStack() as stack:
        client, peer = (f"http://127.0.0.1:{port_of(stack.enter_context(holder))}" for holder in hold_ports(2))
        given = {
            "name": "oracle",
            "data_dir": str(directory / "data"),
            "listen_client_urls": client,
            "advertise_client_urls": client,
            "listen_peer_urls": peer,
            "initial_advertise_peer_urls": peer,
            "log_level": "error",
        } | flags
        given["initial_cluster"] = f"{given['name']}={given['initial_advertise_peer_urls']}"
        command = ["etcd", *(f"--{name.replace('_', '-')}={value}" for name, value in given.items())]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=environment)
        stack.enter_context(process)
        stack.callback(process.kill)
        with closing(Api(given["listen_client_urls"].removeprefix("http://"))) as api:
            ready = api.kv(rpc_pb2.RangeRequest(key=b"health"), timeout_s=30.0)
        assert not isinstance(ready, Failed), ready
        yield Etcd(api.endpoint, process.pid)


@contextmanager
def etcd_in(directory: Path, **flags: str) -> Iterator[str]:
    """Like `running_etcd`, but yield only the endpoint."""
    with running_etcd(directory, **flags) as etcd:
        yield etcd.endpoint
