"""A cluster with mutual TLS, users and a tie-breaker changes from `--initial-cluster-state new` to `auto`.

The doctor is the health check `raftkv doctor`. docs/glossary.md explains *tie-breaker*.
"""

import shutil
import subprocess
from contextlib import ExitStack

import pytest

import raftkv
from tests.server.process import READY_LOG_LINE, WAIT_S, ServerProcess, Servers
from tests.support import wait_for

pytestmark = pytest.mark.before_release
NAMES = ("n1", "n2", "n3")
NOTE = "could create a second cluster"


class Installation:
    def __init__(self, directory, stack, current_version):
        self._directory, self._stack, self._today = directory, stack, current_version
        ports = iter(Servers(directory, stack).ports(2 * len(NAMES)))
        self._urls = {name: [f"https://127.0.0.1:{next(ports)}" for _ in ("clients", "peers")] for name in NAMES}
        self._endpoints = ",".join(clients for clients, _ in self._urls.values())
        (directory / "ties").mkdir()
        create = [*current_version.raftkv, "cert", "create", "member=127.0.0.1", "--client", "root"]
        subprocess.run(create, cwd=directory, check=True)
        self.nodes = {}

    def start(self, version, name, state=""):
        (clients, peers), certs = self._urls[name], "certs/member"
        flags = [
            *(f"--name={name}", f"--data-dir={name}", f"--listen-client-urls={clients}", f"--listen-peer-urls={peers}"),
            "--initial-cluster=" + ",".join(f"{one}={urls[1]}" for one, urls in self._urls.items()),
            *([f"--initial-cluster-state={state}"] if state else []),
            f"--tie-breaker=file://{self._directory}/ties",
            *(f"--cert-file={certs}/node.pem", f"--key-file={certs}/node.key", f"--trusted-ca-file={certs}/ca.pem"),
            *(f"--peer-cert-file={certs}/peer.pem", f"--peer-key-file={certs}/peer.key"),
            *(f"--peer-trusted-ca-file={certs}/peer-ca.pem", "--client-cert-auth"),
        ]
        process = subprocess.Popen([*version.serve, *flags], cwd=self._directory, stderr=subprocess.PIPE, text=True)
        node = self.nodes[name] = ServerProcess(process, 0, self._directory / name)
        self._stack.callback(node.report_log)
        self._stack.callback(node.kill)
        return node

    def run(self, *words):
        login = ["--cacert=certs/root/ca.pem", "--cert=certs/root/client.pem", "--key=certs/root/client.key"]
        command = [*self._today.raftkv, f"--endpoints={self._endpoints}", *login, "--command-timeout=60s", *words]
        return subprocess.run(command, cwd=self._directory, capture_output=True, text=True).stdout

    def connect(self, name):
        root = self._directory / "certs/root"
        files = {"ca_cert": root / "ca.pem", "cert": root / "client.pem", "key": root / "client.key"}
        return raftkv.connect(self._urls[name][0], timeout=WAIT_S, **files)


@pytest.fixture
def installation(tmp_path, current_version):
    with ExitStack() as stack:
        yield Installation(tmp_path, stack, current_version)


def test_a_released_cluster_keeps_its_id_with_auto_and_fills_an_empty_disk(
    installation, last_release, current_version, tmp_path
):
    for node in [installation.start(last_release, name, "new") for name in NAMES]:
        node.wait_for(READY_LOG_LINE)
    installation.run("user", "add", "root", "--no-password")
    assert "Enabled" in installation.run("auth", "enable")
    with installation.connect("n1") as kv:
        kv.put("k", "v")
        cluster_id = kv.status().cluster_id

    for state, noted in (("new", "n1, n2, n3"), ("", "n2, n3")):
        installation.nodes["n1"].stop()
        installation.start(current_version, "n1", state).wait_for(READY_LOG_LINE)
        assert f"the flags of {noted} {NOTE}" in installation.run("doctor")
    installation.nodes["n2"].stop()
    shutil.rmtree(tmp_path / "n2")
    installation.start(current_version, "n2")

    with installation.connect("n2") as kv:
        assert (kv.get("k").text, kv.status().cluster_id) == ("v", cluster_id)


def test_a_first_start_and_an_empty_disk_work_beside_members_whose_default_is_new(
    installation, last_release, current_version, tmp_path
):
    nodes = [
        installation.start(version, name)
        for version, name in zip((current_version, last_release, last_release), NAMES, strict=True)
    ]
    for node in nodes:
        node.wait_for(READY_LOG_LINE)
    with installation.connect("n1") as kv:
        kv.put("k", "v")

    nodes[1].stop()
    shutil.rmtree(tmp_path / "n2")
    installation.start(current_version, "n2")

    with installation.connect("n2") as kv:
        assert kv.get("k").text == "v"


def test_the_first_start_waits_for_all_members_and_the_record_stops_a_second_one(
    installation, current_version, tmp_path
):
    for node in [installation.start(current_version, name) for name in ("n3", "n1")]:
        node.wait_for("waits for n2:")
    installation.start(current_version, "n2")
    for node in installation.nodes.values():
        node.wait_for(READY_LOG_LINE)
    wait_for(lambda: any((tmp_path / "ties").iterdir()), "the record")

    for name, node in installation.nodes.items():
        node.stop()
        shutil.rmtree(tmp_path / name)

    for node in [installation.start(current_version, name) for name in NAMES]:
        node.wait_for("its cluster exists already")
