"""Reads the first fields of a stored KeyValue without copying its value, and encodes many tombstones at once."""

from __future__ import annotations

from collections.abc import Sequence

from raftkv.pb import tags
from raftkv.pb.varint import varint

(_CREATE_REVISION_TAG,) = tags.KV_CREATE_REVISION


def encode_tombstones(keys: Sequence[bytes], mod: int) -> list[bytes]:
    """Encode the tombstones of keys that are deleted at revision `mod`. A tombstone is a KeyValue with these two fields."""
    heads = {size: tags.KV_KEY + varint(size) for size in set(map(len, keys))}
    end = tags.KV_MOD_REVISION + varint(mod)
    return [heads[len(key)] + key + end for key in keys]


def begins_with_key(stored: bytes) -> bool:
    return stored[:1] == tags.KV_KEY


def user_key_of(stored: bytes) -> bytes:
    """Return the user key of a stored KeyValue, which is always its first field, without parsing the rest."""
    assert stored[0] == 0x0A, f"a stored value starts with {stored[0]:#x}, not with its key"
    length = stored[1]
    if length < 0x80:
        return stored[2 : 2 + length]
    length &= 0x7F
    at = 2
    while stored[at] & 0x80:
        length |= (stored[at] & 0x7F) << (7 * (at - 1))
        at += 1
    length |= stored[at] << (7 * (at - 1))
    return stored[at + 1 : at + 1 + length]


def kind_of_change(stored: bytes, key: bytes, revision: int) -> tuple[bool, bool]:
    """Return whether the change of `key` at `revision` is a put, and whether it has created the key."""
    # The key is followed by a create revision for a put, but not for a deletion.
    behind_key = 1 + len(varint(len(key))) + len(key)
    is_put = stored[behind_key] == _CREATE_REVISION_TAG
    return is_put, is_put and stored.startswith(varint(revision), behind_key + 1)
