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
from datetime import UTC, datetime

from raftkv.errors import ConfigError
from raftkv.net.listeners.client_certificates import CertificateRefused, ClientCertificates
from raftkv.net.listeners.exchange import Identity
from raftkv.net.listeners.file_stamps import stamps_of
from raftkv.net.listeners.handshakes import ChangingContext, checked_by
from raftkv.net.listeners.tls_context import ServerPair, date_remark, make_client_context, make_context
from raftkv.net.tls_config import TlsConfig

__all__ = ["CertificateRefused", "Tls"]

log = logging.getLogger("raftkv.server")


class Tls:
    """TLS for all client ports of a node, or for all peer ports. After a change of the certificate files, new
    connections use the new files, and existing connections continue.

    Attributes:
        context: TLS context for `TlsServer`, which always uses the newest certificates.

    Raises:
        ConfigError: a certificate file is invalid.
    """

    def __init__(self, config: TlsConfig, pair: ServerPair) -> None:
        self._config = config
        self._pair = pair
        others = (config.trusted_ca_file, config.client_cert_file, config.client_key_file)
        self._files = [pair.certificate, pair.key, *filter(None, others if config.is_for_peers else others[:1])]
        self._stamps = stamps_of(self._files)
        self._clients = ClientCertificates(config)
        self._current = make_context(config, pair)
        self._current_client = self._make_client_context() if config.is_for_peers else None
        self.context = ChangingContext(ssl.PROTOCOL_TLS_SERVER, self._newest)
        _warn_of_dates(pair)

    def identify(self, transport: asyncio.BaseTransport) -> Identity | None:
        """Return the identity in the client's certificate; None if the client has no certificate and needs none.

        Raises:
            CertificateRefused: the certificate was rejected. The exception's text gives the reason.
        """
        connection: ssl.SSLObject | None = transport.get_extra_info("ssl_object")
        return None if connection is None else self._clients.identify(connection)

    def client_context(self) -> ssl.SSLContext:
        """Return the TLS context for the next connection to a peer."""
        self._newest()
        assert self._current_client is not None, "the TLS settings for clients cannot be used to dial"
        return self._current_client

    def _make_client_context(self) -> ssl.SSLContext:
        """Create a TLS context for connections to peers, with the same checks as for incoming connections."""
        context = make_client_context(self._config, self._pair)
        context.sslobject_class = checked_by(self._check)
        return context

    def _check(self, connection: ssl.SSLObject) -> None:
        try:
            self._clients.identify(connection)
        except CertificateRefused as refused:
            error = ssl.SSLCertVerificationError(str(refused))
            error.verify_message = str(refused)
            raise error from None

    def _newest(self) -> ssl.SSLContext:
        stamps = stamps_of(self._files)
        if stamps != self._stamps:
            self._stamps = stamps
            self._read_again()
        return self._current

    def _read_again(self) -> None:
        """Load changed certificate files. If they are invalid, perhaps half written, the old certificates stay in use
        until the next change.
        """
        try:
            context = make_context(self._config, self._pair)
            client = self._make_client_context() if self._config.is_for_peers else None
            _warn_of_dates(self._pair)
        except (ConfigError, OSError) as error:
            log.warning("certificates have changed; the old ones stay in use: %s", error)
        else:
            self._current, self._current_client = context, client
            log.info("certificates have changed and are in use: %s", ", ".join(map(str, self._files)))


def _warn_of_dates(pair: ServerPair) -> None:
    if remark := date_remark(pair, datetime.now(UTC)):
        log.warning("%s", remark)
