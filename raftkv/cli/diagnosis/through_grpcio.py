"""Calls the endpoints through grpcio, for `raftkv doctor`.

raftkv's commands use their own HTTP/2 implementation, which is more tolerant than common gRPC libraries. An endpoint
can therefore work for raftkv and fail for other clients, for example behind a TLS proxy that does not announce HTTP/2.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Sequence
from pathlib import Path

import click

from raftkv.cli.clients import is_tls_default, tls_of_settings
from raftkv.cli.options import Settings
from raftkv.diagnosis.doctor.finding import Finding
from raftkv.net.caller import Caller, ask_all
from raftkv.net.endpoints import Target, parse_endpoint, target_of
from raftkv.net.lookup import remembered_names
from raftkv.pb import paths
from raftkv.system.extras import how_to_install

_OPTIONS = (
    ("grpc.enable_http_proxy", 0),  # Take the same route as raftkv's own call, which ignores $https_proxy.
    ("grpc.service_config_disable_resolution", 1),
    ("grpc.max_receive_message_length", -1),
)
_FIX_TLS = (
    "let a proxy in front of it announce HTTP/2 (ALPN h2), list the host among the certificate's subject alternative "
    "names, and give the root CA as --cacert"
)
_FIX_PLAIN = "let a proxy in front of it pass on gRPC unchanged: HTTP/2 on both sides, with trailers"


def findings(settings: Settings, reached: Sequence[Caller]) -> list[Finding]:
    """Return a finding for each endpoint that raftkv can call but grpcio cannot. Skipped checks are noted on stderr.

    `reached` has raftkv's own client for each endpoint that has answered. A finding's `mend` is the suggested fix.
    """
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # grpcio would log what the finding says.
    try:
        import grpc  # noqa: F401
    except ModuleNotFoundError:
        click.echo(f"note: not checked with grpcio, which is not installed: {how_to_install('grpc')}", err=True)
        return []

    def check(caller: Caller) -> Finding | None:
        (endpoint,) = caller.endpoints
        target = target_of(parse_endpoint(endpoint, (), tls=is_tls_default(settings)))
        if target.is_secure and settings.insecure_skip_tls_verify:
            click.echo(f"note: {endpoint} was not checked with grpcio, which always verifies certificates", err=True)
            return None
        # raftkv uses a cached address for this name. grpcio has its own resolver, which would time out.
        if target.host in remembered_names():
            click.echo(f"note: {endpoint} was not checked with grpcio: a name server is slow or fails", err=True)
            return None
        error_text = _grpcio_error(target, settings, caller.token)
        if not error_text:
            return None
        # If this fails too, the node has gone in the meantime, and grpcio is not at fault.
        caller.call(paths.NODE_REPORT)
        return Finding(
            check="grpcio",
            what=f"{endpoint} answers raftkv, but not grpcio: {error_text}",
            why="clients that are built on a gRPC library might not be able to use this endpoint",
            mend=_FIX_TLS if target.is_secure else _FIX_PLAIN,
        )

    return [one for one in ask_all(reached, check) if isinstance(one, Finding)]


def _grpcio_error(target: Target, settings: Settings, token: str) -> str:
    """Request a node's report through grpcio. Returns grpcio's error, or an empty string."""
    import grpc

    address = f"unix:{target.path}" if target.path else f"dns:///{target.authority}"
    if target.is_secure:
        tls = tls_of_settings(settings)
        cas, cert, key = (None, None, None) if tls is None else tls.pem
        credentials = grpc.ssl_channel_credentials(cas or _system_cas(), key, cert)
        # For a Unix socket, grpcio would otherwise expect its path in the certificate.
        # With a cluster secret (`raftkv.net.secret`), raftkv's clients may use any name, and every member's
        # certificate has this one.
        name = "localhost" if settings.login or settings.has_secret else target.authority
        channel = grpc.secure_channel(address, credentials, (*_OPTIONS, ("grpc.default_authority", name)))
    else:
        channel = grpc.insecure_channel(address, _OPTIONS)
    with channel:
        ask: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(paths.NODE_REPORT)
        try:
            ask(b"", timeout=settings.command_timeout, metadata=(("token", token),) if token else ())
        except grpc.RpcError as error:
            return " ".join((error.details() or error.code().name).split())
    return ""


def _system_cas() -> bytes | None:
    """Return the CAs that raftkv trusts without --cacert. By itself, grpcio would use a list of its own."""
    if os.environ.get("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"):
        return None  # Both raftkv and grpcio trust only this file.
    places = ssl.get_default_verify_paths()
    # OpenSSL finds the certificates in a directory by names such as 5ed36f99.0.
    hashed = Path(places.capath).glob("????????.[0-9]") if places.capath else ()
    files = [*([Path(places.cafile)] if places.cafile else ()), *hashed]
    return b"\n".join(file.read_bytes() for file in files if file.is_file() and os.access(file, os.R_OK)) or None
