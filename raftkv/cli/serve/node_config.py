"""Creates the configuration of a node from the flags of `raftkv serve`.

The *secret* is the text from which the members derive their certificates (`raftkv.cli.serve.secret_settings`).
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from raftkv.cli.serve.protection import check_tls
from raftkv.cli.serve.secret_settings import client_urls_with_tls, derive, secret_of
from raftkv.config import AUTH_TOKEN_TTL_S, QUOTA_BYTES, ServerConfig
from raftkv.config.serve_flags import (
    CLIENT_TLS,
    ELECTION_TIMEOUT_MS_MAX,
    HEARTBEAT_MS_MIN,
    LISTS,
    NODE_FLAGS,
    PEER_TLS,
    QUOTA_BYTES_MAX,
    ServeFlag,
)
from raftkv.durations import parse_time
from raftkv.errors import ConfigError
from raftkv.net.addresses import (
    check_no_login,
    has_port_0,
    host_of,
    is_tls,
    parse_initial_cluster,
    parse_urls,
    without_ipv4_brackets,
)
from raftkv.net.credentials import refuse_key_as_path
from raftkv.net.tls_config import TlsConfig
from raftkv.offline.restoring import refuse_start_beside_etcd
from raftkv.startup import join as joining
from raftkv.startup.reachable import lead_to_same_addresses
from raftkv.startup.stored_addresses import recall_addresses
from raftkv.state.machine.skipping import Skips

HEARTBEATS_A_TIMEOUT = 6
"""Ratio of the default election timeout to the default heartbeat interval."""
ETCDS_INITIAL_CLUSTER = {"default": ("http://localhost:2380",)}


def config_from(flags: dict[str, Any], *, given: Collection[str]) -> ServerConfig:
    """Create and check the configuration of a node. `given` names the flags that the user has set.

    Raises:
        ConfigError: a value is wrong; the message names the flag and the allowed values.
        DataDirError: --data-dir is not set, and only etcd's default directory exists.
    """
    Skips.parse(flags["skip_entry"])  # Only checks the value.
    _refuse_secrets(flags)
    flags = flags | _fitting_times(flags, given)
    secret = secret_of(flags, given)
    if flags["join"]:
        flags |= {name: urls for name, urls in joining.listen_defaults(flags).items() if name not in given}
        flags["initial_cluster"] = ""  # The node receives the list of members from the cluster that it joins.
    if "/" in flags["name"] and not flags["data_dir"]:
        raise ConfigError(
            f"--name: {flags['name']!r} contains '/', so a --data-dir is needed: the default is NAME.raftkv"
        )
    data_dir = Path(flags["data_dir"] or f"{flags['name']}.raftkv")
    if not flags["data_dir"]:
        refuse_start_beside_etcd(flags["name"])
    recall_addresses(data_dir)  # The DNS results of the last run.
    fields = _fields(NODE_FLAGS, flags)
    is_peer_port_free = any(map(has_port_0, fields["listen_peer_urls"]))
    initial_cluster = _initial_cluster(flags, is_peer_port_free=is_peer_port_free)
    named, advertised = initial_cluster.get(flags["name"], ()), fields["initial_advertise_peer_urls"]
    if named and (
        (is_peer_port_free and not advertised)
        or lead_to_same_addresses(named, advertised or fields["listen_peer_urls"])
    ):
        fields["initial_advertise_peer_urls"] = named
    quota = flags["quota_backend_bytes"]
    fields["quota_backend_bytes"] = QUOTA_BYTES_MAX if quota < 0 else min(quota, QUOTA_BYTES_MAX) or QUOTA_BYTES
    fields["auth_token_ttl_s"] = float(flags["auth_token_ttl"] or AUTH_TOKEN_TTL_S)
    if flags["debug"]:
        fields["log_level"] = "debug"
    retention_s, revisions = _retention(flags["auto_compaction_mode"], flags["auto_compaction_retention"])
    keeps_all = "auto_compaction_retention" in given and not (retention_s or revisions)
    for_clients = for_peers = None
    if secret is not None:
        fields |= client_urls_with_tls(fields)
        for_clients, for_peers = derive(secret, fields, (*map(host_of, named), *_words(flags["host_whitelist"])))
    config = ServerConfig(
        **fields,
        data_dir=data_dir,
        cors=tuple(map(_origin, _words(flags["cors"]))),
        host_whitelist=_words(flags["host_whitelist"]),
        initial_cluster=initial_cluster,
        auto_compaction_s=retention_s,
        auto_compaction_revisions=revisions,
        keeps_history=keeps_all or ("limit_history" in given and not flags["limit_history"]),
        audit_log=flags["audit_log"],
        tls=TlsConfig(**_fields(CLIENT_TLS, flags), derived=for_clients),
        peer_tls=TlsConfig(**_fields(PEER_TLS, flags), derived=for_peers, is_for_peers=True),
        peer_dial=dict(_peer_dial(item) for item in flags["peer_dial"]),
    )
    check_tls(config)
    return replace(config, unchosen_urls=_unchosen_urls(config, flags["join"], given))


def _unchosen_urls(config: ServerConfig, join: str, given: Collection[str]) -> frozenset[str]:
    """Return the listen flags whose URLs do not count as the operator's consent to an unprotected port."""
    names = frozenset({"listen_client_urls", "listen_client_http_urls", "listen_peer_urls"})
    if "insecure" in given:  # raftkv's sample settings set it to false, because their URLs look like a choice.
        return names
    if not join:
        return frozenset()
    is_weaker = joining.uses_tls(config, join) and not any(map(is_tls, config.listen_client_urls))
    return names.difference(given) | ({"listen_client_urls"} if is_weaker else set())


def _refuse_secrets(flags: dict[str, Any]) -> None:
    """Refuse a key or a login that is given in place of its file, before another error can quote it."""
    for option in flags["auth_token"].split(","):
        refuse_key_as_path(option.split("=", 1)[-1], "--auth-token")
    login = flags["tie_breaker_login_file"]
    if ":" in login and not os.path.lexists(login):
        raise ConfigError(
            "--tie-breaker-login-file: there is no such file; allowed: a login file, or one that contains NAME:PASSWORD"
        )


def _initial_cluster(flags: dict[str, Any], *, is_peer_port_free: bool) -> dict[str, tuple[str, ...]]:
    """Return the members of --initial-cluster; none if the flag only stands for a cluster of this node alone."""
    listed, name = flags["initial_cluster"], flags["name"]
    if not listed:
        return {}
    members = parse_initial_cluster(
        listed,
        is_existing=flags["initial_cluster_state"] == "existing",
        allows_port_0=is_peer_port_free and "," not in listed,
    )
    is_etcds_default = members == ETCDS_INITIAL_CLUSTER and name not in members
    return {} if is_etcds_default or any(map(has_port_0, members.get(name, ()))) else members


def _fields(rows: Iterable[ServeFlag], flags: dict[str, Any]) -> dict[str, Any]:
    """Return the values of the flags that are simply copied to a field, by the name of the field."""
    return {row.field_name: _parsed(row, flags[row.key]) for row in rows if row.default is None}


def _parsed(row: ServeFlag, value: Any) -> Any:
    if row.value == "URLS":
        urls = dict.fromkeys(parse_urls(value, flag=row.name, allows_port_0=True) if value else ())
        # Nobody can connect to port 0. Programs that start a node advertise it if the URL does not matter.
        return tuple(url for url in urls if row.name.startswith("--listen-") or not has_port_0(url))
    if row.value == "FILE":
        refuse_key_as_path(value, row.name)
        return Path(value) if value else None
    return _words(value) if row.value in LISTS else value


def _retention(mode: str, text: str) -> tuple[float, int]:
    """Return `(seconds, 0)` or `(0, revisions)`. As in etcd, a time without a unit is in hours."""
    text = text.strip()
    if text.isascii() and text.isdecimal() and len(text) < 19:
        return (0.0, int(text)) if mode == "revision" else (3600.0 * int(text), 0)
    with suppress(ValueError):
        if mode == "periodic" and (seconds := parse_time(text)) >= 0:
            return seconds, 0
    allowed = "a number of revisions" if mode == "revision" else "hours, or a time such as 30m or 7d"
    raise ConfigError(f"--auto-compaction-retention: {text!r}; allowed with --auto-compaction-mode {mode}: {allowed}")


def _fitting_times(flags: dict[str, Any], given: Collection[str]) -> dict[str, int]:
    """If only one of the heartbeat interval and the election timeout is given, adjust the other to fit."""
    heartbeat_ms, election_ms = flags["heartbeat_interval"], flags["election_timeout"]
    if "election_timeout" not in given:
        election_ms = max(election_ms, min(HEARTBEATS_A_TIMEOUT * heartbeat_ms, ELECTION_TIMEOUT_MS_MAX))
    elif "heartbeat_interval" not in given:
        heartbeat_ms = min(heartbeat_ms, max(election_ms // HEARTBEATS_A_TIMEOUT, HEARTBEAT_MS_MIN))
    return {"heartbeat_interval": heartbeat_ms, "election_timeout": election_ms}


def _words(text: str) -> tuple[str, ...]:
    return tuple(filter(None, (word.strip() for word in text.split(","))))


def _origin(text: str) -> str:
    """Return an item of --cors as browsers send it: in lower case, and without the default port."""
    if text == "*":
        return text
    found = re.fullmatch(r"([a-z][a-z0-9+.-]*)://([a-z0-9._-]+|\[[0-9a-f:.]+\])(:[0-9]{1,5})?/?", text.lower())
    if found is None:
        check_no_login(text, flag="--cors")
        raise ConfigError(f"--cors: {text!r} is not an origin; allowed: * or SCHEME://HOST[:PORT]")
    scheme, host, port = found.groups("")
    is_default_port = (scheme, port) in (("http", ":80"), ("https", ":443"))
    return f"{scheme}://{host}{'' if is_default_port else port}"


def _peer_dial(item: str) -> tuple[str, str]:
    name, equals, address = without_ipv4_brackets(item).partition("=")
    check_no_login(address if equals else item, flag="--peer-dial")
    host, colon, port = address.rpartition(":")
    if not (equals and name and colon and host and port.isdecimal() and 0 < int(port) < 65536):
        raise ConfigError(f"--peer-dial: {item!r} is not of the form NAME=HOST:PORT")
    return name, address
