"""The format of a login file, which has all that an application needs to use a cluster with a secret.

    # raftkv login shop.5f3a09c1d2b47e68
    # endpoints: https://10.0.0.1:2379,https://10.0.0.2:2379
    the login's certificate, the member CA, and the login's key, in PEM

The member CA signs the certificates of servers. `secret_certificates.py` derives it from the cluster's secret.

PEM parsers skip the comments, so other programs can use the file, too. Go needs the certificate before the CA.
The functions here expect the result of `clean_pem`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Final

from raftkv.errors import ConfigError

VARIABLE: Final = "RAFTKV_LOGIN"
LOGIN_IN_VARIABLE: Final = f"${VARIABLE}"
"""What a command keeps instead of a path if that variable has the login's text, so that no message can quote it."""
MEMBER_CA_NAME: Final = "raftkv member CA"
"""The beginning of that CA's common name."""
USER: Final = re.compile(r"(?P<name>[A-Za-z0-9_][A-Za-z0-9_.-]{0,39})\.[0-9a-f]{16}")
"""The user of a login. The random part keeps a revoked file from working again when its name is used again."""
CHECK_INTERVAL_S: Final = 2.0
"""How often a client looks for a new login in its file. The doctor sees an old login until the client has left it."""
_FIRST_LINE: Final = "# raftkv login "
_ENDPOINTS: Final = "# endpoints: "


def login_text(user: str, endpoints: Collection[str], certificate: bytes, authority: bytes, key: bytes) -> bytes:
    return f"{_FIRST_LINE}{user}\n{_ENDPOINTS}{','.join(endpoints)}\n".encode() + certificate + authority + key


def is_login(content: bytes) -> bool:
    return _FIRST_LINE.encode() in content


def user_in(content: bytes) -> str:
    lines = (line for line in content.decode().splitlines() if line.startswith(_FIRST_LINE))
    return next(lines, "").removeprefix(_FIRST_LINE).strip()


def is_text_of_login(given: str) -> bool:
    """Return whether a value is the content of a login, or a part of it, and not a path."""
    return any(mark in given for mark in (_FIRST_LINE, "-----BEGIN", "-----END"))


def endpoints_in(content: bytes) -> tuple[str, ...]:
    lines = (line for line in content.decode().splitlines() if line.startswith(_ENDPOINTS))
    return tuple(next(lines, "").removeprefix(_ENDPOINTS).replace(",", " ").split())


def refuse_plain(endpoints: Iterable[str], name: str) -> None:
    """Raise ConfigError for a port without TLS, where any program could pose as the cluster.

    `endpoints` are the result of `parse_endpoints`, in which only such a port has no scheme.
    """
    if any("://" not in one for one in endpoints):
        raise ConfigError(f"{name}: needs TLS, but an endpoint has http://; allowed: https://HOST:PORT, or HOST:PORT")
