"""The health check of the container image: requests /health from the node that runs in the same container.

    python -m raftkv.cli.serve.health_check [PID]

/health needs no login. The URL comes from the node's own flags, which are read from /proc, so the check needs no
settings. If the port has TLS, the check derives a certificate from the cluster's secret (`raftkv.net.secret`). Without
a secret, it presents the node's certificate, and does not verify the server.
"""

from __future__ import annotations

import http.client
import os
import ssl
import sys
from collections.abc import Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import click

from raftkv.cli.serve.flag_sources import CONFIG_FILE, gather
from raftkv.errors import ConfigError
from raftkv.net.addresses import DEFAULT_CLIENT_URL
from raftkv.net.pem import clean_pem_file
from raftkv.net.secret import VARIABLE, Secret

PROCESSES: Final = Path("/proc")
TIMEOUT_S: Final = 2.0
URL_FLAGS: Final = ("--listen-metrics-urls", "--listen-client-http-urls", "--listen-client-urls")
"""Flags of the ports that can serve /health, best first."""
_OPTIONS: Final = {
    name: click.Option([name]) for name in (*URL_FLAGS, "--cert-file", "--key-file", "--secret-file", CONFIG_FILE)
}
_LOOPBACK: Final = {None: "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104 - nothing listens here


def find_node(processes: Path) -> Path:
    """Return the directory in /proc of the `raftkv serve` in this container. Raises ConfigError if there is none."""
    container = os.readlink(processes / "self/ns/mnt")
    # A wrapper such as `tini` has the node's arguments, too, and is its parent.
    found: dict[str, str] = {}
    for process in processes.glob("[0-9]*"):
        with suppress(OSError):  # The process has ended, or belongs to another user.
            if os.readlink(process / "ns/mnt") == container and _serve_arguments(process) is not None:
                found[process.name] = (process / "stat").read_text().rpartition(")")[2].split()[1]
    nodes = found.keys() - found.values()
    if len(nodes) != 1:
        raise ConfigError(f"{len(nodes)} processes in this container run raftkv serve; allowed: one")
    return processes / nodes.pop()


def flags_of(process: Path) -> dict[str, str]:
    """Return the flags of a node that concern its health port, and `$RAFTKV_SECRET`.

    Relative paths need the node's working directory.
    """
    variables = dict(word.partition("=")[::2] for word in _words(process / "environ"))
    flags = {one.name: one.value for one in gather(_serve_arguments(process) or (), _OPTIONS, variables).given}
    return flags | ({VARIABLE: variables[VARIABLE]} if VARIABLE in variables else {})


def health_error(flags: Mapping[str, str]) -> str:
    """Return why the node with these flags is unhealthy; an empty string if it is healthy."""
    known = {"--listen-client-urls": DEFAULT_CLIENT_URL, **flags}
    secret = _secret_in(flags)
    if secret is not None and "https://" not in known["--listen-client-urls"]:
        known |= {name: known.get(name, "").replace("http://", "https://") for name in URL_FLAGS[1:]}
    urls = (urlsplit(url.strip()) for name in URL_FLAGS for url in known.get(name, "").split(","))
    url = next((url for url in urls if url.scheme in ("http", "https")), None)
    if url is None:
        return "the node listens on no http:// or https:// URL"
    host = _LOOPBACK.get(url.hostname) or str(url.hostname)
    if url.scheme == "https":
        connection: http.client.HTTPConnection = http.client.HTTPSConnection(
            host, url.port, timeout=TIMEOUT_S, context=_tls_context(flags, secret)
        )
    else:
        connection = http.client.HTTPConnection(host, url.port, timeout=TIMEOUT_S)
    with closing(connection):
        connection.request("GET", "/health")
        response = connection.getresponse()
        return (
            ""
            if response.status == http.HTTPStatus.OK
            else f"status {response.status}: {response.read().decode(errors='replace').strip()}"
        )


def _secret_in(flags: Mapping[str, str]) -> Secret | None:
    if flags.get("--secret-file"):
        return Secret.read(flags["--secret-file"], "--secret-file")
    return Secret.parse(flags[VARIABLE], f"${VARIABLE}") if VARIABLE in flags else None


def _tls_context(flags: Mapping[str, str], secret: Secret | None) -> ssl.SSLContext:
    if secret is not None:
        from raftkv.net.secret_certificates import root_tls

        return root_tls(secret).context("http/1.1")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if flags.get("--cert-file"):
        key_file = flags.get("--key-file") or flags["--cert-file"]
        with clean_pem_file(flags["--cert-file"]) as certificate, clean_pem_file(key_file) as key:
            context.load_cert_chain(certificate, key)
    return context


def _serve_arguments(process: Path) -> list[str] | None:
    """Return the arguments after `raftkv serve`; None if the process is something else."""
    words = _words(process / "cmdline")
    for at in range(1, len(words)):
        if words[at] == "serve" and os.path.basename(words[at - 1]) == "raftkv":
            return words[at + 1 :]
    return None


def _words(file: Path) -> list[str]:
    return os.fsdecode(file.read_bytes()).split("\0")[:-1]


def main(arguments: list[str]) -> str | None:
    """Return None if the node is healthy; otherwise the reason, which `sys.exit` prints before it ends with code 1."""
    try:
        process = PROCESSES / arguments[0] if arguments else find_node(PROCESSES)
        os.chdir(process / "cwd")
        return health_error(flags_of(process)) or None
    except (ConfigError, OSError, http.client.HTTPException) as error:
        return f"unhealthy: {error}"


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
