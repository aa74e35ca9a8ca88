"""Real members with flags that a test chooses and changes, and the commands that an operator runs beside them."""

from __future__ import annotations

import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import raftkv
from raftkv.errors import RequestError
from raftkv.net.secret import Secret
from raftkv.net.secret_certificates import root_tls
from raftkv.system.process import environment_without_settings
from tests.support import PROGRAM_S, free_port, wait_for

RAFTKV = (sys.executable, "-m", "raftkv")
READY = "ready to serve client requests"


def command(*words, **variables):
    return subprocess.run(
        [*RAFTKV, *map(str, words)],
        capture_output=True,
        text=True,
        env=environment_without_settings() | {name: str(value) for name, value in variables.items()},
        stdin=subprocess.DEVNULL,
        timeout=PROGRAM_S,
        check=False,
    )


def succeeds(*words, **variables):
    done = command(*words, **variables)
    assert done.returncode == 0, done.stderr
    return done.stdout


@dataclass
class Member:
    name: str
    directory: Path
    client_port: int = field(default_factory=free_port)
    peer_port: int = field(default_factory=free_port)
    process: subprocess.Popen | None = None

    @property
    def data(self):
        return self.directory / f"{self.name}.raftkv"

    @property
    def log(self):
        return (self.directory / f"{self.name}.log").read_text()

    @property
    def endpoint(self):
        return f"127.0.0.1:{self.client_port}"

    @property
    def peer_url(self):
        return f"http://127.0.0.1:{self.peer_port}"

    def flags(self, *more):
        """Later flags replace earlier ones."""
        urls = (f"--listen-client-urls=http://{self.endpoint}", f"--listen-peer-urls={self.peer_url}")
        return ("serve", f"--name={self.name}", f"--data-dir={self.data}", *urls, *map(str, more))

    def start(self, *more, program=RAFTKV, **variables):
        assert self.process is None, f"{self.name} is running"
        with (self.directory / f"{self.name}.log").open("w") as log:
            environment = environment_without_settings() | variables
            self.process = subprocess.Popen([*program, *self.flags(*more)], stdout=log, stderr=log, env=environment)
        return self

    def wait(self, text=READY):
        wait_for(lambda: text in self.log or self.process.poll() is not None, f"{self.name} to log {text!r}")
        assert text in self.log, self.log
        return self

    def stop(self, *, kill=False):
        if self.process is not None:
            self.process.kill() if kill else self.process.terminate()
            self.process.wait(PROGRAM_S)
            self.process = None


class Site:
    """A directory with a secret, and with members that end with the test."""

    def __init__(self, directory):
        self.directory = directory
        self.members = []
        self.secret_file = directory / "cluster.secret"
        self.secret_file.write_text(Secret.create().text)
        self.with_secret = f"--secret-file={self.secret_file}"

    @property
    def secret(self):
        return Secret.read(self.secret_file, "the secret")

    @property
    def endpoints(self):
        return ",".join(member.endpoint for member in self.members)

    @property
    def initial_cluster(self):
        return "--initial-cluster=" + ",".join(f"{one.name}={one.peer_url}" for one in self.members)

    def add(self, count=1):
        added = [Member(f"n{len(self.members) + number}", self.directory) for number in range(1, count + 1)]
        self.members += added
        return added

    def start_all(self, *flags):
        for member in self.members:
            member.start(self.initial_cluster, *flags)
        for member in self.members:
            member.wait()

    def as_root(self, *words):
        return succeeds(self.with_secret, f"--endpoints={self.endpoints}", *words)

    def root(self, endpoints=None):
        authority, own, _ = root_tls(self.secret).pem
        return raftkv.connect(endpoints or self.endpoints, ca_cert=authority, cert=own, key=own)

    def login(self, name, *rights):
        """Create a login, and return its file."""
        text = self.as_root("login", "create", name, *rights)
        file = self.directory / f"{text.split()[3]}.login"
        file.write_text(text)
        return file

    def close(self):
        for member in self.members:
            member.stop(kill=True)


def succeeded(call):
    """Return whether a call of a client ends without an error."""
    with suppress(RequestError):
        call()
        return True
    return False
