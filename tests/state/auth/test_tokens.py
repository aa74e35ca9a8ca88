"""Tokens are found by their digests, renewed by use, and expire by the clock of the log.

An *advance* is a log entry that moves the replicated clock of leases forward.
"""

from __future__ import annotations

import random

import pytest

from raftkv.state.auth import Caller, tokens
from raftkv.state.auth.tokens import Token, Tokens

BOB, EVE = Caller("bob", 5), Caller("eve", 6)


def test_a_token_expires_one_ttl_after_its_last_use() -> None:
    held = Tokens()
    held.add(b"used", BOB, ttl_ms=1000, now_ms=0)
    held.add(b"idle", BOB, ttl_ms=1000, now_ms=0)

    held.use([b"used", b"unknown"], 900)
    held.expire(1000)
    assert held.find(b"idle") == BOB
    held.expire(1500)

    assert (held.find(b"used"), held.find(b"idle")) == (BOB, None)
    held.expire(5000)
    assert not len(held)


def test_the_clock_advances_often_only_while_there_are_tokens_with_a_short_ttl() -> None:
    """Each advance is a log entry, and client sessions keep the clock running without any token."""
    held = Tokens()
    held.add(b"short", BOB, ttl_ms=1000, now_ms=0)
    assert held.clock_every_ms <= 250

    held.clear()

    assert held.clock_every_ms == tokens.CLOCK_EVERY_MS


def test_a_new_token_over_the_limit_replaces_the_users_least_recently_used_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tokens, "TOKENS_PER_USER_MAX", 2)
    held = Tokens()
    held.add(b"eve", EVE, ttl_ms=1000, now_ms=0)
    for now_ms, digest in enumerate((b"1", b"2")):
        held.add(digest, BOB, ttl_ms=1000, now_ms=now_ms)
    held.use([b"1"], 5)

    held.add(b"3", BOB, ttl_ms=1000, now_ms=6)

    assert [held.find(one) for one in (b"eve", b"1", b"2", b"3")] == [EVE, BOB, None, BOB]


def test_at_the_limit_of_all_tokens_the_user_who_has_most_loses_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tokens, "TOKENS_MAX", 4)
    held = Tokens()
    held.add(b"old", EVE, ttl_ms=1000, now_ms=0)

    for now_ms in range(1, 10):
        held.add(b"%d" % now_ms, BOB, ttl_ms=1000, now_ms=now_ms)
    held.add(b"new", EVE, ttl_ms=1000, now_ms=10)

    assert [digest for digest, token in held.take_changed() if token] == [b"8", b"9", b"new", b"old"]


def test_changed_tokens_are_reported_once_and_survive_encoding() -> None:
    held = Tokens()
    held.add(b"1", BOB, ttl_ms=1000, now_ms=3)
    held.add(b"2", EVE, ttl_ms=1000, now_ms=3)
    held.forget_user("eve")

    changed = dict(held.take_changed())

    assert changed[b"2"] is None
    assert changed[b"1"] is not None
    assert Token.decode(changed[b"1"].encode()) == changed[b"1"]
    assert held.take_changed() == []


@pytest.mark.parametrize("seed", range(20))
def test_the_least_recently_used_token_is_always_the_one_replaced(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Among equally old tokens the digest decides, so that all members replace the same one."""
    monkeypatch.setattr(tokens, "TOKENS_PER_USER_MAX", 5)
    rng = random.Random(seed)
    held, plain = Tokens(), {}
    for now_ms in range(300):
        digest, caller = b"%d" % rng.randrange(1000), rng.choice((BOB, EVE))
        match rng.randrange(4):
            case 0 | 1 if digest not in plain:
                his = [(used, one) for one, (owner, used) in plain.items() if owner == caller]
                if len(his) == 5:
                    del plain[min(his)[1]]
                plain[digest] = caller, now_ms // 3
                held.add(digest, caller, ttl_ms=40, now_ms=now_ms // 3)
            case 2 if plain:
                used = rng.choice(sorted(plain))
                plain[used] = plain[used][0], now_ms // 3
                held.use([used], now_ms // 3)
            case 3:
                plain = {one: (owner, used) for one, (owner, used) in plain.items() if used + 50 > now_ms // 3}
                held.expire(now_ms // 3)

        assert {one: held.find(one) for one in plain} == {one: owner for one, (owner, _) in plain.items()}
        assert len(held) == len(plain)
