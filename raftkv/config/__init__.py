"""The settings of one node.

    serve_flags.py   the table of flags, with the name, the description and the range of each
    settings.py      `ServerConfig`: the defaults, and the checks of settings that depend on each other
    exposure.py      which ports these settings leave open to the network

`raftkv.cli.serve` reads the values from the command line, the environment or a file. `ServerConfig` checks them when it
is created, so the same rules apply to a node that a program starts.
"""

from __future__ import annotations

from raftkv.config.serve_flags import (
    MEBIBYTE,
    REPLACE_AFTER_MS_MAX,
    REPLACE_AFTER_MS_MIN,
    REQUEST_BYTES_MAX,
    VOTERS_MAX,
)
from raftkv.config.settings import (
    AUTH_TOKEN_TTL_S,
    DEFAULT_TOKEN,
    QUOTA_BYTES,
    REPLACE_AFTER_S,
    ServerConfig,
    cluster_id,
    member_id,
)
from raftkv.net.addresses import DEFAULT_CLIENT_URL, DEFAULT_PEER_URL, parse_initial_cluster, parse_url, parse_urls
from raftkv.net.tls_config import TlsConfig

__all__ = [
    "AUTH_TOKEN_TTL_S",
    "DEFAULT_CLIENT_URL",
    "DEFAULT_PEER_URL",
    "DEFAULT_TOKEN",
    "MEBIBYTE",
    "QUOTA_BYTES",
    "REPLACE_AFTER_MS_MAX",
    "REPLACE_AFTER_MS_MIN",
    "REPLACE_AFTER_S",
    "REQUEST_BYTES_MAX",
    "VOTERS_MAX",
    "ServerConfig",
    "TlsConfig",
    "cluster_id",
    "member_id",
    "parse_initial_cluster",
    "parse_url",
    "parse_urls",
]
