"""The checked settings of one node. `serve_flags.py` has the flag, the description and the range of each."""

from __future__ import annotations

import hashlib
import math
from dataclasses import dataclass, field
from pathlib import Path

from raftkv.config.serve_flags import (
    DAY_MS,
    MEBIBYTE,
    NODE_FLAGS,
    Range,
)
from raftkv.errors import ConfigError
from raftkv.net.addresses import (
    DEFAULT_CLIENT_URL,
    DEFAULT_PEER_URL,
    NAMES,
    address_of,
    has_port_0,
    has_wildcard,
    host_of,
    is_loopback,
    is_name,
    is_plain,
    is_tls,
    is_unix,
    port_of,
    with_host,
)
from raftkv.net.tie_breaker_address import parse_tie_breaker
from raftkv.net.tls_config import TlsConfig
from raftkv.pb import rpc_pb2
from raftkv.raft.types import Membership, NodeId

AUTH_TOKEN_TTL_S = 300.0
DEFAULT_TOKEN = "raftkv-cluster"  # noqa: S105 - a cluster's name for itself, no secret
QUOTA_BYTES = 2 * 1024 * MEBIBYTE
"""The default size limit of the database, as in etcd."""
ZONE_CHARACTERS_MAX = 64
REPLACE_AFTER_S = 300.0
"""Default time after which a spare (a learner that is kept for this purpose) replaces a voter that does not answer."""


def member_id(peer_urls: tuple[str, ...], token: str) -> NodeId:
    """Compute the ID of an initial member as etcd does, so that every node gets the same one."""
    digest = hashlib.sha1(("".join(sorted(peer_urls)) + token).encode(), usedforsecurity=False).digest()
    return int.from_bytes(digest[:8], "big") or 1


def cluster_id(members: list[NodeId]) -> int:
    packed = b"".join(node.to_bytes(8, "big") for node in sorted(members))
    return int.from_bytes(hashlib.sha1(packed, usedforsecurity=False).digest()[:8], "big") or 1


@dataclass(frozen=True, kw_only=True, slots=True)
class ServerConfig:
    """The settings of a node, with their defaults. A field's docstring only adds to the help of its flag.

    Raises:
        ConfigError: a value is out of range or contradicts another. One line names the flag and the allowed values.
    """

    name: str = "default"
    zone: str = ""
    leader_priority: int = 0
    data_dir: Path = Path("default.raftkv")
    listen_client_urls: tuple[str, ...] = (DEFAULT_CLIENT_URL,)
    advertise_client_urls: tuple[str, ...] = ()
    listen_client_http_urls: tuple[str, ...] = ()
    enable_grpc_gateway: bool = True
    cors: tuple[str, ...] = ()
    """Origins as browsers send them, or `*`."""
    host_whitelist: tuple[str, ...] = ()
    listen_metrics_urls: tuple[str, ...] = ()
    metrics_names: bool = False
    listen_peer_urls: tuple[str, ...] = (DEFAULT_PEER_URL,)
    initial_advertise_peer_urls: tuple[str, ...] = ()
    """If these URLs would contain wildcards, the node advertises its URLs in `initial_cluster` instead."""
    reachable_host: str = ""
    """Name or address at which other hosts reach this node. It replaces wildcards (0.0.0.0, [::]) in advertised URLs."""
    tls: TlsConfig = field(default_factory=TlsConfig)
    peer_tls: TlsConfig = field(default_factory=lambda: TlsConfig(is_for_peers=True))
    insecure: bool = False
    unchosen_urls: frozenset[str] = frozenset()
    """The names of the fields with listen URLs that raftkv or one of its files has set, instead of the operator."""
    initial_cluster: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """Peer URLs by name; if empty, the cluster starts with this node alone."""
    initial_cluster_state: str = "auto"
    initial_cluster_token: str = DEFAULT_TOKEN
    list_id: int | None = None
    """`cluster_id_of_urls` of the operator's flags, before `initial_cluster` is replaced by a join or a rebuild (the
    return as a new member after a loss of data).
    """
    founded_ids: tuple[int, ...] = ()
    """The possible IDs of the cluster that `raftkv serve` would create alone with these flags and an empty disk."""
    starts_as_new: bool = False
    """Whether the operator's flags would let a majority of empty disks create the cluster again."""
    voters: int | None = None
    """Number of voters to keep; None if not set. Like `replace_after_s`, it is ignored if the cluster settings already
    contain a value.
    """
    replace_after_s: float | None = None
    tie_breaker: str = ""
    """Address of a record outside the cluster that lets half of the voters continue. Used only if the cluster has never
    had one. `raftkv.net.tie_breaker_address` has the format.
    """
    tie_breaker_wait_ms: int = 0
    tie_breaker_trusted_ca_file: Path | None = None
    tie_breaker_cert_file: Path | None = None
    tie_breaker_key_file: Path | None = None
    tie_breaker_login_file: Path | None = None
    force_new_cluster: bool = False
    keep_revision: bool = False
    """It and `keep_leases` apply to `force_new_cluster`, and to an only voter that starts from a copy of its files."""
    keep_leases: bool = False
    bump_revision: int = 0
    """It and `mark_compacted` have no effect without `force_new_cluster`, so that they can stay in a file of flags."""
    mark_compacted: bool = False
    skip_entry: str = ""
    auto_rebuild: bool = True
    strict_reconfig_check: bool = True
    heartbeat_interval_ms: int = 50
    election_timeout_ms: int = 300
    """If heartbeats arrive late, a follower waits for up to twice as long: the leader might only lack CPU time."""
    snapshot_count: int = 10_000
    log_bytes_retained: int = 16 * MEBIBYTE
    """Maximum total size of the applied entries that the log keeps for followers. They are all in memory, too."""
    quota_backend_bytes: int = QUOTA_BYTES
    max_request_bytes: int = 3 * MEBIBYTE // 2
    max_txn_ops: int = 128
    max_watches_per_connection: int = 20_000
    """Each watch takes about 1 KiB of memory."""
    watch_progress_notify_interval_s: float = 600.0
    auto_compaction_s: float = 0.0
    """Maximum age of the key history; 0: no limit."""
    auto_compaction_revisions: int = 0
    """Number of revisions that automatic compaction keeps; 0: no limit."""
    limit_history: bool = False
    keeps_history: bool = False
    """Whether a flag forbids compactions that make room. `limit_history` overrides it."""
    corrupt_check_time_s: float = 3600.0
    """A check keeps one thread of each member busy for about two seconds per million keys."""
    cluster_version_wait_s: float = 0.0
    """Time after the upgrade of the last member in which the members can still return to the older version."""
    log_level: str = "info"
    log_outputs: tuple[str, ...] = ("default",)
    log_format: str = "console"
    warning_apply_duration_s: float = 0.1
    watchdog_fsync_ms: int = 300
    watchdog_apply_ms: int = 1_000
    watchdog_loop_ms: int = 250
    """The node is unhealthy if its event loop is blocked for this long several times within ten seconds."""
    watchdog_disk_free_bytes: int = 64 * MEBIBYTE
    watchdog_recovery_ms: int = 10_000
    auth_token: str = "simple"  # noqa: S105 - a kind of token
    auth_token_ttl_s: float = AUTH_TOKEN_TTL_S
    audit_log: str = ""
    enable_drills: bool = False
    """Whether the node serves the Drill service, through which every client can inject faults."""
    peer_dial: dict[str, str] = field(default_factory=dict)
    """`host:port` by member name, to dial instead of the peer URL: for NAT, proxies and fault injection."""

    def __post_init__(self) -> None:
        if not is_name(self.name):
            raise ConfigError(f"--name: {self.name!r} is not a member's name; {NAMES}")
        if len(self.zone) > ZONE_CHARACTERS_MAX or not self.zone.isprintable():
            raise ConfigError(f"--zone: {self.zone!r}: at most {ZONE_CHARACTERS_MAX} characters, all printable")
        self._check_numbers()
        self._check_urls()

    def _check_numbers(self) -> None:
        for flag in NODE_FLAGS:
            flag.check(self)
        if self.election_timeout_ms < 5 * self.heartbeat_interval_ms:
            raise ConfigError(
                f"--election-timeout: {self.election_timeout_ms} ms is below 5 times the --heartbeat-interval "
                f"of {self.heartbeat_interval_ms} ms"
            )
        if self.corrupt_check_time_s and not round(self.corrupt_check_time_s * 1000):
            raise ConfigError("--corrupt-check-time must be at least 1 ms, or 0 for no comparison")
        if self.warning_apply_duration_s < 0:
            raise ConfigError(f"--warning-apply-duration: {self.warning_apply_duration_s:g} s; allowed: 0 or more")
        retention = "--auto-compaction-retention"
        Range(0, 2**62, "revisions").check(retention, self.auto_compaction_revisions)
        Range(100, 3650 * DAY_MS, "ms", or_zero=True).check(retention, self.auto_compaction_s * 1000)
        Range(0, 2**40, "bytes").check("log_bytes_retained", self.log_bytes_retained)
        Range(0, 365 * 86_400, "s").check("cluster_version_wait_s", math.floor(self.cluster_version_wait_s))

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
                if address in flag_of_address and not has_port_0(url):
                    raise ConfigError(
                        f"{flag}: {url} is taken by {flag_of_address[address]}; each needs a port of its own"
                    )
                tls = self.peer_tls if flag == "--listen-peer-urls" else self.tls
                if is_tls(url) and not (tls.has_pair or tls.auto_tls):
                    pair = f"--secret-file, {tls.flag('cert_file')} and {tls.flag('key_file')}"
                    raise ConfigError(f"{flag}: {url} needs a certificate: {pair}, or {tls.flag('auto_tls')}")
                flag_of_address[address] = flag

    def check_first_start(self, *, is_joining: bool = False, may_have_moved: bool = False) -> None:
        """Raises ConfigError unless the settings describe a new member. A member with data ignores `initial_*`.

        With `may_have_moved`, a `list_mismatch` is no error: the caller asks the cluster whether this member has moved.
        """
        if self.force_new_cluster:
            raise ConfigError(
                f"--force-new-cluster: {self.data_dir} has no data; allowed: the data of a surviving member, also after raftkv data put-back"
            )
        if self.initial_cluster_state not in ("new", "existing", "auto"):
            raise ConfigError(
                f"--initial-cluster-state: {self.initial_cluster_state!r}; allowed are new, existing, auto"
            )
        if not self.initial_cluster_token:
            raise ConfigError("--initial-cluster-token: is empty; allowed: any text that is unique to this cluster")
        if self.initial_cluster and self.name not in self.initial_cluster:
            raise ConfigError(
                f"--initial-cluster: names {', '.join(sorted(self.initial_cluster))} but not this node, "
                f"--name {self.name}"
            )
        if self.list_mismatch and not may_have_moved:
            raise ConfigError(self.list_mismatch)
        for name, urls in self.initial_cluster.items():
            if len(self.initial_cluster) > 1 and any(map(has_wildcard, urls)):
                raise ConfigError(
                    f"--initial-cluster: {name} at {','.join(urls)}: is a wildcard address; allowed: the address at which "
                    f"the others reach {name}"
                )
        unknown = sorted(set(self.peer_dial) - set(self.initial_cluster))
        if unknown and not is_joining:
            raise ConfigError(
                f"--peer-dial: {unknown[0]!r} is no member; --initial-cluster names {', '.join(self.members_by_name)}"
            )

    @property
    def requires_authentication(self) -> bool:
        """Whether the member keeps authentication on, because its certificates are derived from `--secret-file`.

        While a cluster migrates to that flag, a port without TLS still serves the clients that have no login, if
        `--insecure` is set. Loopback does not count, or a leftover flag would go unnoticed.
        """
        plain = filter(is_plain, self.listen_client_urls + self.listen_client_http_urls)
        has_open_port = not all(is_loopback(host_of(url)) for url in plain)
        return self.tls.derived is not None and not (self.insecure and has_open_port)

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
        """Peer URLs before `reachable_host` replaces wildcards. Member IDs follow from these, because a host's address
        might change.
        """
        urls = self.initial_advertise_peer_urls or self.listen_peer_urls
        return self.initial_cluster.get(self.name, urls) if any(map(has_wildcard, urls)) else urls

    @property
    def client_urls(self) -> tuple[str, ...]:
        """Client URLs to advertise; by default without Unix sockets, which other hosts cannot use."""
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
    def list_mismatch(self) -> str:
        """The error text if `--initial-cluster` has this node at other URLs than its own, by mistake or after a move."""
        listed = self.initial_cluster.get(self.name, self._peer_urls)
        if set(listed) == set(self._peer_urls):
            return ""
        return (
            f"--initial-cluster: has {self.name} at {','.join(listed)}, "
            f"but --initial-advertise-peer-urls says {','.join(self._peer_urls)}"
        )

    @property
    def asks_all_members(self) -> bool:
        """Whether the node creates its cluster only after other members have answered. Alone, `auto` is like `new`."""
        return self.initial_cluster_state == "auto" and len(self.members_by_name) > 1

    @property
    def member_id(self) -> NodeId:
        return member_id(self.members_by_name[self.name], self.initial_cluster_token)

    @property
    def cluster_id(self) -> int:
        """The ID of the cluster that this node creates.

        If the node creates a cluster alone and has a wildcard peer URL, the ID also depends on the node's name and
        `reachable_host`. Such clusters would otherwise have the same ID on all hosts.
        """
        if len(self.members_by_name) == 1 and self.peer_urls != self._peer_urls:
            return cluster_id([member_id(self.peer_urls, f"{self.initial_cluster_token} {self.name}")])
        return self.cluster_id_of_urls

    @property
    def cluster_id_of_urls(self) -> int:
        """The cluster ID computed from the peer URLs and the token alone. Older data has it even if the URLs
        contain wildcards.
        """
        return cluster_id([member_id(urls, self.initial_cluster_token) for urls in self.members_by_name.values()])

    def initial_members(self) -> list[rpc_pb2.Member]:
        """Return the members with which a new cluster begins, sorted by ID, and so the same on every node."""
        members = [
            rpc_pb2.Member(ID=member_id(urls, self.initial_cluster_token), name=name, peerURLs=self._reachable(urls))
            for name, urls in self.members_by_name.items()
        ]
        return sorted(members, key=lambda member: member.ID)

    def initial_membership(self) -> Membership:
        return Membership(voters=frozenset(member.ID for member in self.initial_members()))


def _on_network(urls: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(url for url in urls if not is_unix(url))
