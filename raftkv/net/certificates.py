"""Creates self-signed certificates for --auto-tls, and the CA and certificates of a whole cluster for `raftkv cert`,
`raftkv.lab` and tests.

Import this module only in code that creates certificates, because it imports the slow library `cryptography`.
"""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Collection
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from raftkv.net.pem import read_pem

ORGANIZATION = "raftkv"
CLOCK_SKEW = timedelta(minutes=5)
"""Certificates are backdated by this much, so that a host with a slow clock accepts a new one."""


@dataclass(frozen=True, slots=True)
class Pair:
    """A certificate and its private key. Only the pair of a CA can sign other certificates."""

    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def certificate_pem(self) -> bytes:
        return self.certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def key_pem(self) -> bytes:
        return self.key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )

    @classmethod
    def read(cls, certificate_file: Path, key_file: Path) -> Pair:
        """Read the first certificate of a PEM file, and its private key.

        Raises:
            OSError: a file cannot be read.
            ValueError: the files do not contain a certificate and an elliptic-curve key.
        """
        key = serialization.load_pem_private_key(read_pem(key_file), password=None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError(f"{key_file} contains no elliptic-curve key")
        return cls(x509.load_pem_x509_certificates(read_pem(certificate_file))[0], key)

    def issue(
        self, common_name: str, *, hosts: Collection[str] = (), valid_for: timedelta, since: datetime | None = None
    ) -> Pair:
        """Sign a certificate for a client. With `hosts`, it is also one for a server at these names and addresses."""
        return _make(common_name, hosts, valid_for, since, issuer=self)

    def delegate(self, common_name: str, *, valid_for: timedelta) -> Pair:
        """Create an intermediate CA, whose certificate is signed by this CA."""
        return _make(common_name, (), valid_for, None, issuer=self, is_authority=True)

    def write(self, certificate_file: Path, key_file: Path) -> None:
        """Write the certificate and the key to PEM files, each atomically. Only the owner can read the key."""
        replace_file(key_file, self.key_pem, mode=0o600)
        replace_file(certificate_file, self.certificate_pem, mode=0o644)


def make_authority(common_name: str, *, valid_for: timedelta, since: datetime | None = None) -> Pair:
    """Create a CA."""
    return _make(common_name, (), valid_for, since, issuer=None, is_authority=True)


def make_self_signed(common_name: str, *, hosts: Collection[str], valid_for: timedelta) -> Pair:
    """Create a server certificate that no CA has signed."""
    return _make(common_name, hosts, valid_for, None, issuer=None)


def _make(
    common_name: str,
    hosts: Collection[str],
    valid_for: timedelta,
    since: datetime | None,
    *,
    issuer: Pair | None,
    is_authority: bool = False,
) -> Pair:
    since = since or datetime.now(UTC) - CLOCK_SKEW
    subject = x509.Name(
        [
            x509.NameAttribute(NameOID.ORGANIZATION_NAME, ORGANIZATION),
            x509.NameAttribute(NameOID.COMMON_NAME, common_name),
        ]
    )
    return sign(subject, new_key(), (since, since + valid_for), issuer=issuer, hosts=hosts, is_authority=is_authority)


def new_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def sign(
    subject: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    validity: tuple[datetime, datetime],
    *,
    issuer: Pair | None,
    hosts: Collection[str] = (),
    is_authority: bool = False,
) -> Pair:
    """Create a certificate for `key`, which is self-signed without an `issuer`. Only one with `hosts` can serve."""
    signer = issuer.key if issuer else key
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer.certificate.subject if issuer else subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(validity[0])
        .not_valid_after(validity[1])
        .add_extension(x509.BasicConstraints(ca=is_authority, path_length=None), critical=True)
        .add_extension(_key_usage(is_authority=is_authority), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    )
    if not is_authority:
        serving = [ExtendedKeyUsageOID.SERVER_AUTH] if hosts else []
        usages = x509.ExtendedKeyUsage([*serving, ExtendedKeyUsageOID.CLIENT_AUTH])
        builder = builder.add_extension(usages, critical=False)
    if hosts:
        names = x509.SubjectAlternativeName([_general_name(host) for host in hosts])
        builder = builder.add_extension(names, critical=False)
    return Pair(builder.sign(signer, hashes.SHA256()), key)


def _key_usage(*, is_authority: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=is_authority,
        crl_sign=is_authority,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _general_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def replace_file(path: Path, content: bytes, *, mode: int) -> None:
    """Write a file atomically. If root replaces a file, it keeps its owner, who must still be able to read it."""
    temporary = path.with_name(path.name + ".new")
    temporary.unlink(missing_ok=True)
    with os.fdopen(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
        if os.geteuid() == 0 and path.exists():
            os.fchown(file.fileno(), path.stat().st_uid, path.stat().st_gid)
        file.write(content)
        file.flush()
        os.fsync(file.fileno())  # Otherwise, the file could be empty after a power failure.
    temporary.replace(path)
