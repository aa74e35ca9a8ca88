"""Creates the configuration of a node from the flags of `raftkv serve`."""

from __future__ import annotations

import logging
from collections.abc import Collection
from contextlib import suppress
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

from raftkv.cli.serve import join as joining
from raftkv.cli.units import parse_time
from raftkv.config import (
    AUTH_TOKEN_TTL_S,
    ELECTION_TIMEOUT_MS_MAX,
    HEARTBEAT_MS_MIN,
    QUOTA_BYTES,
    QUOTA_BYTES_MAX,
    ServerConfig,
)
from raftkv.errors import ConfigError, DataLostError
from raftkv.net.addresses import check_no_login, parse_initial_cluster, parse_urls, without_ipv4_brackets
from raftkv.net.tls_config import PEER_TLS_FIELDS, TlsConfig
from raftkv.server.startup.bootstrap import stored_identity
from raftkv.server.startup.reachable import are_same_places, find_reachable_host, own_addresses
from raftkv.server.startup.restoring import refuse_start_beside_etcd, refuse_unfinished_restore

log = logging.getLogger("raftkv")

HEARTBEATS_A_TIMEOUT = 6
"""Ratio of the default election timeout to the default heartbeat interval."""
ETCDS_INITIAL_CLUSTER = {"default": ("http://localhost:2380",)}
TLS_FLAGS = frozenset(field.name for field in fields(TlsConfig)) - {"allowed_cn", "is_for_peers"}
TIE_BREAKER_FILES = tuple(f"tie_breaker_{kind}_file" for kind in ("trusted_ca", "cert", "key", "login"))
TIE_BREAKER_FLAGS = frozenset({"tie_breaker", "tie_breaker_wait", *TIE_BREAKER_FILES})
PEER_TLS_FLAGS = {name: TlsConfig(is_for_peers=True).flag(name)[2:].replace("-", "_") for name in PEER_TLS_FIELDS}
"""Fields of `TlsConfig`, and the flags that set them for connections between members."""


def config_from(flags: dict[str, Any], *, given: Collection[str]) -> ServerConfig:
    """Create the configuration of a node from its flags, and check the values. `given` contains the names of the flags
    that the user has set.

    Raises:
        ConfigError: a value is wrong; the message names the flag and the allowed values.
        DataDirError: the node would start with an empty store, although data is waiting to be restored or migrated.
    """
    flags = flags | _fitting_times(flags, given)
    if flags["join"]:
        flags |= {name: urls for name, urls in joining.listen_defaults(flags).items() if name not in given}
        flags["initial_cluster"] = ""  # The node receives the list of members from the cluster that it joins.
    if "/" in flags["name"] and not flags["data_dir"]:
        raise ConfigError(
            f"--name: {flags['name']!r} contains '/', so a --data-dir is needed: the default is NAME.raftkv"
        )
    data_dir = Path(flags["data_dir"] or f"{flags['name']}.raftkv")
    refuse_unfinished_restore(data_dir)
    if not flags["data_dir"]:
        refuse_start_beside_etcd(flags["name"])

    def urls(name: str) -> tuple[str, ...]:
        text = flags[name]
        return tuple(dict.fromkeys(parse_urls(text, flag=f"--{name.replace('_', '-')}") if text else ()))

    initial_cluster = parse_initial_cluster(flags["initial_cluster"]) if flags["initial_cluster"] else {}
    if initial_cluster == ETCDS_INITIAL_CLUSTER and flags["name"] not in initial_cluster:
        initial_cluster = {}  # etcd's default value, which means a cluster of this node alone.
    listen_peer_urls = urls("listen_peer_urls")
    peer_urls = urls("initial_advertise_peer_urls")
    named = initial_cluster.get(flags["name"], ())
    if named and are_same_places(named, peer_urls or listen_peer_urls):
        peer_urls = named
    tie_breaker_files: dict[str, Any] = {name: Path(flags[name]) if flags[name] else None for name in TIE_BREAKER_FILES}
    quota = flags["quota_backend_bytes"]
    retention_s, revisions = _retention(flags["auto_compaction_mode"], flags["auto_compaction_retention"])
    return ServerConfig(
        name=flags["name"],
        zone=flags["zone"],
        data_dir=data_dir,
        listen_client_urls=urls("listen_client_urls"),
        advertise_client_urls=urls("advertise_client_urls"),
        listen_client_http_urls=urls("listen_client_http_urls"),
        host_whitelist=tuple(set(_words(flags["host_whitelist"])) - {"*"}),
        listen_metrics_urls=urls("listen_metrics_urls"),
        listen_peer_urls=listen_peer_urls,
        initial_advertise_peer_urls=peer_urls,
        initial_cluster=initial_cluster,
        initial_cluster_state=flags["initial_cluster_state"],
        is_joining=bool(flags["join"]),
        initial_cluster_token=flags["initial_cluster_token"],
        voters=flags["voters"],
        replace_after_s=flags["replace_after"],
        tie_breaker=flags["tie_breaker"],
        tie_breaker_wait_ms=flags["tie_breaker_wait"],
        **tie_breaker_files,
        force_new_cluster=flags["force_new_cluster"],
        has_data=_has_data(data_dir),
        auto_rebuild=flags["auto_rebuild"],
        heartbeat_interval_ms=flags["heartbeat_interval"],
        election_timeout_ms=flags["election_timeout"],
        snapshot_count=flags["snapshot_count"],
        quota_backend_bytes=QUOTA_BYTES_MAX if quota < 0 else quota or QUOTA_BYTES,
        max_request_bytes=flags["max_request_bytes"],
        max_txn_ops=flags["max_txn_ops"],
        max_watches_per_connection=flags["max_watches_per_connection"],
        watch_progress_notify_interval_s=flags["watch_progress_notify_interval"],
        auto_compaction_s=retention_s,
        auto_compaction_revisions=revisions,
        limit_history=flags["limit_history"],
        corrupt_check_time_s=flags["corrupt_check_time"],
        log_level="debug" if flags["debug"] else flags["log_level"],
        log_outputs=_words(flags["log_outputs"]),
        log_format=flags["log_format"],
        watchdog_fsync_ms=flags["watchdog_fsync"],
        watchdog_apply_ms=flags["watchdog_apply"],
        watchdog_loop_ms=flags["watchdog_loop"],
        watchdog_disk_free_bytes=flags["watchdog_disk_free"],
        watchdog_recovery_ms=flags["watchdog_recovery"],
        auth_token=flags["auth_token"],
        auth_token_ttl_s=float(flags["auth_token_ttl"] or AUTH_TOKEN_TTL_S),
        audit_log=flags["audit_log"],
        enable_drills=flags["enable_drills"],
        tls=_tls_config({name: flags[name] for name in TLS_FLAGS}),
        peer_tls=_tls_config({name: flags[said] for name, said in PEER_TLS_FLAGS.items()} | {"is_for_peers": True}),
        peer_dial=dict(_peer_dial(item) for item in flags["peer_dial"]),
    )


def _has_data(data_dir: Path) -> bool:
    try:
        return stored_identity(data_dir) is not None
    except DataLostError:  # The node reports the lost data later, when it starts.
        return True


def _retention(mode: str, text: str) -> tuple[float, int]:
    """Return how much history to keep, as `(seconds, 0)` or as `(0, revisions)`. As in etcd, a number without a unit
    means hours, or revisions with `--auto-compaction-mode revision`.
    """
    text = text.strip()
    if text.isascii() and text.isdecimal() and len(text) < 19:
        return (0.0, int(text)) if mode == "revision" else (3600.0 * int(text), 0)
    with suppress(ValueError):
        if mode == "periodic" and (seconds := parse_time(text)) >= 0:
            return seconds, 0
    allowed = "a number of revisions" if mode == "revision" else "hours, or a time such as 30m or 7d"
    raise ConfigError(f"--auto-compaction-retention: {text!r}; allowed with --auto-compaction-mode {mode}: {allowed}")


def _fitting_times(flags: dict[str, Any], given: Collection[str]) -> dict[str, int]:
    """If the user has set only the heartbeat interval or only the election timeout, adjust the other value so that both
    fit together.
    """
    heartbeat_ms, election_ms = flags["heartbeat_interval"], flags["election_timeout"]
    if "election_timeout" not in given:
        election_ms = max(election_ms, min(HEARTBEATS_A_TIMEOUT * heartbeat_ms, ELECTION_TIMEOUT_MS_MAX))
    elif "heartbeat_interval" not in given:
        heartbeat_ms = min(heartbeat_ms, max(election_ms // HEARTBEATS_A_TIMEOUT, HEARTBEAT_MS_MIN))
    return {"heartbeat_interval": heartbeat_ms, "election_timeout": election_ms}


def with_reachable_host(config: ServerConfig) -> ServerConfig:
    """If an advertised URL has a wildcard address such as 0.0.0.0, replace it by an address of this host, and log the
    new URL.

    Raises:
        ConfigError: this host has no address that other hosts can reach.
    """
    host = find_reachable_host(config, own_addresses())
    if not host:
        return config
    found = replace(config, reachable_host=host)
    for flag_name, told, given in (
        ("--advertise-client-urls", found.client_urls, config.client_urls),
        ("--initial-advertise-peer-urls", found.peer_urls, config.peer_urls),
    ):
        if told != given:
            log.info("others are told %s, not %s; %s changes that", ",".join(told), ",".join(given), flag_name)
    return found


def _tls_config(values: dict[str, Any]) -> TlsConfig:
    for name in values.keys() & {"client_cert_allowed_hostname", "cipher_suites", "allowed_cn"}:
        values[name] = _words(values[name])
    for name in (name for name in values if name.endswith("_file")):
        values[name] = Path(values[name]) if values[name] else None
    return TlsConfig(**values)


def _words(text: str) -> tuple[str, ...]:
    return tuple(filter(None, (word.strip() for word in text.split(","))))


def _peer_dial(item: str) -> tuple[str, str]:
    name, equals, address = without_ipv4_brackets(item).partition("=")
    check_no_login(address if equals else item, flag="--peer-dial")
    host, colon, port = address.rpartition(":")
    if not (equals and name and colon and host and port.isdecimal() and 0 < int(port) < 65536):
        raise ConfigError(f"--peer-dial: {item!r} is not of the form NAME=HOST:PORT")
    return name, address
