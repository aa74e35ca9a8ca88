"""Keeps a data directory usable for the user that runs its member, although root has run a command on it."""

from __future__ import annotations

import os
import pwd
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path


@contextmanager
def owner_kept(data_dir: Path, *, like: Path) -> Iterator[None]:
    """When root leaves this context, its files in `data_dir` get the owner that `like` had at the beginning.

    Nothing changes if `like` is missing or belongs to root. Hidden names and `lost+found` are left alone, because the
    directory might be the root of a volume.
    """
    owner = os.stat(like) if os.geteuid() == 0 and os.path.exists(like) else None
    try:
        yield
    finally:
        if owner is not None and owner.st_uid != 0 and os.path.isdir(data_dir):
            _give(data_dir, owner.st_uid, owner.st_gid)


def _give(data_dir: Path, user: int, group: int) -> None:
    """The user controls the directory, so no link is followed, and a file with a second name keeps its owner."""
    for _, directories, files, parent in os.fwalk(os.path.realpath(data_dir)):
        directories[:] = [name for name in directories if name != "lost+found" and not name.startswith(".")]
        for name in (*directories, *(name for name in files if not name.startswith("."))):
            # A failure must not replace the command's result. The member's next start names the file (`advice_for`).
            with suppress(OSError):
                found = os.stat(name, dir_fd=parent, follow_symlinks=False)
                is_plain = stat.S_ISDIR(found.st_mode) or (stat.S_ISREG(found.st_mode) and found.st_nlink == 1)
                if is_plain and found.st_uid == 0:
                    os.chown(name, user, group, dir_fd=parent, follow_symlinks=False)


def advice_for(data_dir: Path, refused: str | Path) -> str:
    """Return advice for a file that cannot be opened, if it belongs to another user; otherwise an empty string."""
    # A file in a foreign directory does not even allow `stat`.
    found = next((path for path in (Path(refused), *Path(refused).parents) if os.path.exists(path)), None)
    if found is None or not found.is_relative_to(data_dir) or (owner := found.stat().st_uid) == os.geteuid():
        return ""
    ours = _name_of(os.geteuid())
    return f"; it belongs to user {_name_of(owner)}: run as that user, or run chown -R {ours} {data_dir}"


def _name_of(user: int) -> str:
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return str(user)
