"""Memory used for the tokens of clients."""

from __future__ import annotations

import tracemalloc
from types import SimpleNamespace

import pytest

from raftkv.server.auth.access import Access
from raftkv.server.auth.authentication import Authenticator
from raftkv.state.auth import UserTable
from raftkv.state.auth.tokens import Tokens


@pytest.mark.long
def test_invalid_tokens_are_not_cached() -> None:
    users, tokens = UserTable(is_on=True), Tokens()
    authenticator = Authenticator(None, users=lambda: users, tokens=lambda: tokens)

    tracemalloc.start()
    for number in range(500):
        shown = (("token", f"{number:060000}"),)
        assert authenticator.find(SimpleNamespace(metadata=shown, identity=None), Access.BY_KEYS) is None
    kept_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert kept_bytes < 1_000_000
