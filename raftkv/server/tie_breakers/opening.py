"""Opens the tie-breaker record (`raftkv.node.tie_breaker`) at an address."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from raftkv.config import ServerConfig
from raftkv.errors import ConfigError
from raftkv.net.client_tls import ClientTls, tls_of
from raftkv.net.login_file import is_login, refuse_plain
from raftkv.net.pem import clean_pem
from raftkv.net.tie_breaker_address import Kind, parse_tie_breaker
from raftkv.server.tie_breakers.etcd import EtcdKey, read_login
from raftkv.server.tie_breakers.record import Record, RecordStore
from raftkv.server.tie_breakers.s3 import S3Object
from raftkv.server.tie_breakers.shared_directory import SharedDirectory
from raftkv.system.watched_files import watched_contents

_LOGIN_FLAG = "--tie-breaker-login-file"
_FLAGS = ("--tie-breaker-trusted-ca-file", "--tie-breaker-cert-file", "--tie-breaker-key-file")


@dataclass(frozen=True, slots=True, kw_only=True)
class Credentials:
    """Credentials for a record in another etcd or raftkv cluster. Those for S3 come from botocore.

    Attributes:
        tls: CAs that verify the other cluster, and the client certificate.
        login_file: contains `NAME:PASSWORD`, and is read again for each login.
    """

    tls: ClientTls | None = None
    login_file: Path | None = None

    @staticmethod
    def of(config: ServerConfig) -> Credentials:
        """Read the credentials that the flags name. Raises ConfigError if a file cannot be used."""
        login_file = config.tie_breaker_login_file
        files = config.tie_breaker_trusted_ca_file, config.tie_breaker_cert_file, config.tie_breaker_key_file
        if login_file is not None and _is_login(login_file):
            if any(files):
                raise ConfigError(
                    f"{_LOGIN_FLAG}: a login file has its own certificates; remove the other flags for them"
                )
            if config.tie_breaker:
                refuse_plain(parse_tie_breaker(config.tie_breaker).endpoints, _LOGIN_FLAG)
            return Credentials(tls=ClientTls.of_login(login_file, _LOGIN_FLAG))
        if login_file is not None:
            read_login(login_file)
        return Credentials(tls=tls_of(*files, names=_FLAGS), login_file=login_file)


def _is_login(file: Path) -> bool:
    """Whether this is a file from `raftkv login create`, which has certificates instead of a password."""
    content = watched_contents(file).value[file]
    return isinstance(content, bytes) and is_login(clean_pem(content))


def open_record(text: str, *, cluster_id: int, record_id: int, credentials: Credentials) -> Record:
    """Open a tie-breaker record, which connects at its first use. The caller must close it.

    `text` is an address as in `--tie-breaker`; a malformed one raises ConfigError. `record_id` is random for each new
    record, and 0 to look for the records of a cluster that does not run.
    """
    address = parse_tie_breaker(text)
    name = record_name(cluster_id, record_id)
    place: RecordStore
    match address.kind:
        case Kind.ETCD:
            key = f"{address.path}/{name}"
            place = EtcdKey(
                address.endpoints,
                key,
                own_cluster_id=cluster_id if record_id else 0,
                tls=credentials.tls,
                login_file=credentials.login_file,
            )
        case Kind.S3:
            place = S3Object(address.bucket, f"{address.path}/{name}")
        case Kind.DIRECTORY:
            place = SharedDirectory(Path(address.path), name)
    return Record(place, cluster_id=cluster_id, record_id=record_id)


def record_name(cluster_id: int, record_id: int) -> str:
    """Return the unique name with which the key, object name or path of a record ends."""
    return f"{cluster_id:x}-{record_id:x}"


def pattern_of_records(text: str, cluster_id: int) -> str:
    """Return a pattern for the names of all records that a cluster has at the address `text`, to show it to operators."""
    place, path = text.rstrip("/"), parse_tie_breaker(text).path
    return f"{place if place.endswith(path) else f'{place}/{path}'}/{cluster_id:x}-*"
