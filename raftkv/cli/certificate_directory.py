"""A directory with the certificates of a cluster, for `raftkv cert`.

    certs/
    ├─ authority/   ca.pem, ca.key               CA for clients, and for the ports that they use
    │               peer-ca.pem, peer-ca.key     CA for connections between members
    ├─ n1/          ca.pem, node.pem, node.key, peer-ca.pem, peer.pem, peer.key     files for member n1
    └─ root/        ca.pem, client.pem, client.key                                  files for client root

While a CA is being replaced, `ca.pem` and `peer-ca.pem` contain the new and the old CA, in this order.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

import click
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from raftkv.errors import ConfigError
from raftkv.net.certificates import CLOCK_SKEW, Pair, make_authority, replace_file
from raftkv.net.pem import read_pem

AUTHORITY: Final = "authority"
AUTHORITY_OF: Final = {"node": "ca", "peer": "peer-ca", "client": "ca"}
"""Maps each kind of certificate to the CA that signs it. Both are file names without an extension."""
AUTHORITY_VALID_FOR: Final = timedelta(days=3650)
REPLACE: Final = "raftkv cert replace-authority"
LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")


@dataclass(frozen=True, slots=True)
class CertificateDirectory:
    """The files of a cluster's CAs and certificates. New certificates are valid for `valid_for`, but never longer than
    their CA, so that warnings about their expiry come in time.
    """

    path: Path
    valid_for: timedelta = timedelta(days=365)

    def add_member(self, name: str, hosts: Collection[str]) -> None:
        """Issue or replace the certificates of a member, for the given host names and addresses."""
        for kind in ("node", "peer"):
            self._issue(name, kind, [*hosts, *(host for host in LOCAL_HOSTS if host not in hosts)])

    def add_client(self, name: str) -> None:
        """Issue a client's certificate, which logs it in as the user `name` at servers with `--client-cert-auth`."""
        self._issue(name, "client", ())

    def renew(self) -> list[str]:
        """Issue every certificate again, signed by the newest CA. Returns the names of their members and clients."""
        self._trusted("ca")
        owners = set()
        for file, certificate in self._certificates():
            self._issue(file.parent.name, file.stem, _hosts_of(certificate))
            owners.add(file.parent.name)
        return sorted(owners)

    def replace_authorities(self) -> None:
        """Create new CAs, which are trusted beside the old ones. Other certificates do not change."""
        for name in set(AUTHORITY_OF.values()):
            # Keep all CAs until `forget_old_authorities`, because the certificates might still be signed by the oldest
            # one if this method is called again before `renew`.
            self._make_authority(name, self._trusted(name))

    def forget_old_authorities(self) -> None:
        """Stop trusting the old CAs.

        Raises:
            ConfigError: a certificate is still signed by an old CA.
        """
        for file, certificate in self._certificates():
            newest = self._trusted(AUTHORITY_OF[file.stem])[0]
            if _signing_key(certificate) != _own_key(newest):
                raise ConfigError(
                    f"{file} is signed by the old CA; first run raftkv cert renew, and copy the files to their hosts"
                )
        for name in set(AUTHORITY_OF.values()):
            self._write_trusted(name, self._trusted(name)[:1])

    def _issue(self, name: str, kind: str, hosts: Collection[str]) -> None:
        if name in ("", ".", "..", AUTHORITY) or "/" in name:
            raise ConfigError(f"{name!r} is not a valid name for a directory of certificates")
        authority = AUTHORITY_OF[kind]
        folder = self._folder(AUTHORITY)
        if not (folder / f"{authority}.key").exists():
            self._make_authority(authority, [])
        signer = Pair.read(folder / f"{authority}.pem", folder / f"{authority}.key")
        end = signer.certificate.not_valid_after_utc
        now = datetime.now(UTC)
        if end <= now:
            raise ConfigError(f"{folder / authority}.pem has expired on {end:%Y-%m-%d}; first run {REPLACE}")
        owner, since = self._folder(name), now - CLOCK_SKEW
        issued = signer.issue(name, hosts=hosts, valid_for=min(self.valid_for, end - since), since=since)
        issued.write(owner / f"{kind}.pem", owner / f"{kind}.key")
        if since + self.valid_for > end:
            advice = f"for a later date, run {REPLACE}"
            click.echo(f"{owner / kind}.pem ends with its CA on {end:%Y-%m-%d}; {advice}", err=True)
        self._write_trusted(authority, self._trusted(authority))

    def _make_authority(self, name: str, older: list[x509.Certificate]) -> None:
        folder = self._folder(AUTHORITY)
        made = make_authority(
            f"{self.path.resolve().name} {name}", valid_for=max(AUTHORITY_VALID_FOR, self.valid_for + timedelta(days=1))
        )
        made.write(folder / f"{name}.pem", folder / f"{name}.key")
        self._write_trusted(name, [made.certificate, *older])

    def _trusted(self, name: str) -> list[x509.Certificate]:
        """Return the certificates of the trusted CAs, the newest first."""
        file = self.path / AUTHORITY / f"{name}.pem"
        if not file.exists():
            raise ConfigError(f"{self.path} has no certificates; first run raftkv cert create")
        return x509.load_pem_x509_certificates(read_pem(file))

    def _write_trusted(self, name: str, certificates: list[x509.Certificate]) -> None:
        """Write the certificates of the trusted CAs to the directory of every member and client that needs them."""
        bundle = b"".join(one.public_bytes(Encoding.PEM) for one in certificates)
        folders = {file.parent for file, _ in self._certificates() if name == "ca" or file.stem == "peer"}
        for folder in (self._folder(AUTHORITY), *folders):
            replace_file(folder / f"{name}.pem", bundle, mode=0o644)

    def _certificates(self) -> Iterator[tuple[Path, x509.Certificate]]:
        for kind in AUTHORITY_OF:
            for file in sorted(self.path.glob(f"*/{kind}.pem")):
                yield file, x509.load_pem_x509_certificate(read_pem(file))

    def _folder(self, name: str) -> Path:
        folder = self.path / name
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        return folder


def _hosts_of(certificate: x509.Certificate) -> list[str]:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return [str(one.value) for one in names]


def _signing_key(certificate: x509.Certificate) -> bytes | None:
    return certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier


def _own_key(authority: x509.Certificate) -> bytes:
    return authority.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value.digest
