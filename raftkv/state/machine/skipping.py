"""Recovery from a committed entry that no member can apply: an error that names it, and `--skip-entry`.

    applying fails ─► EntryError ─► the operator passes INDEX:CHECKSUM ─► a placeholder replaces the entry's data

The checksum keeps a mistyped or forgotten flag from dropping another entry. The index alone could not: after a crash,
the entries of the last second count as not applied, and a restored cluster uses indexes again.

The placeholder replaces the data wherever a log is read or received, so followers and the backup get it, too. They must
not get the original, because a release without the bug would apply it. Every release takes the placeholder for a proposal
without commands. The state lists the placeholders that it has applied, so later starts need no flag, and accept it.

A skipped change of members still changes the votes, because Raft has used them since the entry was appended.

A member that crashes within seconds after it has skipped the entry needs the flag again.
"""

from __future__ import annotations

import logging
import re
import zlib
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

import lmdb

from raftkv.errors import ConfigError, DataDirError, StorageError
from raftkv.pb.placeholders import checksum_in, placeholder
from raftkv.raft.types import Entry, EntryKind

log = logging.getLogger("raftkv.node")

FLAG: Final = "--skip-entry"
PAGE: Final = "docs/recovery.md#an-entry-stops-every-member"
CAUSE_CHARACTERS_MAX: Final = 300
_NAME: Final = re.compile(r"([1-9][0-9]{0,18}):([0-9a-f]{8})")


class EntryName(NamedTuple):
    """Identifies an entry by its index, and by the CRC-32 of its data."""

    log_index: int
    checksum: int

    def __str__(self) -> str:
        return f"{self.log_index}:{self.checksum:08x}"


class EntryError(DataDirError):
    """Applying an entry has failed because of its content or a bug. A copy from another member would not help."""


def raise_entry_error(entry: Entry, error: Exception) -> None:
    """Raise an EntryError for an error that occurred while an entry was read or applied, unless the disk has caused it."""
    cause = error.__cause__ if isinstance(error, StorageError) and error.__cause__ else error
    is_of_disk = isinstance(error, StorageError | OSError | lmdb.Error)
    if is_of_disk and not isinstance(cause, DataDirError | lmdb.BadValsizeError):
        return
    text = " ".join(str(error).split())[:CAUSE_CHARACTERS_MAX]
    why = text if isinstance(error, StorageError) else f"{type(error).__name__}: {text}".removesuffix(": ")
    raise EntryError(
        f"cannot apply log entry {entry.index} ({why}). If it stops every member, follow {PAGE}, "
        f"with {FLAG} {_name_of(entry)}"
    ) from error


def replaced_entry(entry: Entry) -> EntryName | None:
    """Return the entry for which this one is the placeholder; None if it is an ordinary entry."""
    checksum = checksum_in(entry.data)
    return None if checksum is None else EntryName(entry.index, checksum)


def original_checksum(entry: Entry) -> int:
    """Return the CRC-32 of the data that the leader has appended, so that a skip does not look like a diverged log."""
    return (replaced_entry(entry) or _name_of(entry)).checksum


def _name_of(entry: Entry) -> EntryName:
    return EntryName(entry.index, zlib.crc32(entry.data))


@dataclass(frozen=True, slots=True)
class Skips:
    """The entries to treat as empty."""

    names: frozenset[EntryName] = frozenset()

    @staticmethod
    def parse(text: str) -> Skips:
        """Parse the value of `--skip-entry`, which can be empty. Raises ConfigError."""
        names = set()
        for word in filter(None, map(str.strip, text.split(","))):
            found = _NAME.fullmatch(word)
            if found is None:
                raise ConfigError(
                    f'{FLAG}: {word!r}; allowed: INDEX:CHECKSUM from the error "cannot apply log entry", such as 57:9f3a01bc'
                )
            names.add(EntryName(int(found[1]), int(found[2], 16)))
        return Skips(frozenset(names))

    def for_state(self, applied_index: int, skipped: Iterable[EntryName]) -> Skips:
        """Return these entries, and those that a state has skipped before.

        Raises:
            ConfigError: the state has applied one of these entries.
        """
        earlier = frozenset(skipped)
        for name in sorted(self.names - earlier):
            if name.log_index <= applied_index:
                raise ConfigError(
                    f"{FLAG}: entry {name.log_index} is already applied in this data, which ends at entry {applied_index}; "
                    f"allowed: an entry that no member could apply. Leave the flag out, and see {PAGE}"
                )
        return Skips(self.names | earlier)

    def emptied(self, entries: Iterable[Entry]) -> list[Entry]:
        """Return the entries, with placeholders for the skipped ones."""
        indexes = {name.log_index for name in self.names}
        return [self._emptied(entry) if entry.index in indexes else entry for entry in entries]

    def _emptied(self, entry: Entry) -> Entry:
        name = _name_of(entry)
        if name not in self.names or entry.kind is EntryKind.NOOP:
            return entry
        log.warning("log entry %d is treated as empty, as %s %s has asked", entry.index, FLAG, name)
        return replace(entry, data=placeholder(name.checksum))


NO_SKIPS: Final = Skips()
