"""Creates TLS contexts for Python's ssl from certificate files and flags."""

from __future__ import annotations

import ssl
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import NoReturn

from raftkv.errors import ConfigError
from raftkv.net.listeners.handshakes import AlertingHandshake
from raftkv.net.pem import clean_pem_file, read_pem
from raftkv.net.tls_config import TlsConfig

PROTOCOLS = ("h2", "http/1.1")
_SUITES = "ECDHE+AESGCM:ECDHE+CHACHA20"
"""Default cipher suites for TLS 1.2: supported by all clients of etcd, and allowed by HTTP/2."""
_VERSIONS = {
    "": ssl.TLSVersion.MAXIMUM_SUPPORTED,
    "TLS1.2": ssl.TLSVersion.TLSv1_2,
    "TLS1.3": ssl.TLSVersion.TLSv1_3,
}


@dataclass(frozen=True, slots=True)
class ServerPair:
    """Paths of a server's certificate and key, and the command-line flags that set them."""

    certificate: Path
    key: Path
    certificate_flag: str = "--cert-file"
    key_flag: str = "--key-file"


class SecretContext(ssl.SSLContext):
    """A context for connections to peers that trusts only the CAs of the cluster's secret."""


class _KeyIsEncrypted(Exception):
    pass


def make_context(config: TlsConfig, pair: ServerPair) -> ssl.SSLContext:
    """Create the TLS context for incoming connections.

    Raises:
        ConfigError: a file is invalid; the message names its flag and the reason.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _choose_versions_and_suites(context, config)
    context.set_alpn_protocols(PROTOCOLS)
    context.sslobject_class = AlertingHandshake
    # Disable the resumption of TLS sessions. A client that resumes a session does not send its CA certificates again,
    # so the server would not notice that a CA was revoked in the meantime.
    context.options |= ssl.OP_NO_TICKET | ssl.OP_NO_RENEGOTIATION
    context.num_tickets = 0
    _load_pair(context, pair)
    if config.wants_client_certificates:
        context.verify_mode = ssl.CERT_REQUIRED
        # As in Go, every certificate in the CA file is trusted, even if another CA has signed it.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        _load_authorities(context, config)
    return context


def make_client_context(config: TlsConfig, pair: ServerPair) -> ssl.SSLContext:
    """Create the TLS context for outgoing connections to other members. The context uses the server's certificate
    unless there is a separate client certificate.

    Raises:
        ConfigError: a file is invalid; the message names its flag and the reason.
    """
    kind = ssl.SSLContext if config.derived is None else SecretContext
    context = kind(ssl.PROTOCOL_TLS_CLIENT)
    _choose_versions_and_suites(context, config)
    context.set_alpn_protocols(PROTOCOLS[:1])
    if config.client_cert_file and config.client_key_file:
        flags = config.flag("client_cert_file"), config.flag("client_key_file")
        pair = ServerPair(config.client_cert_file, config.client_key_file, *flags)
    _load_pair(context, pair)
    if config.has_pair or config.trusted_ca_file:
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.hostname_checks_common_name = False  # The common name of a client's certificate can be any text.
        # A CA that is derived from the cluster's shared secret signs only members, whose addresses can change.
        context.check_hostname = config.derived is None
        _load_authorities(context, config)
    else:  # Self-signed certificates do not prove a member's identity.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def date_remark(pair: ServerPair, now: datetime) -> str:
    """Return a warning if the certificate has expired or is not valid yet, or else an empty string.

    Raises:
        ConfigError: the dates of the certificate cannot be read.
    """
    from cryptography import x509

    try:
        certificate = x509.load_pem_x509_certificates(read_pem(pair.certificate))[0]
        since, until = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    except (OSError, ValueError) as error:
        raise ConfigError(f"{pair.certificate_flag}: {pair.certificate}: {error}") from None
    who = "the other members" if pair.certificate_flag.startswith("--peer") else "clients"
    if now > until:
        trouble = f"expired on {until:%Y-%m-%d %H:%M} UTC"
    elif now < since:
        trouble = f"is not valid before {since:%Y-%m-%d %H:%M} UTC"
    else:
        return ""
    return f"{pair.certificate_flag}: {pair.certificate} {trouble}: {who} will refuse it"


def _choose_versions_and_suites(context: ssl.SSLContext, config: TlsConfig) -> None:
    """Set the allowed versions, and the cipher suites of TLS 1.2. The cipher suites of TLS 1.3 are always enabled."""
    context.minimum_version = _VERSIONS[config.tls_min_version or "TLS1.2"]
    context.maximum_version = _VERSIONS[config.tls_max_version]
    if config.cipher_suites and not config.openssl_suites:
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        return
    wanted = config.openssl_suites or (_SUITES,)
    try:
        context.set_ciphers(":".join(wanted))
        available = {suite["name"] for suite in context.get_ciphers()}
    except ssl.SSLError:
        available = set()
    missing = set(config.openssl_suites) - available
    if missing:
        raise ConfigError(
            f"--cipher-suites: {ssl.OPENSSL_VERSION} on this host does not support {', '.join(sorted(missing))}"
        )


def _load_pair(context: ssl.SSLContext, pair: ServerPair) -> None:
    for flag, path in ((pair.certificate_flag, pair.certificate), (pair.key_flag, pair.key)):
        _check_readable(flag, path)
    try:
        with clean_pem_file(pair.certificate) as certificate, clean_pem_file(pair.key) as key:
            context.load_cert_chain(certificate, key, password=_refuse_password)
    except _KeyIsEncrypted:
        raise ConfigError(f"{pair.key_flag}: {pair.key} is encrypted; a key without a password is needed") from None
    except (ssl.SSLError, OSError) as error:
        raise ConfigError(_what_is_wrong(pair, error)) from None


def _refuse_password() -> NoReturn:
    """Reject an encrypted key, for which OpenSSL would ask for a password on the terminal."""
    raise _KeyIsEncrypted


def _what_is_wrong(pair: ServerPair, error: OSError) -> str:
    if getattr(error, "reason", None) in ("KEY_VALUES_MISMATCH", "KEY_TYPE_MISMATCH"):
        return f"{pair.key_flag}: {pair.key} is not the key of the certificate in {pair.certificate_flag} {pair.certificate}"
    for flag, path, title, what in (
        (pair.certificate_flag, pair.certificate, b"CERTIFICATE-----", "certificate"),
        (pair.key_flag, pair.key, b"PRIVATE KEY-----", "private key"),
    ):
        if title not in read_pem(path):
            return f"{flag}: {path} holds no {what}; PEM is needed, with -----BEGIN"
    return f"{pair.certificate_flag}, {pair.key_flag}: {pair.certificate} and {pair.key} cannot be used: {error}"


def _load_authorities(context: ssl.SSLContext, config: TlsConfig) -> None:
    flag, path = config.flag("trusted_ca_file"), config.trusted_ca_file
    if path is None:  # Only for outgoing connections: without the file, no certificate of a caller is requested.
        context.load_default_certs()
        return
    _check_readable(flag, path)
    try:
        with clean_pem_file(path) as file:
            context.load_verify_locations(file)
    except (ssl.SSLError, OSError):
        raise ConfigError(f"{flag}: {path} holds no certificate; PEM is needed, with -----BEGIN") from None


def _check_readable(flag: str, path: Path) -> None:
    try:
        path.open("rb").close()
    except OSError as error:
        raise ConfigError(f"{flag}: {path}: {error.strerror}; a file is needed that this node may read") from None
