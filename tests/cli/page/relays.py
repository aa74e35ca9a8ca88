"""Runs `raftkv page`, and sends it the requests that a browser would."""

from __future__ import annotations

import http.client
import json
import re
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from urllib.parse import urlsplit

from raftkv.system.process import environment_without_settings
from tests.secret.members import RAFTKV
from tests.support import PROGRAM_S, WAIT_S

DESKTOP = ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY")


class Relay:
    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        self.address = self.next_address()
        self.port = urlsplit(self.address).port
        self.token = ""

    def next_address(self) -> str:
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert line.startswith("open http://127.0.0.1:"), self.process.communicate()
        return line.split()[1]

    def token_at(self, address: str, **headers: str) -> str:
        parts = urlsplit(address)
        found = re.search(r'data-token="(.*?)"', self.ask("GET", f"{parts.path}?{parts.query}", **headers)[1])
        return found[1] if found else ""

    def enter(self) -> Relay:
        self.token = self.token_at(self.address)
        return self

    def connection(self) -> http.client.HTTPConnection:
        return http.client.HTTPConnection("127.0.0.1", self.port, timeout=WAIT_S)

    def ask(self, method: str, path: str, body: object = None, **headers: str) -> tuple[int, str]:
        sent = {name.replace("_", "-"): value for name, value in ({"Authorization": self.token} | headers).items()}
        with closing(self.connection()) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), sent)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

    def reports(self) -> Iterator[dict[str, object]]:
        """Yield the reports of one stream, until it ends."""
        with closing(self.connection()) as connection:
            connection.request("GET", "/page/live", None, {"Authorization": self.token})
            with connection.getresponse() as lines:
                yield from (json.loads(line[5:]) for line in lines if b'"has_quorum"' in line)


@contextmanager
def relay(*flags: object, **variables: str) -> Iterator[Relay]:
    """The command must end quietly at SIGTERM."""
    environment = {name: value for name, value in environment_without_settings().items() if name not in DESKTOP}
    environment |= {"SSH_CONNECTION": "no desktop"} | variables
    words = [*RAFTKV, *map(str, flags), "page"]
    with subprocess.Popen(words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment) as process:
        try:
            yield Relay(process)
        finally:
            process.terminate()
            _, errors = process.communicate(timeout=PROGRAM_S)
    assert (process.returncode, errors.removesuffix("Each address works once. Press Ctrl-C to exit.\n")) == (0, "")
