"""Loads the TLS certificates that the flags name, or creates self-signed ones.

With `--secret-file`, a node needs neither: `TlsConfig.derived` has the certificates that were derived from that secret.
"""

from __future__ import annotations

import logging
import ssl
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

from raftkv.config import ServerConfig
from raftkv.errors import ConfigError
from raftkv.net.addresses import host_of, is_plain, is_tls, is_unix
from raftkv.net.listeners.tls import Tls
from raftkv.net.listeners.tls_context import ServerPair, date_remark
from raftkv.net.pem import clean_pem_file

log = logging.getLogger("raftkv.server")


def open_tls(config: ServerConfig) -> Tls | None:
    """Load the certificate for client ports, or create one for --auto-tls. Returns None if none is needed.

    Raises:
        ConfigError: a file is invalid; the message names its flag.
    """
    tls = config.tls
    _warn_of_open_urls(config)
    if tls.derived is not None:
        return Tls(tls)
    if not any(map(is_tls, config.urls_for_clients)):
        return None
    if tls.cert_file and tls.key_file:
        if tls.auto_tls:
            log.warning("--auto-tls has no effect: --cert-file and --key-file are set")
        return Tls(tls, ServerPair(tls.cert_file, tls.key_file))
    urls = [url for url in config.urls_for_clients + config.client_urls if not is_unix(url)]
    hosts = {*map(host_of, urls), "localhost", "127.0.0.1", "::1"}
    return Tls(tls, _self_signed_pair(config.data_dir, hosts=sorted(hosts), years=tls.self_signed_cert_validity))


def open_peer_tls(config: ServerConfig) -> Tls | None:
    """Load the certificate for peers, even if this node listens without TLS: other members might require it.

    As in etcd, --tls-min-version and --cipher-suites also apply to peers. --tls-max-version does not, so that any two
    members can agree on TLS 1.3, whatever their flags and certificates are.

    Raises:
        ConfigError: a file is invalid; the message names its flag.
    """
    tls = replace(config.peer_tls, tls_min_version=config.tls.tls_min_version, cipher_suites=config.tls.cipher_suites)
    if tls.derived is not None:
        return Tls(tls)
    if tls.cert_file and tls.key_file:
        return Tls(tls, ServerPair(tls.cert_file, tls.key_file, tls.flag("cert_file"), tls.flag("key_file")))
    if not tls.auto_tls:
        return None
    hosts = {host_of(url) for url in config.listen_peer_urls + config.peer_urls} | {"localhost", "127.0.0.1", "::1"}
    years = config.tls.self_signed_cert_validity
    return Tls(tls, _self_signed_pair(config.data_dir, hosts=sorted(hosts), years=years, for_peers=True))


def _warn_of_open_urls(config: ServerConfig) -> None:
    """Log a warning for each http:// URL that remains beside an https:// one."""
    peer_tls = config.peer_tls
    if peer_tls.has_pair or peer_tls.auto_tls or peer_tls.wants_client_certificates:
        for url in config.listen_peer_urls:
            if is_plain(url) and not peer_tls.applies_to(url):
                log.warning("%s accepts members without TLS; https:// enables it", url)
    tls = config.tls
    if not (tls.has_pair or tls.auto_tls or tls.wants_client_certificates):
        return
    for url in config.listen_client_urls + config.listen_client_http_urls:
        if is_plain(url):
            unasked = ", and client certificates are not checked" if tls.wants_client_certificates else ""
            log.warning("%s is served without TLS%s; https:// enables it", url, unasked)


def _self_signed_pair(data_dir: Path, *, hosts: Collection[str], years: int, for_peers: bool = False) -> ServerPair:
    """Return the certificate and key for --auto-tls, where etcd keeps them. Creates them unless they are valid."""
    kind, flag = ("peer", "--peer-auto-tls") if for_peers else ("client", "--auto-tls")
    directory = data_dir / "fixtures" / kind
    pair = ServerPair(directory / "cert.pem", directory / "key.pem", flag, flag)
    with suppress(ConfigError, OSError):  # After a power failure, a new file can be empty.
        with clean_pem_file(pair.certificate) as certificate, clean_pem_file(pair.key) as key:
            ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).load_cert_chain(certificate, key, password="")
        if not date_remark(pair, datetime.now(UTC)):
            return pair
    from raftkv.net.certificates import make_self_signed

    made = make_self_signed("raftkv", hosts=hosts, valid_for=timedelta(days=365 * years))
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        made.write(pair.certificate, pair.key)
    except OSError as error:
        raise ConfigError(f"{flag}: cannot write to {directory}: {error.strerror}") from None
    log.info("created a self-signed certificate for the %s port, valid for %d years: %s", kind, years, pair.certificate)
    return pair
