"""The image and the compose file under podman, which gets its own storage, network and processes.

docs/glossary.md explains *secret*.
"""

import json
import os
import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest

from raftkv.build_version import RELEASE
from raftkv.system.process import family_of
from tests.compat.packages import HOME, create_once, run
from tests.needs import needs
from tests.shipped_members import create_secret
from tests.shipping.base_image import DOCKERFILE, loading_command
from tests.support import wait_for

pytestmark = [
    pytest.mark.before_release,
    needs("catatonit", "debootstrap", "ip", "iptables", "nsenter", "podman", "runc", "unshare"),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can run podman in namespaces"),
]

PODMAN_COMPOSE = "podman-compose==1.6.0"
ENDPOINTS = {"raftkv_n1_1": "127.0.0.1:2379", "raftkv_n2_1": "127.0.0.1:22379", "raftkv_n3_1": "127.0.0.1:32379"}
COMMAND_S = 900
STORAGE_CONF = """
[storage]
driver = "overlay"
graphroot = "{folder}/storage"
runroot = "{folder}/run"
"""
CONTAINERS_CONF = """
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
lock_type = "file"
runtime = "runc"
tmp_dir = "{folder}/tmp"
[containers]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "{folder}/networks"
"""
"""These need no systemd."""


class Host:
    """Runs commands in the namespaces of a process."""

    def __init__(self, pid, folder):
        self._enter = ["nsenter", f"--target={pid}", "--mount", "--pid", f"--wd={folder}"]
        self._environment = os.environ | {"RAFTKV_SECRET": create_secret(folder).read_text().strip()}
        for variable, text in {"CONTAINERS_STORAGE_CONF": STORAGE_CONF, "CONTAINERS_CONF": CONTAINERS_CONF}.items():
            (folder / variable).write_text(text.format(folder=folder))
            self._environment[variable] = str(folder / variable)

    def attempt(self, *command, is_online=False):
        line = [*self._enter, *([] if is_online else ["--net"]), *command]
        return subprocess.run(line, env=self._environment, capture_output=True, text=True, timeout=COMMAND_S)

    def run(self, *command, is_online=False):
        done = self.attempt(*command, is_online=is_online)
        assert done.returncode == 0, f"{command}: {done.stdout[-3000:]}{done.stderr[-3000:]}"
        return done.stdout

    def raftkv(self, *words, endpoints=None):
        flag = f"--endpoints={endpoints or ','.join(ENDPOINTS.values())}"
        return self.run(sys.executable, "-m", "raftkv", flag, "--command-timeout=60s", *words)

    def wait_until_healthy(self, name):
        wait_for(lambda: self.attempt("podman", "healthcheck", "run", name).returncode == 0, f"the health of {name}")

    def leader(self):
        statuses = [one["Status"] for one in json.loads(self.raftkv("endpoint", "status", "-w=json"))]
        pairs = zip(ENDPOINTS, statuses, strict=True)
        (name,) = (name for name, one in pairs if one["leader"] == one["header"]["member_id"])
        return name


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    """A host that has built the image."""
    folder = tmp_path_factory.mktemp("podman", numbered=False)
    namespaces = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    with subprocess.Popen([*namespaces, "sh", "-c", "echo; exec catatonit -P"], stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        first = family_of(holder.pid)[1]
        try:
            host = Host(first.pid, folder)
            host.run("ip", "link", "set", "lo", "up")
            host.run("podman", *loading_command(folder))
            flags = ["--pull-never", "--network=host", "--format=docker"]  # The default format drops HEALTHCHECK.
            host.run("podman", "build", *flags, "-t=raftkv", f"-f={DOCKERFILE}", DOCKERFILE.parents[2], is_online=True)
            yield host
        finally:
            holder.kill()
            wait_for(lambda: not first.alive, "the end of the namespaces")
    shutil.rmtree(folder)


@pytest.fixture
def _members(host):
    """The containers of the compose file."""
    folder = HOME / "podman-compose"
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--target", str(folder / "packages"), PODMAN_COMPOSE]
    create_once(folder, PODMAN_COMPOSE, lambda: run(install, folder))
    program = ["env", f"PYTHONPATH={folder / 'packages'}", sys.executable, "-m", "podman_compose"]
    compose = [*program, "-f", DOCKERFILE.with_name("compose.yaml")]
    try:
        host.run(*compose, "up", "--detach", "--no-build")
        for name in ENDPOINTS:
            host.wait_until_healthy(name)
        yield
    finally:
        host.run(*compose, "down", "--volumes")


@contextmanager
def container(host, *flags, command=()):
    """One healthy node at the default endpoint."""
    host.run("podman", "run", "--detach", "--name=one", "--publish=127.0.0.1:2379:2379", *flags, "raftkv", *command)
    try:
        host.wait_until_healthy("one")
        yield
    finally:
        host.run("podman", "rm", "--force", "--volumes", "one")


def test_the_image_has_this_release_under_the_names_of_raftkv_and_etcd(host):
    for command in (["raftkv", "version"], ["etcdctl", "version"], ["etcd", "--version"]):
        assert RELEASE in host.run("podman", "run", "--rm", "--network=none", "raftkv", *command)


def test_the_image_opens_its_ports_only_on_request(host):
    refused = host.attempt("podman", "run", "--rm", "raftkv")
    assert refused.returncode == 2
    assert "raftkv secret create" in refused.stderr

    with container(host, "--env=RAFTKV_INSECURE=true"):
        assert host.attempt("env", "-u", "RAFTKV_SECRET", sys.executable, "-m", "raftkv", "get", "k").returncode == 0


def test_the_health_check_finds_a_secret_in_the_flags_and_a_login_works_at_a_published_port(host, tmp_path):
    host.run("sh", "-c", f"printenv RAFTKV_SECRET > {tmp_path}/secret")
    serve = ["raftkv", "serve", "--secret-file=/run/secret"]

    with container(host, f"--volume={tmp_path}/secret:/run/secret:ro", command=serve):
        (tmp_path / "login").write_text(host.raftkv("login", "create", "shop", "--prefix=shop/"))

        assert host.raftkv(f"--login={tmp_path}/login", "put", "shop/k", "v") == "OK\n"
        assert host.attempt("env", "-u", "RAFTKV_SECRET", sys.executable, "-m", "raftkv", "get", "k").returncode == 1


@pytest.mark.usefixtures("_members")
def test_the_compose_file_survives_a_killed_leader_which_then_catches_up_and_stops_cleanly(host):
    host.raftkv("put", "before", "1")
    leader = host.leader()

    host.run("podman", "kill", leader)
    host.raftkv("get", "before")  # Unlike a write, a read is repeated if it reaches the dead leader.
    host.raftkv("put", "during", "2")
    host.run("podman", "start", leader)
    host.wait_until_healthy(leader)

    assert host.raftkv("get", "--prefix", "", endpoints=ENDPOINTS[leader]).split() == ["before", "1", "during", "2"]
    host.run("podman", "stop", "--time=30", leader)
    assert host.run("podman", "inspect", "--format={{.State.ExitCode}}", leader) == "0\n"
