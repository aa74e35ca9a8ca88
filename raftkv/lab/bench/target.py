"""The cluster to measure, and the ways to call it."""

from __future__ import annotations

import re
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPSConnection

from raftkv.client import AsyncClient
from raftkv.client.limits import Limits
from raftkv.client.transport.login import Login
from raftkv.lab.errors import LabError
from raftkv.net.client_tls import ClientTls
from raftkv.net.endpoints import SECURE
from raftkv.net.namespace import Namespace


@dataclass(frozen=True, slots=True)
class Target:
    """The arguments of all clients of a run. `timeout_s` applies to each call, and `namespace` prefixes each key."""

    endpoints: tuple[str, ...]
    timeout_s: float
    tls: ClientTls | None = None
    login: Login | None = None
    namespace: Namespace | None = None

    def client(self, first: int = 0, limits: Limits | None = None) -> AsyncClient:
        """Return a client that uses the endpoint with the index `first`, and the others only if that one fails."""
        endpoints = self.endpoints[first:] + self.endpoints[:first]
        return AsyncClient(
            endpoints,
            timeout=self.timeout_s,
            limits=limits,
            tls=self.tls,
            login=self.login,
            namespace=self.namespace,
            prefer_leader=False,
        )

    def stored_key(self, key: bytes) -> bytes:
        return key if self.namespace is None else self.namespace.prefix + key

    def read_metrics(self, endpoint: str) -> Metrics:
        """Block until /metrics of a server has arrived. Raises LabError if it cannot be read."""
        place = endpoint.removeprefix(SECURE)
        try:
            with closing(self._http_connection(place, is_secure=place != endpoint)) as connection:
                connection.request("GET", "/metrics")
                return Metrics(connection.getresponse().read().decode(errors="replace"))
        except (OSError, HTTPException) as error:
            raise LabError(f"cannot read /metrics of {place}: {error}") from None

    def _http_connection(self, place: str, *, is_secure: bool) -> HTTPConnection:
        if not is_secure:
            return HTTPConnection(place, timeout=self.timeout_s)
        return HTTPSConnection(place, timeout=self.timeout_s, context=(self.tls or ClientTls()).context("http/1.1"))


@dataclass(frozen=True, slots=True)
class Metrics:
    """A page in Prometheus's text format."""

    text: str = ""

    def number(self, name: str) -> int:
        """Return the value of a metric without labels; 0 if it is missing or negative."""
        found = re.search(rf"^{name} (\d[\d.e+]*)$", self.text, re.MULTILINE)
        return int(float(found[1])) if found else 0

    def label(self, name: str) -> str:
        """Return the first label of a metric; empty if it is missing."""
        found = re.search(rf'^{name}{{\w+="([^"]*)"', self.text, re.MULTILINE)
        return found[1] if found else ""
