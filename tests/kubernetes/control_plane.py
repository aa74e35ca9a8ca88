"""Installs, starts, queries and ends Kubernetes' own programs on a given store."""

from __future__ import annotations

import http.client
import json
import os
import shutil
import ssl
import subprocess
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Self

from raftkv.lab.cluster.ports import hold_ports, port_of
from tests.certificate_files import Authority
from tests.compat.packages import HOME, create_once, run
from tests.support import wait_for

PACKAGE = "kubernetes-server=1.34.3"
PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")
TOKEN = "a-token-for-tests"
START_S = 120.0
CALL_S = 60.0
"""The API server's own timeout for a request."""


class ApiError(OSError):
    """An error response of the API server, or no response (`status` 0)."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"{status}: {text}")
        self.status = status


def install(package: str = PACKAGE, programs: Sequence[str] = PROGRAMS, *, folder_name: str = "kubernetes") -> Path:
    """The directory of the programs: from the PATH, or installed from conda-forge.

    Raises:
        FetchError: they cannot be installed.
    """
    found = [shutil.which(program) for program in programs]
    if found[0] and all(found):
        return Path(found[0]).parent
    folder = HOME / folder_name
    environment = folder / "environment"
    command = ["micromamba", "create", "-y", "-q", "-p", str(environment), "-c", "conda-forge", package]
    create_once(folder, package, lambda: run(command, folder))
    return environment / "bin"


class ControlPlane:
    """An API server, the controllers and the scheduler. They end with the block."""

    def __init__(self, directory: Path, programs: Path, endpoints: Iterable[str], files: Sequence[Path]) -> None:
        """Args:
        endpoints: ``https://host:port`` of the store's nodes.
        files: the CA, certificate and key of its client.
        """
        self._directory = directory
        self._programs = programs
        authority, certificate, key = files
        self._store = [
            f"--etcd-servers={','.join(endpoints)}",
            f"--etcd-cafile={authority}",
            f"--etcd-certfile={certificate}",
            f"--etcd-keyfile={key}",
        ]
        self._stack = ExitStack()
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self._commands: dict[str, Sequence[str]] = {}
        directory.mkdir(parents=True)
        self._authority = Authority(directory / "tls")
        holders = hold_ports(len(PROGRAMS))
        for holder in holders:
            self._stack.callback(holder.close)
        self._ports = [port_of(holder) for holder in holders]

    def __enter__(self) -> Self:
        """Ready when the API server is.

        Raises:
            TimeoutError: it is not in time.
        """
        try:
            self._start_all()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in reversed(self._processes.values()):
            process.kill()
            process.wait()
        self._stack.close()

    def _start_all(self) -> None:
        certificate, key = self._authority.issue("apiserver", hosts=["127.0.0.1"])
        (self._directory / "tokens.csv").write_text(f'{TOKEN},admin,1,"system:masters"\n')
        local = "--bind-address=127.0.0.1"
        self._start(
            "kube-apiserver",
            *self._store,
            "--etcd-compaction-interval=10s",
            "--feature-gates=PodTopologyLabelsAdmission=true",  # The default since 1.35.
            f"--secure-port={self._ports[0]}",
            local,
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            f"--tls-cert-file={certificate}",
            f"--tls-private-key-file={key}",
            f"--token-auth-file={self._directory / 'tokens.csv'}",
            "--authorization-mode=RBAC",
            "--service-cluster-ip-range=10.0.0.0/24",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={certificate}",
            f"--service-account-signing-key-file={key}",
        )
        connection = self.connect()
        wait_for(lambda: self._is_ready(connection), "API server", timeout_s=START_S)
        access = self._directory / "kubeconfig"
        access.write_text(json.dumps(self._kubeconfig()))
        # No kubelet runs here that would report a node as alive.
        controllers = (
            "--controllers=*,-node-lifecycle-controller",
            f"--flex-volume-plugin-dir={self._directory / 'volumes'}",
        )
        account = f"--service-account-private-key-file={key}"
        for port, words in (
            (self._ports[1], ("kube-controller-manager", account, *controllers)),
            (self._ports[2], ("kube-scheduler",)),
        ):
            self._start(*words, f"--kubeconfig={access}", f"--secure-port={port}", local)

    def _start(self, program: str, *words: str) -> None:
        self._commands[program] = words
        with self.log(program).open("ab") as log:
            self._processes[program] = subprocess.Popen(
                [self._programs / program, *words],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=self._directory,
                env={"PATH": os.environ["PATH"], "HOME": str(self._directory)},
            )

    def log(self, program: str) -> Path:
        return self._directory / f"{program}.log"

    def ended(self) -> list[str]:
        """The programs that have exited by themselves."""
        return [name for name, process in self._processes.items() if process.poll() is not None]

    def restart_ended(self) -> list[str]:
        """Start these again, as a kubelet would, and return their names."""
        ended = self.ended()
        for name in ended:
            self._start(name, *self._commands[name])
        return ended

    def _kubeconfig(self) -> dict[str, Any]:
        server = {"server": f"https://127.0.0.1:{self._ports[0]}", "certificate-authority": str(self._authority.file)}
        return {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "it", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": TOKEN}}],
            "contexts": [{"name": "it", "context": {"cluster": "it", "user": "admin"}}],
            "current-context": "it",
        }

    def _is_ready(self, connection: Connection) -> bool:
        ended = self.ended()
        assert not ended, f"{ended}: {self.log(ended[0]).read_text()[-2000:]}"
        try:
            return connection.text("GET", "/readyz") == "ok"
        except ApiError:
            return False

    def connect(self) -> Connection:
        """A connection to the API server, which closes it."""
        context = ssl.create_default_context(cafile=self._authority.file)
        connection = http.client.HTTPSConnection("127.0.0.1", self._ports[0], timeout=CALL_S, context=context)
        self._stack.callback(connection.close)
        return Connection(connection)


class Connection:
    """Sends one request after another to the API server."""

    def __init__(self, connection: http.client.HTTPSConnection) -> None:
        self._connection = connection

    def open(self, method: str, path: str, body: object = None) -> http.client.HTTPResponse:
        """Send a request and return the response, which the caller reads.

        Raises:
            ApiError
        """
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body)
        try:
            self._connection.request(method, path, data, headers)
            answer = self._connection.getresponse()
            if answer.status < 300:
                return answer
            text = answer.read().decode()
        except (OSError, http.client.HTTPException) as error:
            self._connection.close()
            raise ApiError(0, repr(error)) from error
        raise ApiError(answer.status, text)

    def text(self, method: str, path: str, body: object = None) -> str:
        """Send a request and return the whole response."""
        answer = self.open(method, path, body)
        try:
            return answer.read().decode()
        except (OSError, http.client.HTTPException) as error:
            self._connection.close()
            raise ApiError(0, repr(error)) from error

    def call(self, method: str, path: str, body: object = None) -> Any:
        return json.loads(self.text(method, path, body))
