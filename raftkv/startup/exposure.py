"""A member is open to the network only by choice, and a *closed* one (without open ports) does not open by accident.

Without `--insecure`, a member does not start with an open port (`raftkv.config.exposure`) if

1. raftkv or one of its files has chosen the address. TLS without client certificates then counts as open, too;
2. another of its ports asks for certificates; or
3. it was closed in its last run. If it asked for certificates then, it must still do so. A restore records the same
   for data with users from `raftkv login create`, or whose root can log in only with a certificate.

URLs that an operator has typed are a choice, as in etcd.

The rule reads this member's flags and directory, and never the users of the cluster. A rule about users would stop
all members at once, and an emptied member could not follow it.
"""

from __future__ import annotations

import logging
import os
from pathlib import Path
from typing import Final

from raftkv.config import ServerConfig
from raftkv.config.exposure import MARKS, Port, Protection, network_ports
from raftkv.errors import ConfigError
from raftkv.system.disk import sync_directory

log = logging.getLogger("raftkv.server")

REMEDY: Final = (
    "To close it, run `raftkv secret create FILE` once, and start every member with `--secret-file FILE` "
    "(raftkv.member: secret=), a majority together. For a rolling upgrade, or in a network that you trust, "
    "--insecure (insecure=True) allows it"
)


def check_exposure(config: ServerConfig) -> None:
    """Raise ConfigError if a port would be open without a choice. This changes no file."""
    if config.insecure:
        return
    last_run = _recorded(config.data_dir)
    for port in network_ports(config):
        if reason := _why_refused(port, config, last_run):
            raise ConfigError(f"{port.url} would {reason}. {REMEDY}")


def _why_refused(port: Port, config: ServerConfig, last_run: Protection) -> str:
    if port.protection is Protection.CERTIFICATE:
        return ""
    admits = "admit any host as a member" if port.is_for_peers else "accept connections from any host"
    if last_run is Protection.CERTIFICATE:
        return f"{admits}, although this store required certificates in its last run"
    if port.is_open and last_run is Protection.TLS:
        return f"{admits}, although this store was closed in its last run"
    if port.is_open and (config.tls.wants_client_certificates or config.peer_tls.wants_client_certificates):
        return f"{admits}, although another port requires certificates"
    return admits if port.setting in config.unchosen_urls else ""


def record_exposure(config: ServerConfig) -> None:
    """Record the protection of this run in the data directory, before a port opens. Only `--insecure` lowers it."""
    ports = network_ports(config)
    if not ports and config.tls.derived is None:  # `derived` has the certificates from `--secret-file`.
        return  # A run on loopback, as for maintenance, keeps the record.
    present, last_run = _protection(ports, config), _recorded(config.data_dir)
    if present == last_run or (present < last_run and not config.insecure):
        return
    wanted = MARKS.get(present)
    try:
        if wanted is not None:
            (config.data_dir / wanted).touch()
        for name in set(MARKS.values()) - {wanted}:
            (config.data_dir / name).unlink(missing_ok=True)
        sync_directory(config.data_dir)
    except OSError as error:  # A member with a full disk must still start.
        log.warning("cannot record in %s whether this member is closed: %s", config.data_dir, error.strerror)


def _protection(ports: list[Port], config: ServerConfig) -> Protection:
    if any(port.is_open for port in ports):
        return Protection.NONE
    for_clients = [port.protection for port in ports if not port.is_for_peers]
    return min(for_clients, default=Protection.CERTIFICATE if config.tls.wants_client_certificates else Protection.TLS)


def _recorded(data_dir: Path) -> Protection:
    return next((found for found, name in MARKS.items() if os.path.lexists(data_dir / name)), Protection.NONE)
