"""The configuration of one node, which contains the checked values of its flags and cannot be changed.
`raftkv.cli.serve.node_config` creates the configuration.
"""

from __future__ import annotations

import hashlib
import math
from dataclasses import dataclass, field
from pathlib import Path

from raftkv.errors import ConfigError
from raftkv.net.addresses import (
    DEFAULT_CLIENT_URL,
    DEFAULT_PEER_URL,
    NAMES,
    address_of,
    has_wildcard,
    host_of,
    is_loopback,
    is_name,
    is_tls,
    is_unix,
    parse_initial_cluster,
    parse_url,
    parse_urls,
    port_of,
    with_host,
)
from raftkv.net.tie_breaker_address import parse_tie_breaker
from raftkv.net.tls_config import TlsConfig
from raftkv.pb import rpc_pb2
from raftkv.raft.types import Membership, NodeId

__all__ = [
    "DEFAULT_CLIENT_URL",
    "DEFAULT_PEER_URL",
    "DEFAULT_TOKEN",
    "MEBIBYTE",
    "ServerConfig",
    "TlsConfig",
    "cluster_id",
    "member_id",
    "parse_initial_cluster",
    "parse_url",
    "parse_urls",
]

AUTH_TOKEN_TTL_S = 300.0
DEFAULT_TOKEN = "raftkv-cluster"  # noqa: S105 - a cluster's name for itself, no secret
MEBIBYTE = 1024 * 1024
REQUEST_BYTES_MAX = 64 * MEBIBYTE
"""Highest allowed value of `--max-request-bytes`."""
QUOTA_BYTES = 2 * 1024 * MEBIBYTE
"""The default size limit of the database, as in etcd."""
QUOTA_BYTES_MAX = 2**40
ZONE_CHARACTERS_MAX = 64
HEARTBEAT_MS_MIN = 10
ELECTION_TIMEOUT_MS_MAX = 50_000
VOTERS_MAX = 9
"""Maximum number of voters. With more voters, writes would be slower, and the cluster would hardly be safer."""
REPLACE_AFTER_S = 300.0
"""Default time, in seconds, after which a spare member replaces a voter that does not answer."""
REPLACE_AFTER_MS_MIN = 1_000
"""Minimum time, in milliseconds, after which a spare member may replace a voter, so that no member loses its vote
during an election or a long pause.
"""
REPLACE_AFTER_MS_MAX = 366 * 86_400_000


def member_id(peer_urls: tuple[str, ...], token: str) -> NodeId:
    """Compute the ID of an initial member from its peer URLs and the cluster token, as in etcd, so that every node
    computes the same ID.
    """
    digest = hashlib.sha1(("".join(sorted(peer_urls)) + token).encode(), usedforsecurity=False).digest()
    return int.from_bytes(digest[:8], "big") or 1


def cluster_id(members: list[NodeId]) -> int:
    packed = b"".join(node.to_bytes(8, "big") for node in sorted(members))
    return int.from_bytes(hashlib.sha1(packed, usedforsecurity=False).digest()[:8], "big") or 1


@dataclass(frozen=True, kw_only=True, slots=True)
class ServerConfig:
    """The settings of a node. The name of a setting ends with the unit of its value.

    Raises:
        ConfigError: a value is out of range or contradicts another. The error message is one line, which names the flag
            and the allowed values.
    """

    name: str = "default"
    zone: str = ""
    """Failure domain that this member shares with others, such as a rack, a site or a hypervisor."""
    data_dir: Path = Path("default.raftkv")
    listen_client_urls: tuple[str, ...] = (DEFAULT_CLIENT_URL,)
    advertise_client_urls: tuple[str, ...] = ()
    """Client URLs that this node advertises in the member table. By default, the node advertises the URLs at which it
    listens. In advertised URLs, `reachable_host` replaces wildcard addresses such as 0.0.0.0.
    """
    listen_client_http_urls: tuple[str, ...] = ()
    """URLs for the JSON gateway, health checks and metrics; if empty, `listen_client_urls` also serve them."""
    host_whitelist: tuple[str, ...] = ()
    """Additional host names at which browsers may open the status page."""
    listen_metrics_urls: tuple[str, ...] = ()
    """Additional URLs that serve only metrics and health checks."""
    listen_peer_urls: tuple[str, ...] = (DEFAULT_PEER_URL,)
    initial_advertise_peer_urls: tuple[str, ...] = ()
    """Peer URLs that this node advertises in the member table. By default, the node advertises the URLs at which it
    listens. If the advertised peer URLs would contain wildcard addresses, the node advertises its URLs in
    `initial_cluster` instead.
    """
    reachable_host: str = ""
    """Host name or IP address at which other hosts reach this node, which replaces wildcards (0.0.0.0, [::]) in
    advertised URLs.
    """
    tls: TlsConfig = field(default_factory=TlsConfig)
    """TLS settings for client URLs with https://."""
    peer_tls: TlsConfig = field(default_factory=lambda: TlsConfig(is_for_peers=True))
    """TLS settings for peer URLs with https://."""
    initial_cluster: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Peer URLs of the members by name; if empty, the cluster starts with this node alone."""
    initial_cluster_state: str = "new"
    """`new` if this node is one of the first members of a new cluster, `existing` if it was added to a running cluster.
    """
    is_joining: bool = False
    """Whether this node requests the list of members from a running cluster (`--join`), so that `initial_cluster` is
    empty at first.
    """
    initial_cluster_token: str = DEFAULT_TOKEN
    voters: int | None = None
    """Number of voting members that the cluster keeps; additional members are spares. The value has no effect if the
    cluster settings already contain this number. With None, the node does not set the number of voters.
    """
    replace_after_s: float | None = None
    """Time without a response, in seconds, after which a spare member replaces a voter; with 0, this never happens.
    This setting has no effect if the cluster settings already contain a time after which spares replace voters.
    """
    tie_breaker: str = ""
    """Address of a record outside the cluster that lets half of the voters continue (`raftkv.net.tie_breaker_address`).
    The address is used only if the cluster has never had a tie-breaker. If this address is empty, the node sets no
    tie-breaker.
    """
    tie_breaker_wait_ms: int = 0
    """Time for which half of the voters wait for the other half before they ask the tie-breaker."""
    tie_breaker_trusted_ca_file: Path | None = None
    """CA certificates that verify the server on which the tie-breaker's record is stored. With None, the node uses the
    CA certificates that this host trusts.
    """
    tie_breaker_cert_file: Path | None = None
    tie_breaker_key_file: Path | None = None
    tie_breaker_login_file: Path | None = None
    """File that contains the login, as `NAME:PASSWORD`, for the other cluster in which the tie-breaker record is
    stored.
    """
    has_data: bool = False
    """Whether the data directory already contains the data of a member. Existing data decides which member the node is,
    even if `initial_*` contradicts it.
    """
    data_lost: str = ""
    """The reason why this member has lost its data and joins the cluster as a new member, or an empty text if the
    member has its data.
    """
    force_new_cluster: bool = False
    """Whether the node removes all other members when it starts, because the quorum is permanently lost."""
    auto_rebuild: bool = True
    """Whether a member with damaged, outdated or missing data joins the cluster again as a new member, if the other
    members have a quorum.
    """
    heartbeat_interval_ms: int = 50
    election_timeout_ms: int = 300
    """Time without a heartbeat after which a follower starts an election. If heartbeats arrive late, a follower waits
    for up to twice the election timeout, because the leader is possibly alive and only lacks CPU time.
    """
    snapshot_count: int = 10_000
    """Number of applied entries to keep in the log for followers that lag behind. A follower that needs entries which
    the log no longer contains gets a snapshot.
    """
    log_bytes_retained: int = 16 * MEBIBYTE
    """Maximum total size, in bytes, of the applied entries that the log keeps for followers. All entries that the log
    keeps for followers are also in memory.
    """
    quota_backend_bytes: int = QUOTA_BYTES
    max_request_bytes: int = 3 * MEBIBYTE // 2
    max_txn_ops: int = 128
    max_watches_per_connection: int = 20_000
    """Each watch takes about 1 KiB of memory."""
    watch_progress_notify_interval_s: float = 600.0
    """Interval, in seconds, between progress notifications to idle watches that request them."""
    auto_compaction_s: float = 0.0
    """Maximum age of the key history, in seconds; 0 disables automatic compaction by age."""
    auto_compaction_revisions: int = 0
    """Number of revisions that automatic compaction keeps; 0 disables automatic compaction by number."""
    limit_history: bool = False
    """Whether to compact before the history fills the quota, and after an hour if no other retention is set."""
    corrupt_check_time_s: float = 3600.0
    """Interval, in seconds, at which the leader compares the data of all members; 0 disables these checks. To compare
    their data, members compute a hash, which keeps one thread of each member busy for about two seconds per million
    keys.
    """
    cluster_version_wait_s: float = 0.0
    """After the last member has been upgraded, the members can still return to the older version for this number of
    seconds.
    """
    log_level: str = "info"
    log_outputs: tuple[str, ...] = ("default",)
    """Destinations of the log: `default`, `stderr`, `stdout`, or paths of files."""
    log_format: str = "console"
    """`console` or `json`."""
    watchdog_fsync_ms: int = 300
    """A leader transfers its leadership if a write to its log takes longer than this; 0 disables this watchdog."""
    watchdog_apply_ms: int = 1_000
    """A leader transfers its leadership if it has committed entries to apply, but applies none of them for this time.
    """
    watchdog_loop_ms: int = 250
    """A leader transfers its leadership if, within ten seconds, its event loop is blocked several times for longer than
    this.
    """
    watchdog_disk_free_bytes: int = 64 * MEBIBYTE
    """A leader transfers its leadership if the file system of the data directory has less free space than this."""
    watchdog_recovery_ms: int = 10_000
    """Time without problems, in milliseconds, after which a node that was unhealthy can become the leader again."""
    auth_token: str = "simple"  # noqa: S105 - a kind of token
    """Type of the authentication tokens, which is `simple`, or `jwt` with its options, as in etcd."""
    auth_token_ttl_s: float = AUTH_TOKEN_TTL_S
    """Time without a request after which a user must log in again."""
    audit_log: str = ""
    """Path of the audit log, or `stderr`. If empty, the node writes no audit log."""
    enable_drills: bool = False
    """Whether the node serves the Drill service, through which every client can inject faults."""
    peer_dial: dict[str, str] = field(default_factory=dict)
    """Addresses (`host:port`) at which this node connects to other members, by member name. These addresses replace the
    members' peer URLs, for example for NAT, proxies and fault injection.
    """

    def __post_init__(self) -> None:
        if not is_name(self.name):
            raise ConfigError(f"--name: {self.name!r} is not a member's name; {NAMES}")
        if len(self.zone) > ZONE_CHARACTERS_MAX or not self.zone.isprintable():
            raise ConfigError(f"--zone: {self.zone!r}: at most {ZONE_CHARACTERS_MAX} characters, all printable")
        self._check_numbers()
        self._check_urls()
        self._check_members()

    def _check_numbers(self) -> None:
        _check_range("--heartbeat-interval", self.heartbeat_interval_ms, HEARTBEAT_MS_MIN, 10_000, "ms")
        _check_range("--election-timeout", self.election_timeout_ms, 50, ELECTION_TIMEOUT_MS_MAX, "ms")
        if self.election_timeout_ms < 5 * self.heartbeat_interval_ms:
            raise ConfigError(
                f"--election-timeout: {self.election_timeout_ms} ms is below 5 times the --heartbeat-interval "
                f"of {self.heartbeat_interval_ms} ms"
            )
        for flag, value in (
            ("--watchdog-fsync", self.watchdog_fsync_ms),
            ("--watchdog-apply", self.watchdog_apply_ms),
            ("--watchdog-loop", self.watchdog_loop_ms),
            ("--watchdog-recovery", self.watchdog_recovery_ms),
        ):
            _check_range(flag, value, 0, 3_600_000, "ms")
        _check_range("--tie-breaker-wait", self.tie_breaker_wait_ms, 0, 3_600_000, "ms")
        _check_range("--watchdog-disk-free", self.watchdog_disk_free_bytes, 0, 2**50, "bytes")
        _check_range("--voters", self.voters or 0, 0, VOTERS_MAX, "voters")
        if self.replace_after_s:
            replace_after_ms = round(self.replace_after_s * 1000)
            _check_range("--replace-after", replace_after_ms, REPLACE_AFTER_MS_MIN, REPLACE_AFTER_MS_MAX, "ms")
        _check_range("--snapshot-count", self.snapshot_count, 1, 10**9, "entries")
        _check_range("log_bytes_retained", self.log_bytes_retained, 0, 2**40, "bytes")
        _check_range("--auto-compaction-retention", self.auto_compaction_revisions, 0, 2**62, "revisions")
        _check_range("--quota-backend-bytes", self.quota_backend_bytes, MEBIBYTE, QUOTA_BYTES_MAX, "bytes")
        _check_range("--max-request-bytes", self.max_request_bytes, 1024, REQUEST_BYTES_MAX, "bytes")
        _check_range("--max-txn-ops", self.max_txn_ops, 1, 100_000, "operations")
        _check_range("--max-watches-per-connection", self.max_watches_per_connection, 1, 1_000_000, "watches")
        retention_ms = round(self.auto_compaction_s * 1000)
        _check_range(
            "--auto-compaction-retention",
            retention_ms,
            100 if self.auto_compaction_s else 0,
            10 * 365 * 86_400_000,
            "ms",
        )
        corrupt_check_ms = round(self.corrupt_check_time_s * 1000)
        _check_range("--corrupt-check-time", corrupt_check_ms, 0, 30 * 86_400_000, "ms")
        if self.corrupt_check_time_s and not corrupt_check_ms:
            raise ConfigError("--corrupt-check-time must be at least 1 ms, or 0 for no comparison")
        _check_range("cluster_version_wait_s", math.floor(self.cluster_version_wait_s), 0, 365 * 86_400, "s")
        _check_range("--auth-token-ttl", round(self.auth_token_ttl_s), 1, 365 * 86_400, "s")
        interval_ms = round(self.watch_progress_notify_interval_s * 1000)
        _check_range("--watch-progress-notify-interval", interval_ms, 100, 86_400_000, "ms")

    def _check_urls(self) -> None:
        if self.tie_breaker:
            parse_tie_breaker(self.tie_breaker)
        flag_of_address: dict[str, str] = {}
        for flag, urls in (
            ("--listen-client-urls", self.listen_client_urls),
            ("--listen-peer-urls", self.listen_peer_urls),
            ("--listen-client-http-urls", self.listen_client_http_urls),
            ("--listen-metrics-urls", self.listen_metrics_urls),
        ):
            if not urls and flag in ("--listen-client-urls", "--listen-peer-urls"):
                raise ConfigError(f"{flag}: is empty; expected http://host:port[,http://host:port...]")
            for url in urls:
                address = address_of(url)
                if address in flag_of_address:
                    raise ConfigError(
                        f"{flag}: {url} is taken by {flag_of_address[address]}; each needs a port of its own"
                    )
                tls = self.peer_tls if flag == "--listen-peer-urls" else self.tls
                if is_tls(url) and not (tls.has_pair or tls.auto_tls):
                    pair = f"{tls.flag('cert_file')} and {tls.flag('key_file')}"
                    raise ConfigError(f"{flag}: {url} needs a certificate: {pair}, or {tls.flag('auto_tls')}")
                flag_of_address[address] = flag

    def _check_members(self) -> None:
        if self.has_data:
            return
        if self.force_new_cluster:
            raise ConfigError(
                f"--force-new-cluster: {self.data_dir} has no data; allowed: the data of a surviving member, also after raftkv data put-back"
            )
        if self.initial_cluster_state not in ("new", "existing"):
            raise ConfigError(f"--initial-cluster-state: {self.initial_cluster_state!r}; allowed are new, existing")
        if not self.initial_cluster_token:
            raise ConfigError("--initial-cluster-token: is empty; any text that tells this cluster from others will do")
        if self.initial_cluster and self.name not in self.initial_cluster:
            raise ConfigError(
                f"--initial-cluster: names {', '.join(sorted(self.initial_cluster))} but not this node, "
                f"--name {self.name}"
            )
        if self.initial_cluster and set(self.initial_cluster[self.name]) != set(self._peer_urls):
            raise ConfigError(
                f"--initial-cluster: has {self.name} at {','.join(self.initial_cluster[self.name])}, "
                f"but --initial-advertise-peer-urls says {','.join(self._peer_urls)}"
            )
        for name, urls in self.initial_cluster.items():
            if len(self.initial_cluster) > 1 and any(map(has_wildcard, urls)):
                raise ConfigError(
                    f"--initial-cluster: {name} at {','.join(urls)}: nobody can dial that; expected is the address at which "
                    f"the others reach {name}"
                )
        unknown = sorted(set(self.peer_dial) - set(self.initial_cluster))
        if unknown and not self.is_joining:
            raise ConfigError(
                f"--peer-dial: {unknown[0]!r} is no member; --initial-cluster names {', '.join(self.members_by_name)}"
            )

    @property
    def has_retention(self) -> bool:
        """Whether `--auto-compaction-retention` turns on automatic compaction."""
        return bool(self.auto_compaction_s or self.auto_compaction_revisions)

    @property
    def peer_urls(self) -> tuple[str, ...]:
        """Peer URLs to advertise."""
        return self._reachable(self._peer_urls)

    @property
    def _peer_urls(self) -> tuple[str, ...]:
        """Peer URLs that this node advertises, before `reachable_host` replaces wildcard addresses. Member IDs are
        computed from the peer URLs without `reachable_host`, because a host's address might change.
        """
        urls = self.initial_advertise_peer_urls or self.listen_peer_urls
        return self.initial_cluster.get(self.name, urls) if any(map(has_wildcard, urls)) else urls

    @property
    def client_urls(self) -> tuple[str, ...]:
        """Client URLs to advertise. The result contains no Unix sockets, because only programs on this host can connect
        to them.
        """
        return self._reachable(self.advertise_client_urls or _on_network(self.listen_client_urls))

    @property
    def json_urls(self) -> tuple[str, ...]:
        """URLs for JSON requests if the advertised client URLs serve only gRPC, and otherwise nothing."""
        advertised = self.client_urls
        listened = _on_network(self.listen_client_urls)
        if not advertised or not {port_of(url) for url in advertised} <= {port_of(url) for url in listened}:
            return ()  # Clients connect through a Unix socket, through a proxy, or directly to the port for JSON.
        host = host_of(advertised[0])
        http_urls = _on_network(self.listen_client_http_urls)
        urls = (with_host(url, host) if has_wildcard(url) else url for url in http_urls)
        return tuple(url for url in urls if is_loopback(host) or not is_loopback(host_of(url)))

    def _reachable(self, urls: tuple[str, ...]) -> tuple[str, ...]:
        if not self.reachable_host:
            return urls
        return tuple(with_host(url, self.reachable_host) if has_wildcard(url) else url for url in urls)

    @property
    def urls_for_clients(self) -> tuple[str, ...]:
        """All URLs at which this node listens, except the peer URLs."""
        return self.listen_client_urls + self.listen_client_http_urls + self.listen_metrics_urls

    @property
    def members_by_name(self) -> dict[str, tuple[str, ...]]:
        return self.initial_cluster or {self.name: self._peer_urls}

    @property
    def member_id(self) -> NodeId:
        return member_id(self.members_by_name[self.name], self.initial_cluster_token)

    @property
    def cluster_id(self) -> int:
        """The ID of the cluster that this node creates. A wildcard address is the same on all hosts, so a member that
        creates its cluster alone with such an address adds its name and the address of its host.
        """
        if len(self.members_by_name) == 1 and self.peer_urls != self._peer_urls:
            return cluster_id([member_id(self.peer_urls, f"{self.initial_cluster_token} {self.name}")])
        return self.cluster_id_of_urls

    @property
    def cluster_id_of_urls(self) -> int:
        """The ID that follows from the peer URLs and the token alone. Earlier releases use it with wildcards, too."""
        return cluster_id([member_id(urls, self.initial_cluster_token) for urls in self.members_by_name.values()])

    def initial_members(self) -> list[rpc_pb2.Member]:
        """Return the members with which a new cluster begins, sorted by member ID. Every node that starts the cluster
        gets the same list.
        """
        members = [
            rpc_pb2.Member(ID=member_id(urls, self.initial_cluster_token), name=name, peerURLs=self._reachable(urls))
            for name, urls in self.members_by_name.items()
        ]
        return sorted(members, key=lambda member: member.ID)

    def initial_membership(self) -> Membership:
        return Membership(voters=frozenset(member.ID for member in self.initial_members()))


def _on_network(urls: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(url for url in urls if not is_unix(url))


def _check_range(flag: str, value: int, low: int, high: int, unit: str) -> None:
    if not low <= value <= high:
        raise ConfigError(f"{flag}: {value} is out of range; allowed are {low} to {high} {unit}")
