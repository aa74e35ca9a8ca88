"""The directory of the cluster member that an application runs.

`start.lock`     is locked by the process that starts the member, and then by the member until it ends.
`member.sock`    has one connection for each worker.
`kv.sock`        is the member's socket for clients.
`member.log`     is the member's log; `member.log.1` and `member.log.2` are older logs.
`node/`          is the data directory.
`sockets`        is a link to the directory of the sockets, if their paths in this directory would be too long.
"""

from __future__ import annotations

import os
import stat
import tempfile
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any

from raftkv.errors import ConfigError

SOCKET_PATH_BYTES_MAX = 107
_OURS = frozenset({"start.lock", "member.sock", "kv.sock", "peer.sock", "member.log", "node", "sockets"})


@dataclass(frozen=True, kw_only=True)
class Settings:
    """Settings that an application has chosen for its member.

    Attributes:
        cluster: name of the cluster.
        hosts: addresses (`host:port`) at which the members reach each other; empty: this host is the only one.
        address: address (`host:port`) of this host; empty: it is determined automatically.
        linger_s: seconds for which the member keeps running after its last worker has disconnected.
        flags: additional flags of `raftkv serve`.
    """

    cluster: str = "raftkv"
    hosts: tuple[str, ...] = ()
    address: str = ""
    linger_s: float = 10.0
    flags: tuple[str, ...] = ()

    def as_json(self) -> dict[str, Any]:
        return asdict(self)

    @classmethod
    def from_json(cls, given: dict[str, Any]) -> Settings:
        """Read settings that another version of raftkv has written, possibly with fewer or more fields.

        After an upgrade of raftkv, a worker that still runs the old version might start a member with the new version.
        A member with the new version can therefore get settings in the old format.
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
        }
        found = [f"{name} is {used!r}, not {wanted!r}" for name, (used, wanted) in values.items() if used != wanted]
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
                raise ConfigError(f"{path} belongs to another user; allowed: a directory of this user, or a new one")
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
    def data(self) -> Path:
        return self.directory / "node"

    def socket(self, name: str) -> Path:
        """Return the path of a socket, which does not need to exist."""
        link = self.directory / "sockets"
        return (Path(os.readlink(link)) if link.is_symlink() else self.directory) / f"{name}.sock"

    def shorten_paths(self) -> None:
        """Put the sockets into a temporary directory if their paths in this directory would be too long. Only the
        process that holds `start.lock` may call this method.
        """
        link = self.directory / "sockets"
        if len(os.fsencode(self.directory / "member.sock")) <= SOCKET_PATH_BYTES_MAX or link.exists():
            return
        link.unlink(missing_ok=True)
        link.symlink_to(tempfile.mkdtemp(prefix="raftkv-", dir=os.environ.get("XDG_RUNTIME_DIR") or None))


def _check_only_ours(path: Path) -> None:
    """Raises ConfigError if other users have access to the directory, and it contains files that do not belong to the
    member. Other users might need the files that do not belong to the member.
    """
    foreign = sorted(one.name for one in path.iterdir() if one.name not in _OURS and not one.name.startswith("member."))
    if foreign:
        raise ConfigError(
            f"{path} has other files ({foreign[0]}) and is open to other users; allowed: a directory for the member alone, "
            "which may be new"
        )
