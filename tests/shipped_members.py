"""Start three members from a shipped file, and empty two of their disks while the third member is down.

python -m tests.shipped_members FILE DIRECTORY, in a network and mount namespace of its own: `tests/test_cluster_files.py`
starts it there. The members share that namespace, so each gets its own address for 0.0.0.0, and its own /var/lib/raftkv.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import yaml

import raftkv
from tests.server.gateway.http import Http
from tests.support import wait_for

CLUSTER = Path(__file__).parent.parent / "cluster"
SYSTEMD = CLUSTER.parent / "raftkv/install/systemd"
ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
WAIT_S = 60.0
MANIFEST = list(yaml.safe_load_all((CLUSTER / "kubernetes/raftkv.yaml").read_text()))
(CONTAINER,) = MANIFEST[-1]["spec"]["template"]["spec"]["containers"]


def image_variables():
    """The variables that the image sets."""
    return dict(re.findall(r"\b(ETCD_\w+)=(\S+)", (CLUSTER / "container/Dockerfile").read_text()))


def systemd_variables():
    lines = (SYSTEMD / "raftkv.env").read_text().splitlines()
    return dict(line.split("=", 1) for line in lines if line and not line.startswith("#"))


def create_secret(directory):
    subprocess.run([sys.executable, "-m", "raftkv", "secret", "create", directory / "cluster.secret"], check=True)
    return directory / "cluster.secret"


def root_login(secret, endpoint):
    """Wait for a member, and return a new login file with all rights."""
    flags = [f"--secret-file={secret}", f"--endpoints={endpoint}", "--dial-timeout=1m", "--command-timeout=1m"]
    with secret.with_name("root.login").open("w") as file:
        command = [sys.executable, "-m", "raftkv", *flags, "login", "create", "test", "--role=root"]
        subprocess.run(command, stdout=file, check=True)
    return secret.with_name("root.login")


def pod_variables(number=0):
    """The variables of a pod in the namespace shop."""
    values = {one["name"]: one["value"] for one in CONTAINER["env"] if "value" in one}
    variables = {name: value.replace("$(NAMESPACE)", "shop") for name, value in values.items()}
    return variables | {"POD": f"raftkv-{number}", "NAMESPACE": "shop"}


def _unit(number):
    (command,) = re.findall(r"^ExecStart=\S*/(.*)", (SYSTEMD / "raftkv.service").read_text(), re.MULTILINE)
    drop_in = dict(re.findall(r"^Environment=(\w+)=(.*)", (SYSTEMD / "secret.conf").read_text(), re.MULTILINE))
    return command.split(), drop_in | systemd_variables() | {"RAFTKV_NAME": f"n{number + 1}"}


def _service(number):
    service = yaml.safe_load((CLUSTER / "container/compose.yaml").read_text())["services"][f"n{number + 1}"]
    command = re.findall(r"^CMD (.*)", (CLUSTER / "container/Dockerfile").read_text(), re.MULTILINE)[-1]
    return service.get("command", json.loads(command)), image_variables() | service["environment"]


def _pod(number):
    return [*CONTAINER["command"], *CONTAINER["args"]], image_variables() | pod_variables(number)


STARTS = {"systemd/raftkv.env": _unit, "container/compose.yaml": _service, "kubernetes/raftkv.yaml": _pod}
"""Returns the command and the variables of a member, by the file that lists the members."""


class Members:
    def __init__(self, file, directory):
        self._start = STARTS[file]
        self._directory = directory
        self.secret = create_secret(directory)
        self.processes = {}

    def volume(self, number):
        return self._directory / f"volume-{number}"

    def start(self, *numbers, **more):
        for number in numbers:
            command, variables = self._start(number)
            for shared, own in (("0.0.0.0", ADDRESSES[number]), ("/var/lib/raftkv", str(self.volume(number)))):
                variables = {name: value.replace(shared, own) for name, value in variables.items()}
            given = {"RAFTKV_SECRET_FILE": str(self.secret), "RAFTKV_SECRET": self.secret.read_text()}
            variables |= {name: value for name, value in given.items() if name in variables}
            variables["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
            variables["PYTHONPATH"] = str(CLUSTER.parent)
            self.volume(number).mkdir(exist_ok=True)
            with (self._directory / f"{number}.log").open("w") as log:
                self.processes[number] = subprocess.Popen(command, env=variables | more, stderr=log)

    def kill(self, *numbers):
        for number in numbers:
            self.processes[number].kill()
            self.processes.pop(number).wait()

    def wait_for(self, number, text):
        """Return the line of a member's log that contains `text`."""
        log = self._directory / f"{number}.log"
        wait_for(lambda: re.search(f"{text}.*\n", log.read_text()), f"{text!r} in {log}", timeout_s=WAIT_S)
        return next(line for line in log.read_text().splitlines() if text in line)


def connect(number, login):
    return raftkv.connect(f"{ADDRESSES[number]}:2379", login=login, timeout=WAIT_S)


def lose_a_majority(members, *, has_probes):
    """Raises AssertionError if a second cluster appears, or the advice in the log does not lead back to the data."""
    members.start(0, 1, 2)
    login = root_login(members.secret, f"{ADDRESSES[2]}:2379")
    with connect(2, login) as kv:
        kv.put("k", "v")
        wait_for(lambda: all(one.client_urls for one in kv.members()), "three members", timeout_s=WAIT_S)
        last = next(one.name for one in kv.members() if socket.gethostbyname(_host(one.peer_urls[0])) == ADDRESSES[2])
    members.kill(0, 1, 2)
    for number in (0, 1):
        shutil.rmtree(members.volume(number))

    members.start(0, 1)
    for number in (0, 1):
        assert "never come" in members.wait_for(number, f"waits for {last}:")
    if has_probes:
        probes = Http(f"http://{ADDRESSES[0]}:2381")
        assert [probes.get(path).status for path in ("/livez", "/readyz")] == [200, 503]

    members.start(2)
    advice = [members.wait_for(number, "--force-new-cluster") for number in (0, 1)]
    assert [one.poll() for one in members.processes.values()] == [None] * 3
    assert not [path for number in (0, 1) for path in members.volume(number).rglob("*.mdb")]

    members.kill(2)
    members.start(2, RAFTKV_FORCE_NEW_CLUSTER="true")
    with connect(2, login) as kv:
        assert kv.get("k").text == "v"
        kv.add_member(advice[0].rpartition("--peer-urls=")[2])
    with connect(0, login) as kv:
        assert kv.get("k").text == "v"


def _host(url):
    return url.split("/")[2].split(":")[0]


def main(file, directory):
    names = [
        f"{address} n{number + 1} raftkv-{number}.raftkv-peers raftkv-{number}.raftkv-peers.shop.svc\n"
        for number, address in enumerate(ADDRESSES)
    ]
    (directory / "hosts").write_text("".join(["127.0.0.1 localhost\n", *names]))
    subprocess.run(["mount", "--bind", str(directory / "hosts"), "/etc/hosts"], check=True)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for address in ADDRESSES:
        subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)
    members = Members(file, directory)
    try:
        lose_a_majority(members, has_probes=file.startswith("kubernetes/"))
    finally:
        members.kill(*members.processes)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
