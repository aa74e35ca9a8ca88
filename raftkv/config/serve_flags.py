"""The table of the flags of `raftkv serve`.

To add a flag, add a row here, and a field with the default to `ServerConfig` in `settings.py`. The option, its
environment variable, its key in the configuration file, its help and the check of its range follow from these two.
`raftkv.cli.serve.etcd_flags` lists the flags of etcd that raftkv does not implement.

The help texts use the terms of docs/glossary.md, such as *spare*, *tie-breaker*, *secret* and *jump*. A *drill* is a
failover test with `raftkv drill`, and the *live page* is a node's built-in web page.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import Final

from raftkv.errors import ConfigError
from raftkv.net.tls_config import TLS_VERSIONS, TlsConfig

MEBIBYTE = 1024 * 1024
HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS

REQUEST_BYTES_MAX = 64 * MEBIBYTE
QUOTA_BYTES_MAX = 2**40
HEARTBEAT_MS_MIN = 10
ELECTION_TIMEOUT_MS_MAX = 50_000
VOTERS_MAX = 9
"""With more voters, writes would be slower, and the cluster would hardly be safer."""
REPLACE_AFTER_MS_MIN = 1_000
"""Lower limit of `--replace-after`, so that an election or a long pause does not get a voter replaced."""
REPLACE_AFTER_MS_MAX = 366 * DAY_MS
LOG_LEVELS = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warn": logging.WARNING,
    "error": logging.ERROR,
    "panic": logging.CRITICAL,
    "fatal": logging.CRITICAL,
}

SWITCH: Final = ""
"""The `value` of a flag that is on or off."""
NUMBERS: Final = ("N", "BYTES", "MS", "SECONDS", "YEARS")
LISTS: Final = ("HOSTS", "NAMES", "SUITES", "WHERE,...")
RETENTION: Final = "HOURS|DURATION|N"
EMPTY: Final = ""
"""This and `ZERO` are patterns for `ServeFlag.unset`."""
ZERO: Final = r"0+(ns|us|ms|s|m|h)?"


@dataclass(frozen=True, slots=True)
class Range:
    """The allowed values of a number. With `or_zero`, 0 is allowed, too."""

    low: int
    high: int
    unit: str
    or_zero: bool = False

    def check(self, name: str, number: float | None) -> None:
        """Raise a ConfigError that begins with `name`, if there is a number and it is out of range."""
        if number is None or (self.or_zero and not number):
            return
        if not self.low <= round(number) <= self.high:
            allowed = f"{self.low} to {self.high} {self.unit}".rstrip()
            raise ConfigError(f"{name}: {round(number)} is out of range; allowed are {allowed}")


@dataclass(frozen=True, slots=True)
class ServeFlag:
    """One row of the table.

    Attributes:
        name: with its dashes.
        value: the placeholder in --help, which also decides how the value is read: one of NUMBERS as an integer,
            DURATION as seconds, URLS or one of LISTS as a tuple, FILE as a path, and all others as text. A tuple lists
            the allowed words.
        field: the field that the flag sets, if its name is not that of the flag.
        allowed: range of a number; for a DURATION, in milliseconds.
        shown: describes in --help what happens without the flag.
        etcd_name: another name that some versions of etcd use.
        default: only for a flag that is not simply copied to a field. `raftkv.cli.serve.node_config` interprets it.
        unset: pattern of the values that count as a missing flag. Launchers of etcd pass them for its default.
    """

    name: str
    value: str | tuple[str, ...]
    help: str
    field: str = ""
    allowed: Range | None = None
    shown: str = ""
    etcd_name: str = ""
    default: str | bool | tuple[()] | None = None
    unset: str | None = None

    @property
    def key(self) -> str:
        """The name as an identifier, such as `data_dir`."""
        return self.name.removeprefix("--").replace("-", "_")

    @property
    def field_name(self) -> str:
        return self.field or self.key

    def check(self, settings: object) -> None:
        """Raise a ConfigError if the field of this flag in `settings` is out of range."""
        if self.allowed is not None:
            number = getattr(settings, self.field_name)
            self.allowed.check(self.name, number * 1000 if number and self.value == "DURATION" else number)


GENERAL: Final = (
    ServeFlag("--name", "NAME", "Name of this member."),
    ServeFlag(
        "--secret-file",
        "FILE",
        "Secret of the cluster, from `raftkv secret create`; or its text in $RAFTKV_SECRET. It turns on mutual TLS for "
        "clients and members, and authentication.",
        default="",
    ),
    ServeFlag(
        "--insecure",
        SWITCH,
        "Allow ports that any host of the network can use. It turns nothing off. With --insecure=false, every port "
        "beyond loopback must require a certificate.",
    ),
    ServeFlag(
        "--zone",
        "ZONE",
        "Failure domain of this member, such as its rack or site. `raftkv doctor` checks whether the failure "
        "of one zone stops the cluster.",
    ),
    ServeFlag(
        "--leader-priority",
        "N",
        "Leadership moves to the healthy voter with the highest priority. Any voter can still be elected.",
        allowed=Range(0, 1000, ""),
    ),
    ServeFlag("--data-dir", "DIR", "Data directory of this member.", shown="NAME.raftkv", default=""),
    ServeFlag("--listen-client-urls", "URLS", "URLs to listen on for client traffic."),
    ServeFlag(
        "--advertise-client-urls",
        "URLS",
        "Client URLs to advertise to the rest of the cluster and to clients.",
        shown="the listen URLs",
    ),
    ServeFlag(
        "--listen-client-http-urls",
        "URLS",
        "Separate URLs to listen on for JSON requests (/v3/...), health checks and metrics, so that the "
        "client URLs serve only gRPC.",
        shown="the clients' URLs",
    ),
    ServeFlag(
        "--listen-metrics-urls",
        "URLS",
        "Additional URLs that serve only metrics and health checks.",
        shown="nowhere else",
    ),
    ServeFlag(
        "--metrics-names",
        SWITCH,
        "Label the metrics of queues and schedules with their names. Reading /metrics needs no login.",
    ),
    ServeFlag("--enable-grpc-gateway", SWITCH, "Serve the API as JSON (/v3/...), and the live page (/)."),
    ServeFlag(
        "--cors",
        "ORIGINS",
        "Web sites whose pages may use the JSON API, such as https://tool.example.com; *: all.",
        shown="none",
        default="",
    ),
    ServeFlag(
        "--host-whitelist",
        "HOSTS",
        "Host names at which HTTP requests are accepted, besides IP addresses and the cluster's own names. With *, or "
        "if all URLs have https://, programs may use any name, but browsers may not.",
        default="*",
    ),
    ServeFlag("--listen-peer-urls", "URLS", "URLs to listen on for peer traffic, from the other members."),
    ServeFlag(
        "--initial-advertise-peer-urls",
        "URLS",
        "Peer URLs of this member to advertise to the rest of the cluster.",
        shown="the listen URLs",
    ),
    ServeFlag(
        "--initial-cluster",
        "NAME=URL,...",
        "Names and peer URLs of the initial members of a new cluster.",
        shown="this node alone",
        default="",
    ),
    ServeFlag(
        "--join",
        "URLS",
        "Client URLs of a running cluster that this node joins; no --initial-* flag is needed.",
        default="",
    ),
    ServeFlag(
        "--initial-cluster-state",
        ("new", "existing", "auto"),
        "What a node without data does. auto: join the cluster if it exists, and create it only after all members in "
        "--initial-cluster have answered. existing: join it. new: create it, unless a member says that it exists; a "
        "majority of empty disks then creates a second cluster.",
    ),
    ServeFlag(
        "--initial-cluster-token",
        "TOKEN",
        "Initial cluster token, which distinguishes clusters whose members have the same URLs.",
    ),
    ServeFlag(
        "--voters",
        "N",
        "Number of voting members that a new cluster keeps; additional members are spares, which replace "
        "failed voters.",
        allowed=Range(0, VOTERS_MAX, "voters"),
        shown="all members vote",
    ),
    ServeFlag(
        "--replace-after",
        "DURATION",
        "If a voter does not answer for this long, a spare member replaces it; 0: never. In a running "
        "cluster, `raftkv cluster-size` changes --voters and --replace-after.",
        field="replace_after_s",
        allowed=Range(REPLACE_AFTER_MS_MIN, REPLACE_AFTER_MS_MAX, "ms", or_zero=True),
        shown="5m",
    ),
    ServeFlag(
        "--force-new-cluster",
        SWITCH,
        "Start a new one-member cluster with this member's data. Use this flag only if the quorum is permanently lost.",
    ),
    ServeFlag(
        "--skip-entry",
        "INDEX:CHECKSUM,...",
        'Treat a log entry as empty, because it stops every member with "cannot apply log entry". That error has the '
        "value. Give it to all members.",
    ),
    ServeFlag(
        "--keep-revision",
        SWITCH,
        "With --force-new-cluster, or for a copy of a single voter's files: do not raise the revision. If writes are "
        "lost, fencing tokens then repeat.",
    ),
    ServeFlag(
        "--keep-leases",
        SWITCH,
        "With --force-new-cluster, or for a copy of a single voter's files: let clients renew their leases. If writes "
        "are lost, a lock can then have two holders.",
    ),
    ServeFlag(
        "--bump-revision",
        "N",
        "With --force-new-cluster: let the revision jump by at least N. It passes all lost revisions without this flag.",
        allowed=Range(0, 10**15, "revisions"),
    ),
    ServeFlag("--mark-compacted", SWITCH, "With --force-new-cluster: also compact the history."),
    ServeFlag(
        "--auto-rebuild",
        SWITCH,
        "If this member's data is damaged or lost, replace this member by a new one, which copies the data "
        "from the other members. With --auto-rebuild=false, a node with damaged data stops instead.",
    ),
    ServeFlag(
        "--strict-reconfig-check",
        SWITCH,
        "Reject a new member if the running voters would not be a majority with it. With "
        "--strict-reconfig-check=false, it is added, and votes when it has caught up.",
    ),
    ServeFlag(
        "--heartbeat-interval",
        "MS",
        "Heartbeat interval: time between two heartbeats of the leader.",
        field="heartbeat_interval_ms",
        allowed=Range(HEARTBEAT_MS_MIN, 10_000, "ms"),
    ),
    ServeFlag(
        "--election-timeout",
        "MS",
        "Election timeout: time without a heartbeat before a follower starts an election; at least 5 "
        "heartbeat intervals.",
        field="election_timeout_ms",
        allowed=Range(50, ELECTION_TIMEOUT_MS_MAX, "ms"),
    ),
    ServeFlag(
        "--snapshot-count",
        "N",
        "Number of log entries to keep for slow followers.",
        allowed=Range(1, 10**9, "entries"),
        unset=ZERO,
    ),
    ServeFlag(
        "--quota-backend-bytes",
        "BYTES",
        "Storage quota: database size above which puts are rejected.",
        allowed=Range(MEBIBYTE, QUOTA_BYTES_MAX, "bytes"),
    ),
    ServeFlag(
        "--max-request-bytes",
        "BYTES",
        "Maximum size of a client request.",
        allowed=Range(1024, REQUEST_BYTES_MAX, "bytes"),
    ),
    ServeFlag(
        "--max-txn-ops", "N", "Maximum number of operations in a transaction.", allowed=Range(1, 100_000, "operations")
    ),
    ServeFlag(
        "--max-watches-per-connection",
        "N",
        "Maximum number of watches on one client connection.",
        allowed=Range(1, 1_000_000, "watches"),
    ),
    ServeFlag(
        "--watch-progress-notify-interval",
        "DURATION",
        "Interval between progress notifications, which are sent to watches that request them and have no new events.",
        field="watch_progress_notify_interval_s",
        allowed=Range(100, DAY_MS, "ms"),
        etcd_name="--experimental-watch-progress-notify-interval",
        unset=ZERO,
    ),
    ServeFlag(
        "--auto-compaction-mode",
        ("periodic", "revision"),
        "Meaning of --auto-compaction-retention: a time (periodic) or a number of revisions (revision).",
        default="periodic",
        unset=EMPTY,
    ),
    ServeFlag(
        "--auto-compaction-retention",
        RETENTION,
        "Auto compaction: how much key history to keep, as a time or a number of revisions; 0: no limit. "
        "An almost full store compacts earlier, unless 0 is passed expressly.",
        default="0",
        unset=EMPTY,
    ),
    ServeFlag(
        "--limit-history",
        SWITCH,
        "Keep the key history short: an hour, and less as the database grows, unless --auto-compaction-retention is "
        "set. --limit-history=false: do not compact to make room, so that a full store refuses writes.",
    ),
    ServeFlag(
        "--corrupt-check-time",
        "DURATION",
        "Interval between corruption checks, in which the leader compares the data of all members; 0: no checks.",
        field="corrupt_check_time_s",
        allowed=Range(0, 30 * DAY_MS, "ms"),
        etcd_name="--experimental-corrupt-check-time",
    ),
    ServeFlag("--log-level", tuple(LOG_LEVELS), "Log only messages of this level and above.", unset=EMPTY),
    ServeFlag("--debug", SWITCH, "The same as --log-level debug.", default=False),
    ServeFlag(
        "--log-format",
        ("console", "json"),
        "Log format: console (text), or json (one JSON object per line, with etcd's field names).",
        unset=EMPTY,
    ),
    ServeFlag(
        "--log-outputs",
        "WHERE,...",
        "Log outputs: stderr, stdout or file names. A log file that was moved away, for example by "
        "logrotate, is created again.",
    ),
    ServeFlag("--auth-token", "KIND", "Type of the authentication tokens: simple, or jwt,OPTIONS."),
    ServeFlag(
        "--auth-token-ttl",
        "SECONDS",
        "Time without a request after which an authentication token expires.",
        field="auth_token_ttl_s",
        allowed=Range(1, 365 * 86_400, "s"),
    ),
    ServeFlag(
        "--audit-log", "FILE", "Where to write the audit log: a file name, or stderr.", shown="nowhere", default=""
    ),
    ServeFlag("--enable-drills", SWITCH, "Allow `raftkv drill` to inject faults into this member."),
    ServeFlag(
        "--warning-apply-duration",
        "DURATION",
        "Log the kind, range and user of each write that takes longer than this to apply.",
        field="warning_apply_duration_s",
        etcd_name="--experimental-warning-apply-duration",
        unset=ZERO,
    ),
    ServeFlag(
        "--watchdog-fsync",
        "MS",
        "The leader transfers its leadership if a write to its log takes longer than this; 0: never.",
        field="watchdog_fsync_ms",
        allowed=Range(0, HOUR_MS, "ms"),
    ),
    ServeFlag(
        "--watchdog-apply",
        "MS",
        "The leader transfers its leadership if its state machine makes no progress for this long; 0: never.",
        field="watchdog_apply_ms",
        allowed=Range(0, HOUR_MS, "ms"),
    ),
    ServeFlag(
        "--watchdog-loop",
        "MS",
        "The leader transfers its leadership if its event loop is repeatedly blocked for this long; 0: never.",
        field="watchdog_loop_ms",
        allowed=Range(0, HOUR_MS, "ms"),
    ),
    ServeFlag(
        "--watchdog-disk-free",
        "BYTES",
        "The leader transfers its leadership if its disk has less free space than this; 0: never.",
        field="watchdog_disk_free_bytes",
        allowed=Range(0, 2**50, "bytes"),
    ),
    ServeFlag(
        "--watchdog-recovery",
        "MS",
        "Time without problems after which an unhealthy member can become the leader again.",
        field="watchdog_recovery_ms",
        allowed=Range(0, HOUR_MS, "ms"),
    ),
    ServeFlag(
        "--peer-dial",
        "NAME=HOST:PORT",
        "Connect to the member NAME at this address instead of its peer URL; repeatable.",
        default=(),
    ),
    ServeFlag(
        "--config-file",
        "FILE",
        "YAML file with the flags; other flags and environment variables are then ignored, except --insecure.",
        default="",
    ),
)

TIE_BREAKER: Final = (
    ServeFlag(
        "--tie-breaker",
        "URL",
        "URL of the tie-breaker record outside the cluster: http(s)://HOST:2379,...[/KEY], s3://BUCKET/NAME "
        "or file:///DIRECTORY. In a running cluster, `raftkv tie-breaker` changes this URL.",
        shown="none",
    ),
    ServeFlag(
        "--tie-breaker-wait",
        "MS",
        "Time for which half of the members wait for the other half before they use the tie-breaker record.",
        field="tie_breaker_wait_ms",
        allowed=Range(0, HOUR_MS, "ms"),
    ),
    ServeFlag(
        "--tie-breaker-trusted-ca-file",
        "FILE",
        "CA certificates that verify the server of an https:// tie-breaker URL.",
        shown="those of this host",
    ),
    ServeFlag("--tie-breaker-cert-file", "FILE", "Client certificate for the tie-breaker URL."),
    ServeFlag("--tie-breaker-key-file", "FILE", "Private key of --tie-breaker-cert-file."),
    ServeFlag(
        "--tie-breaker-login-file",
        "FILE",
        "Login for an http(s):// tie-breaker URL: a file from `raftkv login create`, or one with NAME:PASSWORD.",
    ),
)


def _tls(
    field: str, value: str, *, clients: str = "", peers: str = "", shown: str = "", unset: str | None = None
) -> tuple[ServeFlag, ServeFlag]:
    """Return the two flags that set a field of `TlsConfig`, for clients and for peers. `clients` and `peers` are their
    help texts. A flag without a help text is left out of `CLIENT_TLS` or `PEER_TLS`.
    """
    return (
        ServeFlag(TlsConfig().flag(field), value, clients, field, shown=shown, unset=unset),
        ServeFlag(TlsConfig(is_for_peers=True).flag(field), value, peers, field, shown=shown, unset=unset),
    )


_NO_EFFECT = "No effect; accepted because etcd has this flag."
_TLS: Final = (
    _tls(
        "cert_file",
        "FILE",
        clients="TLS certificate of the server, followed by intermediate certificates; the file is reloaded when it changes.",
        peers="TLS certificate for connections between members; the file is reloaded when it changes.",
    ),
    _tls(
        "key_file",
        "FILE",
        clients="Unencrypted private key of --cert-file.",
        peers="Unencrypted private key of --peer-cert-file.",
    ),
    _tls(
        "trusted_ca_file",
        "FILE",
        clients="Trusted CA certificates: every client must present a certificate that one of these CAs has signed.",
        peers="Trusted CA certificates for peer traffic: every member must present a certificate that one of these "
        "CAs has signed.",
    ),
    _tls(
        "client_cert_auth",
        SWITCH,
        clients="Require client certificates of --trusted-ca-file, and log clients in as their common name (CN).",
        peers="Require certificates of --peer-trusted-ca-file from other members.",
    ),
    _tls(
        "client_crl_file",
        "FILE",
        clients="Certificate revocation list (CRL) for client certificates; the file is reloaded when it changes.",
        peers="Certificate revocation list (CRL) for certificates of members; the file is reloaded when it changes.",
    ),
    _tls(
        "allowed_cn",
        "NAMES",
        peers="Allowed common names (CN): the certificate of a member must have one of them.",
        shown="any",
    ),
    _tls(
        "client_cert_allowed_hostname",
        "HOSTS",
        clients="Allowed host names: a client certificate must be valid for one of them.",
        peers="Allowed host names: the certificate of a member must be valid for one of them.",
        shown="any",
    ),
    _tls(
        "auto_tls",
        SWITCH,
        clients="Create a self-signed certificate if --cert-file is not given. A self-signed certificate encrypts "
        "traffic, but does not prove the identity of the server.",
        peers="Create a self-signed certificate if --peer-cert-file is not given. A self-signed certificate "
        "encrypts traffic, but does not prove the identity of a member.",
    ),
    _tls(
        "self_signed_cert_validity",
        "YEARS",
        clients="Validity period of the certificates that --auto-tls and --peer-auto-tls create.",
        unset=ZERO,
    ),
    _tls(
        "tls_min_version", "VERSION", clients=f"Minimum TLS version, also between members: {' or '.join(TLS_VERSIONS)}."
    ),
    _tls("tls_max_version", "VERSION", clients="Maximum TLS version for clients.", shown="the highest"),
    _tls(
        "cipher_suites",
        "SUITES",
        clients="Allowed cipher suites for TLS 1.2, also between members, by their names in Go.",
        shown="the safe ones",
    ),
    _tls(
        "client_cert_file",
        "FILE",
        clients=_NO_EFFECT,
        peers="Certificate for outgoing connections to other members, instead of --peer-cert-file.",
    ),
    _tls("client_key_file", "FILE", clients=_NO_EFFECT, peers="Private key of --peer-client-cert-file."),
)
CLIENT_TLS: Final = tuple(flag for flag, _ in _TLS if flag.help)
PEER_TLS: Final = tuple(flag for _, flag in _TLS if flag.help)

NODE_FLAGS: Final = GENERAL + TIE_BREAKER
"""The flags whose fields are in `ServerConfig` itself, and not in one of its two `TlsConfig`."""
