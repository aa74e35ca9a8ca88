"""Three servers of each system: one that requires client certificates, one with a certificate for another name, one
without TLS.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from tests.needs import needs
from tests.tls.certificates import Authority, Issued
from tests.tls.servers import serving


@dataclass(frozen=True)
class Site:
    """The servers, and the certificates to connect to them."""

    system: str
    """A key of COMMANDS."""
    secure: str
    """Requires TLS and a client certificate."""
    misnamed: str
    """Its certificate is for db.example."""
    plain: str
    ca: Path
    client: Issued
    stranger_ca: Path
    stranger: Issued
    """A client certificate of an unknown CA."""

    @property
    def credentials(self) -> dict[str, Any]:
        """Arguments for `connect`."""
        return {"ca_cert": self.ca, "cert": self.client.cert, "key": self.client.key}

    @property
    def flags(self) -> list[str]:
        """Flags for the command line."""
        return ["--cacert", str(self.ca), "--cert", str(self.client.cert), "--key", str(self.client.key)]


@pytest.fixture(scope="session", params=[pytest.param("etcd", marks=needs("etcd")), "raftkv"])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("tls")
    ours, theirs = Authority(directory), Authority(directory, "stranger-ca")
    server = ours.issue("server", "127.0.0.1", "localhost")
    with ExitStack() as stack:
        secure = serving(request.param, directory / "secure", own=server, client_ca=ours.cert)
        misnamed = serving(request.param, directory / "misnamed", own=ours.issue("misnamed", "db.example"))
        yield Site(
            system=request.param,
            secure=stack.enter_context(secure),
            misnamed=stack.enter_context(misnamed),
            plain=stack.enter_context(serving(request.param, directory / "plain")),
            ca=ours.cert,
            client=ours.issue("client"),
            stranger_ca=theirs.cert,
            stranger=theirs.issue("stranger"),
        )
