"""TLS on a node's ports. Certificates are loaded again when their files have changed.

    tls = Tls(settings, pair)
    TlsServer(bound, tls.context, …)                        # accepts connections
    identity = tls.identify(transport)                      # called once per connection, before the first request

All https:// URLs for clients share the same TLS settings, and so do all https:// URLs for peers.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from raftkv.errors import ConfigError
from raftkv.net.listeners.client_certificates import CertificateRefused, ClientCertificates
from raftkv.net.listeners.exchange import Identity
from raftkv.net.listeners.handshakes import ChangingContext, checked_by
from raftkv.net.listeners.tls_context import ServerPair, date_remark, make_client_context, make_context
from raftkv.net.pem import as_file
from raftkv.net.secret import ROOT
from raftkv.net.tls_config import TlsConfig
from raftkv.system.watched_files import WatchedFiles, refresh

__all__ = ["CertificateRefused", "Tls"]

log = logging.getLogger("raftkv.server")


@dataclass(frozen=True, slots=True)
class _Contexts:
    server: ssl.SSLContext
    client: ssl.SSLContext | None


class Tls:
    """TLS for all client ports of a node, or for all peer ports. After a change of the certificate files, new
    connections use the new files, and existing connections continue. While their file system hangs, their last
    content is used.

    Attributes:
        context: TLS context for `TlsServer`, which always uses the newest certificates.

    Raises:
        ConfigError: a certificate file is invalid.
    """

    def __init__(self, config: TlsConfig, pair: ServerPair | None = None) -> None:
        """`pair` has the files of the certificate and key; None if `raftkv.net.secret_certificates` derives them."""
        self._config = config
        self._pair = pair
        self.applies_to = config.applies_to
        others = (config.trusted_ca_file, config.client_cert_file, config.client_key_file)
        own = () if pair is None else (pair.certificate, pair.key)
        self._files = [*own, *filter(None, others if config.is_for_peers else others[:1])]
        self._clients = ClientCertificates(config)
        self._has_loaded = False
        self._contexts: WatchedFiles[_Contexts] = WatchedFiles(self._files, self._load)
        self._has_loaded = True
        self.context = ChangingContext(ssl.PROTOCOL_TLS_SERVER, lambda: self._contexts.value.server, self._refresh)

    def identify(self, transport: asyncio.BaseTransport) -> Identity | None:
        """Return the identity in the client's certificate; None if the client has no certificate and needs none.

        Raises:
            CertificateRefused: the certificate was rejected. The exception's text gives the reason.
        """
        connection: ssl.SSLObject | None = transport.get_extra_info("ssl_object")
        if connection is not None:
            return self._clients.identify(connection)
        root_socket = self._config.root_socket  # A Unix socket whose callers are authenticated as root.
        is_root = root_socket and transport.get_extra_info("sockname") == root_socket
        return Identity(common_name=ROOT, is_from_secret=True) if is_root else None

    async def client_context(self, address: str) -> ssl.SSLContext | None:
        """Return the TLS context for the next connection to a peer; None if that address uses no TLS."""
        if not self.applies_to(address):
            return None
        await self._refresh()
        context = self._contexts.value.client
        assert context is not None, "the TLS settings for clients cannot be used to dial"
        return context

    def _make_contexts(self, config: TlsConfig, pair: ServerPair) -> _Contexts:
        """Connections to peers get the same checks as incoming connections."""
        server = make_context(config, pair)
        if not config.is_for_peers:
            return _Contexts(server, None)
        client = make_client_context(config, pair)
        client.sslobject_class = checked_by(self._check)
        return _Contexts(server, client)

    def _load_derived(self) -> _Contexts:
        derived = self._config.derived
        assert derived is not None, "neither certificate files nor a secret"
        with as_file(derived.own) as own, as_file(derived.trusted) as trusted:
            config = replace(self._config, trusted_ca_file=Path(trusted))
            return self._make_contexts(config, ServerPair(Path(own), Path(own)))

    def _check(self, connection: ssl.SSLObject) -> None:
        try:
            self._clients.identify(connection)
        except CertificateRefused as refused:
            error = ssl.SSLCertVerificationError(str(refused))
            error.verify_message = str(refused)
            raise error from None

    async def _refresh(self) -> None:
        await refresh([self._contexts, *self._clients.files])

    def _load(self) -> _Contexts:
        """Load the certificate files. If changed ones are invalid, perhaps half written, the old certificates stay in use
        until the next change.
        """
        if self._pair is None:
            return self._load_derived()
        try:
            contexts = self._make_contexts(self._config, self._pair)
            _warn_of_dates(self._pair)
        except (ConfigError, OSError) as error:
            if not self._has_loaded:
                raise
            log.warning("certificates have changed; the old ones stay in use: %s", error)
            return self._contexts.value
        if self._has_loaded:
            log.info("certificates have changed and are in use: %s", ", ".join(map(str, self._files)))
        return contexts


def _warn_of_dates(pair: ServerPair) -> None:
    if remark := date_remark(pair, datetime.now(UTC)):
        log.warning("%s", remark)
