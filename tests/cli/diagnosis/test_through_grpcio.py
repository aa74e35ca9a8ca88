"""`raftkv doctor` finds endpoints that answer raftkv's own calls, but not those of grpcio."""

from __future__ import annotations

import asyncio
import json
import shutil
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import pytest

from raftkv.lab.cluster.access import CertificateFiles
from tests.cli.conftest import Command, Outcome
from tests.needs import needs
from tests.server.process import servers_in

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("busy_host")]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        yield servers.start().ready().endpoint


@pytest.fixture
def files(tmp_path: Path) -> CertificateFiles:
    made = CertificateFiles(tmp_path)
    made.make()
    return made


@asynccontextmanager
async def tls_proxy(node: str, files: CertificateFiles, protocols: list[str]) -> AsyncIterator[str]:
    """The URL of a proxy that ends TLS, requires a client certificate, and announces these protocols by ALPN."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=files.ca)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_cert_chain(*files.server)
    context.set_alpn_protocols(protocols)

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        from_node, to_node = await asyncio.open_connection(*node.split(":"))
        await asyncio.gather(copy(reader, to_node), copy(from_node, writer))

    async with asyncio.TaskGroup() as relays:
        accept = lambda *streams: relays.create_task(relay(*streams))  # noqa: E731
        async with await asyncio.start_server(accept, "127.0.0.1", 0, ssl=context) as server:
            yield f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def doctor(raftkv: Command, url: str, files: CertificateFiles, *more: str) -> Outcome:
    flags = (f"--cacert={files.ca}", f"--cert={files.client[0]}", f"--key={files.client[1]}")
    return await asyncio.to_thread(raftkv, "doctor", "--json", f"--endpoints={url}", *flags, *more)


def of_grpcio(outcome: Outcome) -> list[dict[str, str]]:
    return [finding for finding in json.loads(outcome.out)["findings"] if finding["check"] == "grpcio"]


async def test_doctor_finds_a_proxy_that_grpcio_cannot_use(raftkv: Command, node: str, files: CertificateFiles) -> None:
    async with tls_proxy(node, files, []) as url:
        outcome = await doctor(raftkv, url, files)

    (finding,) = of_grpcio(outcome)
    assert finding["what"].startswith(url)
    assert "ALPN" in finding["mend"]
    assert not json.loads(outcome.out)["healthy"]


async def test_grpcio_uses_the_certificates_of_doctor(raftkv: Command, node: str, files: CertificateFiles) -> None:
    async with tls_proxy(node, files, ["h2"]) as url:
        outcome = await doctor(raftkv, url, files)

    assert (of_grpcio(outcome), outcome.err) == ([], b"")


@needs("openssl")
async def test_grpcio_trusts_the_systems_directory_of_cas(raftkv, node, files, tmp_path, monkeypatch):
    (tmp_path / "trusted").mkdir()
    shutil.copy(files.ca, tmp_path / "trusted/ca.pem")
    await asyncio.to_thread(subprocess.run, ["openssl", "rehash", tmp_path / "trusted"], check=True)
    monkeypatch.delenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", raising=False)
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path / "trusted"))

    async with tls_proxy(node, files, ["h2"]) as url:
        outcome = await doctor(raftkv, url, files, "--cacert=")

    assert (of_grpcio(outcome), outcome.err) == ([], b"")


async def test_doctor_says_that_grpcio_cannot_skip_the_verification_of_certificates(
    raftkv: Command, node: str, files: CertificateFiles
) -> None:
    async with tls_proxy(node, files, []) as url:
        outcome = await doctor(raftkv, url, files, "--insecure-skip-tls-verify")

    assert of_grpcio(outcome) == []
    assert f"{url} was not checked with grpcio" in outcome.err.decode()


def test_grpcio_ignores_a_proxy_in_the_environment(
    raftkv: Command, node: str, dead_endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("grpc_proxy", f"http://{dead_endpoint}")
    monkeypatch.setenv("no_grpc_proxy", "")

    assert of_grpcio(raftkv("doctor", "--json", f"--endpoints={node}")) == []


def test_doctor_without_grpcio_says_that_it_left_out_this_check(
    raftkv: Command, node: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "grpc", None)

    outcome = raftkv("doctor", "--json", f"--endpoints={node}")

    assert of_grpcio(outcome) == []
    assert outcome.err.startswith(b"note: not checked with grpcio, which is not installed: ")
