"""Run the pods of the Kubernetes manifest as processes, and scale them up, down and up again. The first one loses its volume.

python -m tests.pods DIRECTORY scale|move, in a network and mount namespace of its own: `tests/test_cluster_files.py` starts it there.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
from pathlib import Path

import raftkv
from tests.rigs.production_node import FILES
from tests.server.gateway.http import Http
from tests.shipped_members import CLUSTER, CONTAINER, create_secret, pod_variables, root_login
from tests.support import wait_for

GUIDE = Path(__file__).parent.parent / "docs/production.md"
PODS = 5


class Pods:
    """The pods' containers. Each has an address, a host name and a volume of its own."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.secret = create_secret(directory)
        self._running: dict[int, subprocess.Popen[bytes]] = {}

    @staticmethod
    def address(number: int) -> str:
        return f"127.0.0.{number + 1}"

    def volume(self, number: int) -> Path:
        return self._directory / f"volume-{number}"

    def start(self, *numbers: int, **changed: str | None) -> None:
        """Start pods, with some variables changed, or removed by None."""
        for number in numbers:
            self.volume(number).mkdir(exist_ok=True)
            variables = pod_variables(number) | {
                "RAFTKV_ZONE": "",  # As on a host without the label.
                "RAFTKV_SECRET_FILE": str(self.secret),
                "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
                "PYTHONPATH": str(CLUSTER.parent),
                "RAFTKV_DATA_DIR": str(self.volume(number) / "data"),
                "RAFTKV_LISTEN_CLIENT_URLS": f"http://{self.address(number)}:2379",
                "RAFTKV_LISTEN_PEER_URLS": f"http://{self.address(number)}:2380",
                "RAFTKV_LISTEN_METRICS_URLS": f"http://{self.address(number)}:2381",
            }
            variables = {name: value for name, value in (variables | changed).items() if value is not None}
            command = [*CONTAINER["command"], *CONTAINER["args"]]
            self._running[number] = subprocess.Popen(command, env=variables, cwd=self._directory)

    def stop(self, *numbers: int) -> None:
        for number in numbers:
            self._running[number].terminate()
        for number in numbers:
            self._running.pop(number).wait()

    def stop_all(self) -> None:
        self.stop(*self._running)


def voters(client: raftkv.Client) -> list[str]:
    return sorted(member.name for member in client.members() if not member.is_learner)


def check_names_of_service(pods: Pods, login: Path) -> None:
    """Raises SSLError unless a client that checks host names accepts a pod at each name of the Service."""
    context = ssl.create_default_context(cafile=login)
    context.load_cert_chain(login)
    for name in ("raftkv", "raftkv.shop", "raftkv.shop.svc", "raftkv-0.raftkv-peers.shop.svc"):
        with socket.create_connection((pods.address(0), 2379), timeout=60.0) as connection:
            context.wrap_socket(connection, server_hostname=name).close()


def scale(pods: Pods) -> None:
    """Raises AssertionError if a pod does not vote in time, or a key is lost."""
    endpoints = ",".join(f"{pods.address(number)}:2379" for number in range(PODS))
    pods.start(0, 1, 2)
    login = root_login(pods.secret, endpoints)
    with raftkv.connect(endpoints, login=login, timeout=60.0) as client:
        client.put("k", "v")
        check_names_of_service(pods, login)
        pods.stop(0)
        shutil.rmtree(pods.volume(0))
        old = {member.id for member in client.members()}
        pods.start(0)
        wait_for(lambda: {member.id for member in client.members()} != old and len(voters(client)) == 3)

        pods.start(3, 4)

        wait_for(lambda: voters(client) == [f"raftkv-{number}" for number in range(PODS)])
        # The manual's steps for fewer members, and then more again.
        client.remove_member(next(member.id for member in client.members() if member.name == "raftkv-4"))
        pods.stop(4)
        shutil.rmtree(pods.volume(4))
        pods.start(4)
        wait_for(lambda: len(voters(client)) == PODS)

        pods.stop(0, 1)
        assert client.get("k").text == "v"


def move_from_certificates(pods: Pods, directory: Path) -> None:
    """Start pods with their own certificates, and follow the manual's steps to a secret. Raises AssertionError unless the
    data stays, a pod without its volume returns, and a fourth joins.
    """
    (pod_url,) = re.findall(r"`(https://%s\S+)`", GUIDE.read_text().replace("$(NAMESPACE)", "shop"))
    create = [sys.executable, "-m", "raftkv", "cert", "create", "raftkv=*.raftkv-peers.shop.svc"]
    subprocess.run(create, cwd=directory, check=True)
    files = {f"RAFTKV_{flag[2:].upper().replace('-', '_')}": f"certs/raftkv/{name}" for flag, name in FILES.items()}
    for number in range(3):
        own = f"https://{pods.address(number)}"
        urls = {"RAFTKV_LISTEN_CLIENT_URLS": f"{own}:2379", "RAFTKV_LISTEN_PEER_URLS": f"{own}:2380"}
        pods.start(number, POD_URL=pod_url, RAFTKV_SECRET_FILE=None, RAFTKV_CLIENT_CERT_AUTH="true", **files, **urls)
    root = directory / "certs/root"
    endpoint = "https://raftkv-0.raftkv-peers.shop.svc:2379"
    with raftkv.connect(
        endpoint, timeout=60.0, ca_cert=root / "ca.pem", cert=root / "client.pem", key=root / "client.key"
    ) as client:
        client.put("k", "v")
    pods.stop_all()
    shutil.rmtree(pods.volume(2))

    pods.start(0, 1, 2, POD_URL=pod_url)

    with raftkv.connect(endpoint, login=root_login(pods.secret, endpoint), timeout=60.0) as client:
        assert client.get("k").text == "v"
        pods.start(3, POD_URL=pod_url)
        wait_for(lambda: voters(client) == [f"raftkv-{number}" for number in range(4)], timeout_s=60.0)
        assert all(url.startswith("https://") for member in client.members() for url in member.peer_urls)
    assert Http(f"http://{pods.address(0)}:2381").get("/livez").status == 200


def main(directory: Path, scenario: str) -> None:
    hosts = directory / "hosts"
    names = [
        f"{Pods.address(number)} raftkv-{number}.raftkv-peers raftkv-{number}.raftkv-peers.shop.svc"
        for number in range(PODS)
    ]
    hosts.write_text("\n".join(["127.0.0.1 localhost", *names, ""]))
    subprocess.run(["mount", "--bind", str(hosts), "/etc/hosts"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    pods = Pods(directory)
    try:
        if scenario == "move":
            move_from_certificates(pods, directory)
        else:
            scale(pods)
    finally:
        pods.stop_all()


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
