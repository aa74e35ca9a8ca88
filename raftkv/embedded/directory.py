"""The directory of the cluster member that an application runs.

`start.lock`     is locked by the process that starts the member, and then by the member until it ends.
`member.sock`    has one connection for each *worker*: a process of the application that uses the member.
`kv.sock`        is the member's socket for clients.
`member.log`     is the member's log; `member.log.1` and `member.log.2` are older logs.
`member.version` has the highest cluster version (level of features) that the member supports, and was modified at its
                 last upgrade.
`member.ready`   names the last member process that became ready and sends heartbeats.
`member.standby` is the work directory of the backup, if there is one.
`node/`          is the data directory.
`sockets`        is a link to a shorter path of this directory, if the paths of the sockets would be too long.
"""

from __future__ import annotations

import os
import secrets
import stat
import tempfile
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any

from raftkv.errors import ConfigError
from raftkv.net.addresses import UNIX_PATH_BYTES_MAX
from raftkv.version import CLUSTER_VERSION

BACKUP_VARIABLE_PREFIX = "_RAFTKV_"
"""Prefix of the member's variables for its login. The backup process gets them without the first underscore."""
BACKUP_END_S = 20.0
"""Maximum time for which a member that stops waits for its backup process."""
_OURS = frozenset({"start.lock", "member.sock", "kv.sock", "peer.sock", "member.log", "node", "sockets"})
_ALIAS_PREFIX = "raftkv-link-"
_IGNORED = frozenset({"lost+found"})
"""The root of each ext4 volume has this directory."""


@dataclass(frozen=True, kw_only=True)
class Settings:
    """Settings that an application has chosen for its member.

    Attributes:
        cluster: name of the cluster.
        hosts: addresses (`host:port`) at which the members reach each other; empty: this host is the only one.
        address: address (`host:port`) of this host; empty: it is determined automatically.
        linger_s: seconds for which the member keeps running after its last worker has disconnected.
        flags: additional flags of `raftkv serve`.
        backup: archive and flags of `raftkv backup run`; empty: no backup.
        secret_fingerprints: identify the lines of the cluster's shared secret (`raftkv.net.secret`), whose text is only
            in the environment; empty: no secret.
        insecure: whether ports may be open to the network.
    """

    cluster: str = "raftkv"
    hosts: tuple[str, ...] = ()
    address: str = ""
    linger_s: float = 10.0
    flags: tuple[str, ...] = ()
    backup: tuple[str, ...] = ()
    secret_fingerprints: tuple[str, ...] = ()
    insecure: bool = False

    def as_json(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_json(cls, given: dict[str, Any]) -> Settings:
        """Read settings, and accept missing or unknown fields: after an upgrade, an old worker might start a new
        member.
        """
        known: dict[str, Any] = {field.name: given[field.name] for field in fields(cls) if field.name in given}
        known |= {name: tuple(value) for name, value in known.items() if isinstance(value, list)}
        return cls(**known)

    def differences(self, running: Settings) -> list[str]:
        """Describe the arguments of `raftkv.member` that have other values in a running member."""
        values = {
            "cluster": (running.cluster, self.cluster),
            "join": (",".join(sorted(running.hosts)), ",".join(sorted(self.hosts))),
            "address": (running.address, self.address),
            "linger": (running.linger_s, self.linger_s),
            "backup": (running.backup[:1], self.backup[:1]),
        }
        found = [f"{name} is {used!r}, not {wanted!r}" for name, (used, wanted) in values.items() if used != wanted]
        if running.secret_fingerprints != self.secret_fingerprints:
            found.append("the secret differs")
        # The values of flags might contain passwords.
        return found if running.flags == self.flags else [*found, "flags differ"]


class Home:
    """The directory of a member."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    @classmethod
    def create(cls, directory: str | os.PathLike[str]) -> Home:
        """Open a directory, and create it if there is none.

        Raises:
            ConfigError: the directory cannot be used, or belongs to another user.
        """
        path = Path(directory).absolute()
        try:
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
            found = path.stat()
            if found.st_uid != os.geteuid():
                raise ConfigError(
                    f"{path} belongs to another user; allowed: a directory of this user, or a new one such as {path / 'raftkv'}"
                )
            if stat.S_IMODE(found.st_mode) & 0o077:
                _check_only_ours(path)
                path.chmod(0o700)
        except OSError as error:
            raise ConfigError(f"{path} cannot be the directory of a member: {error.strerror}") from None
        return cls(path)

    @property
    def lock(self) -> Path:
        return self.directory / "start.lock"

    @property
    def log(self) -> Path:
        return self.directory / "member.log"

    @property
    def ready(self) -> Path:
        return self.directory / "member.ready"

    @property
    def data(self) -> Path:
        return self.directory / "node"

    def upgraded_s(self) -> float:
        """Return the seconds since a member with this program's cluster version first ran in the directory."""
        path, version = self.directory / "member.version", b"%d\n" % CLUSTER_VERSION
        try:
            if not path.exists() or path.read_bytes() != version:
                path.write_bytes(version)
            return max(0.0, time.time() - path.stat().st_mtime)
        except OSError:  # On a full disk, the node reports the problem, and the upgrade counts as new.
            return 0.0

    def socket(self, name: str) -> Path:
        """Return the path of a socket, which does not need to exist."""
        link = self.directory / "sockets"
        return (Path(os.readlink(link)) if link.is_symlink() else self.directory) / f"{name}.sock"

    def shorten_paths(self) -> None:
        """Give the sockets a short path if their paths in this directory would be too long.

        The short path is a temporary link to this directory. If the system deletes it, any worker can create it again
        while the member runs. Its name stays the same if possible, because clients use it to connect again.

        Raises:
            OSError: a link cannot be created.
        """
        link = self.directory / "sockets"
        if link.is_symlink():
            alias = link.readlink()
            if alias.name.startswith(_ALIAS_PREFIX):
                with suppress(OSError):  # It exists, or its directory is gone.
                    alias.symlink_to(self.directory)
            if self._has_alias(alias):
                return
        elif _fits(self.directory):
            return
        name = _ALIAS_PREFIX + secrets.token_hex(8)
        alias = Path(tempfile.gettempdir(), name)
        if not _fits(alias):
            alias = Path("/tmp", name)  # noqa: S108 - the name is random
        alias.symlink_to(self.directory)
        new_link = self.directory / f"member.{name}"
        new_link.symlink_to(alias)
        new_link.replace(link)

    def _has_alias(self, alias: Path) -> bool:
        """Return whether `alias` belongs to this user and leads to this directory. If the directory is a copy, `alias`
        leads to the original instead.
        """
        try:
            return alias.lstat().st_uid == os.geteuid() and alias.samefile(self.directory)
        except OSError:
            return False


def _fits(directory: Path) -> bool:
    """Return whether the paths of sockets in a directory are short enough."""
    return len(os.fsencode(directory / "member.sock")) <= UNIX_PATH_BYTES_MAX


def _check_only_ours(path: Path) -> None:
    """Raise ConfigError if the directory has files that are not the member's. Other users might need these files, so
    the caller must not make the directory private.
    """
    names = {one.name for one in path.iterdir()} - _OURS - _IGNORED
    foreign = sorted(name for name in names if not name.startswith(("member.", ".node.restoring")))
    if foreign:
        raise ConfigError(
            f"{path} has other files ({foreign[0]}) and is open to other users; allowed: a directory for the member alone, "
            f"such as {path / 'raftkv'}"
        )
