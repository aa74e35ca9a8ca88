"""Run the pods of the Kubernetes manifest as processes, and scale them up, down and up again. The first one loses its volume.

python -m tests.pods DIRECTORY http|https, in a network and mount namespace of its own: `tests/test_cluster_files.py` starts it there.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import yaml

import raftkv
from tests.server.gateway.http import Http
from tests.support import wait_for

MANIFEST = Path(__file__).parent.parent / "cluster/kubernetes/raftkv.yaml"
GUIDE = Path(__file__).parent.parent / "docs/production.md"
PODS = 5


class Pods:
    """The pods' containers. Each has an address, a host name and a volume of its own."""

    def __init__(self, directory: Path, scheme: str) -> None:
        self._scheme = scheme
        self._directory = directory
        (self._container,) = list(yaml.safe_load_all(MANIFEST.read_text()))[-1]["spec"]["template"]["spec"][
            "containers"
        ]
        self._running: dict[int, subprocess.Popen[bytes]] = {}

    @staticmethod
    def address(number: int) -> str:
        return f"127.0.0.{number + 1}"

    def volume(self, number: int) -> Path:
        return self._directory / f"volume-{number}"

    def start(self, *numbers: int) -> None:
        for number in numbers:
            self.volume(number).mkdir(exist_ok=True)
            variables = {one["name"]: one["value"] for one in self._container["env"] if "value" in one} | {
                "POD": f"raftkv-{number}",
                "NAMESPACE": "shop",
                "RAFTKV_ZONE": "",  # As on a host without the label.
                "SCHEME": self._scheme,
                "CERTIFICATES": str(self._directory / "certs/raftkv"),
                "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
                "PYTHONPATH": str(MANIFEST.parents[2]),
                "RAFTKV_DATA_DIR": str(self.volume(number) / "data"),
                "RAFTKV_LISTEN_CLIENT_URLS": f"http://{self.address(number)}:2379",
                "RAFTKV_LISTEN_PEER_URLS": f"http://{self.address(number)}:2380",
                "RAFTKV_LISTEN_METRICS_URLS": f"http://{self.address(number)}:2381",
            }
            command = [*self._container["command"], *self._container["args"]]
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


def scale(pods: Pods) -> None:
    """Raises AssertionError if a pod does not vote in time, or a key is lost."""
    endpoints = ",".join(f"{pods.address(number)}:2379" for number in range(PODS))
    pods.start(0, 1, 2)
    with raftkv.connect(endpoints, timeout=60.0) as client:
        client.put("k", "v")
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


def serve_with_tls(pods: Pods, directory: Path) -> None:
    """Create the certificates as the manual does. Raises AssertionError unless three pods serve, and a fourth joins."""
    (command,) = (line for line in GUIDE.read_text().splitlines() if line.startswith("raftkv cert create 'raftkv="))
    subprocess.run([sys.executable, "-m", *shlex.split(command)], cwd=directory, check=True)
    root = directory / "certs/root"
    endpoint = "https://raftkv-0.raftkv-peers.shop.svc:2379"
    pods.start(0, 1, 2)
    with raftkv.connect(
        endpoint, timeout=60.0, ca_cert=root / "ca.pem", cert=root / "client.pem", key=root / "client.key"
    ) as client:
        client.put("k", "v")
        pods.start(3)
        wait_for(lambda: len(voters(client)) == 4, timeout_s=60.0)
        assert all(url.startswith("https://") for member in client.members() for url in member.peer_urls)
    assert Http(f"http://{pods.address(0)}:2381").get("/livez").status == 200


def main(directory: Path, scheme: str) -> None:
    hosts = directory / "hosts"
    names = [
        f"{Pods.address(number)} raftkv-{number}.raftkv-peers raftkv-{number}.raftkv-peers.shop.svc"
        for number in range(PODS)
    ]
    hosts.write_text("\n".join(["127.0.0.1 localhost", *names, ""]))
    subprocess.run(["mount", "--bind", str(hosts), "/etc/hosts"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    pods = Pods(directory, scheme)
    try:
        if scheme == "https":
            serve_with_tls(pods, directory)
        else:
            scale(pods)
    finally:
        pods.stop_all()


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2])
