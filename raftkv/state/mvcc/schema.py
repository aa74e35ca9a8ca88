"""Encodes keys, revisions and values for LMDB.

Numbers are big-endian, so that LMDB's byte order is the numerical order. Records have a checksum (zlib's CRC-32),
because LMDB has no checksums.
"""

from __future__ import annotations

import struct
import zlib
from pathlib import Path

from raftkv.errors import CorruptionError
from raftkv.pb.mvcc_pb2 import KeyValue

KEY_BYTES_MAX = 511
"""Maximum size of a key in LMDB (file format 0.9). `long_keys` handles longer keys."""

SUB_MAX = 2**64 - 1
NEVER_COMPACTED = -1
"""The compact revision of a store that was never compacted, as in etcd (visible in HashKV)."""

REVISION = struct.Struct(">QQ")
"""Key of a stored value: the main revision, then the number of the change within this revision."""
REVISION_BYTES = REVISION.size

VERSION = struct.Struct(">QQQQqI")
"""An index entry, which describes one version of a user key: mod revision (main, sub), create revision, version, lease,
checksum of the stored value. The first 16 bytes contain the mod revision, which is also the key of the stored value. If
the field `version` is 0, the entry is a tombstone, which means that the key was deleted.
"""
VERSION_COUNT = slice(24, 32)
"""Position of the field `version` in a packed `VERSION`."""
TOMBSTONE = bytes(8)
"""The field `version` of a tombstone."""
FEW_VERSIONS = (16).to_bytes(8, "big")
"""Up to this field `version`, a key has too few versions for LMDB to give it a page of its own in the index."""
VERSION_LEASE = slice(32, 40)
"""Position of the lease's ID in a packed `VERSION`."""
NO_LEASE = bytes(8)
VERSION_CHECKSUM = struct.Struct(">40xI")
"""Reads only the last field of a packed `VERSION`, which is the checksum."""

COUNTERS = struct.Struct(">qqQQQQQ")
"""The counters that the store keeps in the database: the current revision, the compact revision, the position that
compaction has reached (revision and number of the change), a hash of all index entries, the replicated clock
(`raftkv.state.lease`), and a hash of all leases. Each of the two hashes is a set hash: the sum of the checksums of all
entries, modulo 2**64. A set hash is updated with every change of an entry, and shows whether an entry is missing,
changed or duplicated.
"""
COUNTERS_KEY = b"mvcc"
GAPS_KEY = b"mvcc-gaps"
"""The revisions that were skipped after a restore (`gaps`)."""
SWEPT_KEY = b"mvcc-swept"
"""The `REVISION` at which the last round of compaction ended. A file without this record needs an `upgrade`."""

LEASE_ID = struct.Struct(">q")
"""The ID of a lease, as the key of its records in the database. As in etcd, a lease ID can be any number except 0."""
LEASE = struct.Struct(">QQ")
"""A stored lease: the granted TTL in seconds, and the deadline by the replicated clock, in milliseconds."""
DEADLINE = struct.Struct(">Qq")
"""A key in the database `lease_deadlines`: the deadline of a lease, then its ID."""
LEASES_SALT, LEASE_DEADLINES_SALT, LEASE_KEYS_SALT = 1, 2, 3
LONG_INDEX_SALT, LONG_ORDER_SALT, LONG_LEASE_KEYS_SALT = 4, 5, 6
"""Start values for checksums, one per database, so that an entry in the wrong database is detected."""

SET_HASH_MASK = 2**64 - 1
_SEAL = struct.Struct(">I")

REUSED_VALUE_BYTES_MAX = 2048
"""Larger values get a message of their own, because a message keeps all its former values in memory."""
_serialize = KeyValue.SerializeToString


def encode_key_value(
    key: bytes, create: int, mod: int, version: int, value: bytes, lease: int, message: KeyValue | None = None
) -> bytes:
    """Return the stored form of a value: a serialized KeyValue, so that responses can be concatenated.

    To save time, the calls for one batch can share a `message`, which is overwritten.
    """
    if message is None or len(value) > REUSED_VALUE_BYTES_MAX:
        message = KeyValue()
    # Assignments are faster than keyword arguments.
    message.key = key
    message.create_revision = create
    message.mod_revision = mod
    message.version = version
    message.value = value
    message.lease = lease
    return _serialize(message)


def seal(key: bytes, value: bytes) -> bytes:
    """Return the stored form of a record in the database `meta`: the value, and the checksum of key and value."""
    return value + _SEAL.pack(zlib.crc32(value, zlib.crc32(key)))


def unseal(key: bytes, stored: bytes, place: Path) -> bytes:
    """Return the value of a record that `seal` has encoded. Raises CorruptionError, naming `place`, if it is damaged."""
    value = stored[: -_SEAL.size]
    if _SEAL.pack(zlib.crc32(value, zlib.crc32(key))) != stored[-_SEAL.size :]:
        raise CorruptionError(f"{place}: the record {key!r} is damaged")
    return value
