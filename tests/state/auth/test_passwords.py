"""Password hashes."""

from __future__ import annotations

import pytest

from raftkv.state.auth.passwords import DUMMY_HASH, hashed, is_right


@pytest.mark.long
def test_only_the_correct_password_matches_its_hash() -> None:
    kept = hashed("gehe1m", salt=b"0" * 16)

    assert is_right("gehe1m", kept)
    assert not is_right("gehe1n", kept)
    assert "gehe1m" not in kept
    assert kept != hashed("gehe1m", salt=b"1" * 16)


@pytest.mark.parametrize("kept", ["", DUMMY_HASH, "scrypt$1$2", "bcrypt$16384$8$1$AAAA$AAAA", "scrypt$3$8$1$AAAA$AAAA"])
def test_no_password_matches_a_user_without_one(kept: str) -> None:
    assert not is_right("", kept)
    assert not is_right("x", kept)
