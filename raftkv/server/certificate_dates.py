"""Finds out when this node's certificates and its trusted CA certificates expire."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from raftkv.config import ServerConfig
from raftkv.net.pem import read_pem
from raftkv.pb import report_pb2
from raftkv.system.watched_files import WatchedFiles, refresh


class CertificateDates:
    """The expiry dates of this node's certificates. Certificate files are read again when they have changed."""

    def __init__(self, config: ServerConfig) -> None:
        self._files = list(_files(config))
        self._found = WatchedFiles((path for _, path in self._files), self._read)

    async def poll(self) -> list[report_pb2.Certificate]:
        """Return the earliest expiry date in each file. Unreadable files are skipped; the node's log reports them."""
        await refresh([self._found])
        return self._found.value

    def _read(self) -> list[report_pb2.Certificate]:
        ends = [(flag, path, _first_end(path)) for flag, path in self._files]
        return [report_pb2.Certificate(flag=flag, file=str(path), ends_at=at) for flag, path, at in ends if at]


def _files(config: ServerConfig) -> Iterator[tuple[str, Path]]:
    for tls, kind in ((config.tls, "client"), (config.peer_tls, "peer")):
        for name in ("cert_file", "trusted_ca_file", "client_cert_file"):
            path = getattr(tls, name)
            if path is not None:
                yield tls.flag(name), path
        if tls.auto_tls and not tls.cert_file:
            # etcd keeps self-signed certificates in a folder with the name `fixtures`.
            yield tls.flag("auto_tls"), config.data_dir / "fixtures" / kind / "cert.pem"


def _first_end(path: Path) -> float:
    """Return the earliest expiry date of the certificates in a file, in seconds since 1970; 0 if there is none."""
    from cryptography import x509

    try:
        found = x509.load_pem_x509_certificates(read_pem(path))
    except (OSError, ValueError, x509.InvalidVersion):
        return 0.0
    return min(one.not_valid_after_utc.timestamp() for one in found)
