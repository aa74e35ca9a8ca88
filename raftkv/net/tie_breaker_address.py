"""Parses the value of `--tie-breaker`, which is the address of the tie-breaker record.

That record is stored outside the cluster, and lets half of two or four voters continue; see `raftkv.raft.tie_breaker`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from enum import Enum
from typing import Final

from raftkv.errors import ConfigError
from raftkv.net.endpoints import parse_endpoints

ALLOWED: Final = "allowed: http(s)://HOST:PORT,...[/KEY], s3://BUCKET/NAME, file:///DIRECTORY"
KEY: Final = "raftkv/tie-breaker"
"""Default prefix of the tie-breaker record's key, if the record is stored in another etcd cluster."""
ADDRESS_BYTES_MAX: Final = 2048
_BUCKET: Final = re.compile(r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]")
"""Pattern for the names of S3 buckets. Source: Amazon S3 user guide, bucket naming rules."""


class Kind(Enum):
    ETCD = "etcd"
    S3 = "s3"
    DIRECTORY = "directory"


@dataclass(frozen=True, slots=True)
class TieBreakerAddress:
    """The parts of the address of a tie-breaker record.

    Attributes:
        path: directory of the record, or prefix of its key in etcd or its name in S3, without a final slash.
        endpoints: endpoints of the etcd cluster, as `parse_endpoints` returns them.
        bucket: name of the S3 bucket.
    """

    kind: Kind
    path: str
    endpoints: tuple[str, ...] = ()
    bucket: str = ""


def parse_tie_breaker(text: str, *, flag: str = "--tie-breaker") -> TieBreakerAddress:
    """Parse the address. Raises ConfigError if it is malformed. The error never quotes an address with a login."""
    if "@" in text:
        raise ConfigError(
            f"{flag}: a user name or password is not allowed in the address; use --tie-breaker-login-file"
        )
    if len(text.encode()) > ADDRESS_BYTES_MAX or not text.isprintable():
        raise ConfigError(
            f"{flag}: the address has more than {ADDRESS_BYTES_MAX} bytes, or characters that cannot be printed; {ALLOWED}"
        )
    scheme, separator, rest = text.partition("://")
    match scheme.lower() if separator else "":
        case "http" | "https":
            return _parse_etcd(text, flag)
        case "s3":
            bucket, _, name = rest.partition("/")
            if not _BUCKET.fullmatch(bucket) or not name.strip("/"):
                raise ConfigError(f"{flag}: {text!r} is not of the form s3://BUCKET/NAME")
            return TieBreakerAddress(Kind.S3, name.strip("/"), bucket=bucket)
        case "file":
            if not rest.startswith("/") or not rest.strip("/"):
                raise ConfigError(f"{flag}: {text!r} is not of the form file:///DIRECTORY")
            return TieBreakerAddress(Kind.DIRECTORY, rest.rstrip("/"))
        case _:
            raise ConfigError(f"{flag}: {text!r} is not the address of a tie-breaker record; {ALLOWED}")


def _parse_etcd(text: str, flag: str) -> TieBreakerAddress:
    """Parse `http://a:2379,b:2379/KEY`. The scheme may be repeated for each further endpoint."""
    scheme, _, rest = text.partition("://")
    hosts, _, key = rest.replace(f"{scheme}://", "").partition("/")
    if "," in key or "://" in hosts or re.search(r"[?#]", rest):
        raise ConfigError(f"{flag}: {text!r} is not of the form {scheme}://HOST:PORT,...[/KEY]")
    try:
        endpoints = parse_endpoints([f"{scheme}://{host}" for host in hosts.split(",")])
    except ConfigError as error:
        raise ConfigError(f"{flag}: {error}") from None
    return TieBreakerAddress(Kind.ETCD, key.strip("/") or KEY, endpoints=endpoints)
