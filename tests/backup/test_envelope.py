"""The envelope of each object in a backup archive: its format version, compression, encryption and digest."""

from __future__ import annotations

import hashlib
from pathlib import Path

import pytest

from raftkv.backup.envelope import read_keys, unwrap, wrap
from raftkv.backup.errors import BackupError, Damage
from raftkv.errors import ConfigError

OLD, NEW = bytes(range(32)), bytes(range(1, 33))


def with_digest(name: str, data: bytes) -> bytes:
    return data + hashlib.sha256(name.encode() + b"\0" + data).digest()


@pytest.mark.parametrize("keys", [(), (OLD,)], ids=["plain", "encrypted"])
def test_every_changed_byte_and_every_truncation_is_damage(keys: tuple[bytes, ...]) -> None:
    data = wrap("a", b"content", keys)

    for at in range(len(data)):
        for damaged in (data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]):
            with pytest.raises(Damage, match="the object a "):
                unwrap("a", damaged, keys)


def test_an_old_key_stays_readable_after_a_new_one_was_put_first() -> None:
    assert unwrap("a", wrap("a", b"content", [OLD]), [NEW, OLD]) == b"content"


@pytest.mark.long
@pytest.mark.parametrize(
    ("written", "read", "why"), [([OLD], [], "no key"), ([OLD], [NEW], "wrong key"), ([], [OLD], "not encrypted")]
)
def test_a_wrong_key_is_not_taken_for_damage(written: list[bytes], read: list[bytes], why: str) -> None:
    with pytest.raises(BackupError, match=f"{why}.*--key-file") as raised:
        unwrap("a", wrap("a", b"content", written), read)

    assert not isinstance(raised.value, Damage)


def test_an_encrypted_object_cannot_be_moved_to_another_name() -> None:
    moved = with_digest("b", wrap("a", b"content", [OLD])[:-32])

    with pytest.raises(Damage, match="was altered"):
        unwrap("b", moved, [OLD])


@pytest.mark.long
def test_a_newer_format_asks_for_an_upgrade() -> None:
    with pytest.raises(BackupError, match=r"format 2.*upgrade"):
        unwrap("a", with_digest("a", b"RKVARCH\x02" + bytes(20)))


def test_the_error_for_a_malformed_key_file_does_not_quote_it(tmp_path: Path) -> None:
    (tmp_path / "key").write_text("hunter2\n")

    with pytest.raises(ConfigError, match="64 hex digits") as raised:
        read_keys(tmp_path / "key")

    assert "hunter2" not in str(raised.value)
