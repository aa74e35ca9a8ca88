"""Table of the flags of etcd 3.4 to 3.6 that raftkv does not implement, for the node, --help, the manual and tests.

A node accepts most of them, and logs why they have no effect. It logs nothing if a flag requests what raftkv does
anyway, such as `--pre-vote=true`. If ignoring a flag would make the node behave differently than requested, the node
refuses to start.

Source: the help texts of etcd 3.4 to 3.6, and etcd's files server/embed/config.go and server/etcdmain/config.go.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from raftkv.errors import ConfigError

TRUE = frozenset({"1", "t", "true", "y", "yes", "on"})
FALSE = frozenset({"0", "f", "false", "n", "no", "off"})
"""`TRUE` and `FALSE` contain the lower-case spellings of boolean values in Go and YAML."""

ON, OFF, EMPTY = frozenset({"true"}), frozenset({"false"}), frozenset({""})


@dataclass(frozen=True, slots=True)
class Given:
    """A flag that the user has set.

    Attributes:
        name: name of the flag, with its dashes.
        where: environment variable, or file and line, that has set the flag; empty for the command line.
    """

    name: str
    value: str
    where: str = ""

    @property
    def called(self) -> str:
        """The name of the flag and where it was set, for error messages."""
        return f"{self.name} ({self.where})" if self.where else self.name


@dataclass(frozen=True, slots=True)
class EtcdFlag:
    """A flag of etcd that raftkv ignores or refuses.

    Attributes:
        name: name of the flag, without dashes.
        reason: why the flag has no effect or is refused, as text that follows a colon.
        met: values with which the flag requests what raftkv does anyway; for a boolean flag, `true` or `false`.
        refused: whether a node refuses to start with the flag.
        is_switch: whether the flag is boolean, so that it needs no value.
    """

    name: str
    reason: str
    met: frozenset[str] = frozenset()
    refused: bool = False
    is_switch: bool = False


def _rows(
    reason: str,
    *names: str,
    switches: Mapping[str, frozenset[str]] | None = None,
    met: frozenset[str] = frozenset(),
    refused: bool = False,
) -> Iterator[EtcdFlag]:
    for name in names:
        yield EtcdFlag(name, reason, met, refused)
    for name, met_by in (switches or {}).items():
        yield EtcdFlag(name, reason, met_by, refused, is_switch=True)


FLAGS: tuple[EtcdFlag, ...] = (
    # Flags with which a node refuses to start, because it would behave differently than requested.
    *_rows(
        "nodes are not discovered; name the first members with --initial-cluster",
        "discovery",
        "discovery-srv",
        "discovery-endpoints",
        "discovery-token",
        met=EMPTY,
        refused=True,
    ),
    *_rows("there is no proxy of etcd's v2 API", "proxy", met=frozenset({"", "off"}), refused=True),
    # Without effect.
    *_rows(
        "nodes are not discovered",
        "discovery-fallback",
        "discovery-proxy",
        "discovery-srv-name",
        "discovery-dial-timeout",
        "discovery-request-timeout",
        "discovery-keepalive-time",
        "discovery-keepalive-timeout",
        "discovery-cert",
        "discovery-key",
        "discovery-cacert",
        "discovery-user",
        "discovery-password",
        switches={"discovery-insecure-transport": ON, "discovery-insecure-skip-tls-verify": OFF},
        met=EMPTY,
    ),
    *_rows(
        "there is no proxy of etcd's v2 API",
        "proxy-failure-wait",
        "proxy-refresh-interval",
        "proxy-dial-timeout",
        "proxy-write-timeout",
        "proxy-read-timeout",
    ),
    *_rows(
        "etcd's v2 API is not served",
        "experimental-enable-v2v3",
        "v2-deprecation",
        switches={"enable-v2": OFF},
        met=EMPTY,
    ),
    *_rows("passwords are hashed with scrypt", "bcrypt-cost"),
    *_rows(
        "a member's certificate is not compared with its source address",
        switches={"peer-skip-client-san-verification": OFF, "experimental-peer-skip-client-san-verification": OFF},
    ),
    *_rows("the log is in the data directory", "wal-dir", met=EMPTY),
    *_rows("files are deleted as soon as they are no longer needed", "max-snapshots", "max-wals"),
    *_rows(
        "--snapshot-count sets how many entries are kept for followers that lag",
        "snapshot-catchup-entries",
        "experimental-snapshot-catchup-entries",
    ),
    *_rows(
        "the data is in LMDB, not in bbolt",
        "backend-batch-interval",
        "backend-batch-limit",
        "backend-bbolt-freelist-type",
        "experimental-backend-bbolt-freelist-type",
        switches={
            "experimental-txn-mode-write-with-shared-buffer": frozenset(),
            "memory-mlock": OFF,
            "experimental-memory-mlock": OFF,
        },
        met=EMPTY,
    ),
    *_rows("every write is synced before it is acknowledged", switches={"unsafe-no-fsync": OFF}),
    *_rows(
        "compacted history is removed in small steps between requests",
        "compaction-batch-limit",
        "experimental-compaction-batch-limit",
        "compaction-sleep-interval",
        "experimental-compaction-sleep-interval",
    ),
    *_rows(
        "free pages are reused, and `raftkv defrag` returns them to the file system",
        "bootstrap-defrag-threshold-megabytes",
        "experimental-bootstrap-defrag-threshold-megabytes",
        met=frozenset({"", "0"}),
    ),
    *_rows(
        "a member does not answer during a defragmentation, and does not close its port",
        switches={"experimental-stop-grpc-service-on-defrag": OFF},
    ),
    *_rows("PreVote is always on", switches={"pre-vote": ON}),
    *_rows("an election begins as soon as it is safe", switches={"initial-election-tick-advance": ON}),
    *_rows("heartbeats detect broken links between members", "raft-read-timeout", "raft-write-timeout"),
    *_rows("the limit is eight learners", "max-learners", "experimental-max-learners", met=frozenset({"1", "8"})),
    *_rows("downgrades are not supported", "downgrade-check-time", "experimental-downgrade-check-time"),
    *_rows(
        "a node accepts requests at once, and they wait until there is a leader",
        "experimental-wait-cluster-ready-timeout",
    ),
    *_rows(
        "the system chooses the source address of connections to peers",
        switches={"experimental-set-member-localaddr": OFF},
    ),
    *_rows("a connection may have 100,000 streams", "max-concurrent-streams"),
    *_rows(
        "there is no limit for pings, and TCP keepalive detects lost clients",
        "grpc-keepalive-min-time",
        "grpc-keepalive-interval",
        "grpc-keepalive-timeout",
    ),
    *_rows(
        "only one process can use a port, which is free again as soon as that process ends",
        switches={"socket-reuse-port": OFF, "socket-reuse-address": ON},
    ),
    *_rows("there is no profiler", switches={"enable-pprof": OFF}),
    *_rows("all metrics are always available", "metrics", met=frozenset({"basic"})),
    *_rows(
        "requests are not traced",
        *(
            f"{prefix}distributed-tracing-{what}"
            for prefix in ("", "experimental-")
            for what in ("address", "service-name", "instance-id", "sampling-rate")
        ),
        switches={"enable-distributed-tracing": OFF, "experimental-enable-distributed-tracing": OFF},
    ),
    *_rows(
        "only slow writes are logged; see --warning-apply-duration",
        "warning-unary-request-duration",
        "experimental-warning-unary-request-duration",
    ),
    *_rows(
        "--log-format sets the format of log lines",
        "logger",
        "log-package-levels",
        switches={"disable-log-sampling": ON},
        met=frozenset({"", "console"}),
    ),
    *_rows(
        "use logrotate: a log file that was moved is created again",
        "log-rotation-config-json",
        switches={"enable-log-rotation": OFF},
    ),
    *_rows("the whole state is checked at every start", switches={"experimental-initial-corrupt-check": ON}),
    *_rows(
        "--corrupt-check-time sets how often members are compared",
        "compact-hash-check-time",
        "experimental-compact-hash-check-time",
        switches={"experimental-compact-hash-check-enabled": OFF},
    ),
    *_rows(
        "leases keep their remaining time when the leader changes",
        switches={"experimental-enable-lease-checkpoint": ON, "experimental-enable-lease-checkpoint-persist": ON},
    ),
    *_rows(
        "etcd itself has ignored it since version 2",
        switches=dict.fromkeys(
            (
                "cluster-active-size",
                "cluster-remove-delay",
                "cluster-sync-interval",
                "config",
                "force",
                "max-result-buffer",
                "max-retry-attempts",
                "peer-heartbeat-interval",
                "peer-election-timeout",
                "retry-interval",
                "snapshot",
                "v",
                "vv",
            ),
            frozenset(),
        ),
    ),
    EtcdFlag("feature-gates", "each feature in the value is handled like the older flag for this feature"),
)

FLAG_BY_NAME = {flag.name: flag for flag in FLAGS}

GATES = {
    "AllAlpha": EtcdFlag("AllAlpha", "there are no experimental features", OFF, is_switch=True),
    "AllBeta": EtcdFlag("AllBeta", "there are no experimental features", OFF, is_switch=True),
    "StopGRPCServiceOnDefrag": FLAG_BY_NAME["experimental-stop-grpc-service-on-defrag"],
    "TxnModeWriteWithSharedBuffer": FLAG_BY_NAME["experimental-txn-mode-write-with-shared-buffer"],
    "InitialCorruptCheck": FLAG_BY_NAME["experimental-initial-corrupt-check"],
    "CompactHashCheck": FLAG_BY_NAME["experimental-compact-hash-check-enabled"],
    "LeaseCheckpoint": FLAG_BY_NAME["experimental-enable-lease-checkpoint"],
    "LeaseCheckpointPersist": FLAG_BY_NAME["experimental-enable-lease-checkpoint-persist"],
    "SetMemberLocalAddr": FLAG_BY_NAME["experimental-set-member-localaddr"],
    "FastLeaseKeepAlive": EtcdFlag(
        "FastLeaseKeepAlive", "leases are renewed without waiting for writes", ON, is_switch=True
    ),
    "PriorityRequest": EtcdFlag("PriorityRequest", "no request has priority over others", OFF, is_switch=True),
}
"""The feature gates of etcd's `--feature-gates`, each with the older flag that it replaces."""


def names_by_reason(*, refused: bool) -> dict[str, list[str]]:
    """Group the names of flags by reason. `experimental-X` is left out if there is also a flag `X`."""
    found: dict[str, list[str]] = {}
    for flag in FLAGS:
        later = flag.name.removeprefix("experimental-")
        if flag.refused == refused and (later == flag.name or later not in FLAG_BY_NAME):
            found.setdefault(flag.reason, []).append(flag.name)
    return found


def check_flags(given: Iterable[Given]) -> list[str]:
    """Return the log lines about flags that have no effect, one line for each reason.

    Raises:
        ConfigError: a flag is refused, the value of a boolean flag is neither true nor false, or a feature gate is
            unknown.
    """
    told: dict[str, list[str]] = {}
    for one in given:
        for name, flag, value in _expanded(one):
            if _is_met(flag, value, one.called):
                continue
            if flag.refused:
                raise ConfigError(f"{one.called}: {flag.reason}")  # The value might contain a password.
            names = told.setdefault(flag.reason, [])
            if name not in names:
                names.append(name)
    return [
        f"{', '.join(names)} {'has' if len(names) == 1 else 'have'} no effect here: {reason}"
        for reason, names in told.items()
    ]


def _expanded(one: Given) -> Iterator[tuple[str, EtcdFlag, str]]:
    """Yield the name, the row and the value of a flag, or of each gate in `--feature-gates`."""
    flag = FLAG_BY_NAME[one.name.removeprefix("--")]
    if flag.name != "feature-gates":
        yield one.name, flag, one.value
        return
    for item in filter(None, (part.strip() for part in one.value.split(","))):
        gate, _, value = (part.strip() for part in item.partition("="))
        if gate not in GATES:
            raise ConfigError(
                f"{one.called}: {item!r} is unknown; allowed are GATE=true and GATE=false of {', '.join(GATES)}"
            )
        yield f"{one.name} {gate}", GATES[gate], value


def _is_met(flag: EtcdFlag, value: str, called: str) -> bool:
    """Return whether raftkv always behaves as this value of an etcd flag requests."""
    value = value.strip()
    if flag.is_switch and flag.met:
        return ("true" if is_on(value, called) else "false") in flag.met
    return value in flag.met


def is_on(text: str, called: str) -> bool:
    """Parse the value of a boolean flag. Raises ConfigError if it is neither true nor false."""
    word = text.lower()
    if word not in TRUE | FALSE:
        raise ConfigError(f"{called}: {text!r} is neither true nor false")
    return word in TRUE
