"""A member compacts its history without an operator.

It is an embedded member, which an application starts with `raftkv.member`. `home` is the member's directory.
"""

from __future__ import annotations

from pathlib import Path

import pytest

import raftkv
from tests.support import wait_for

QUOTA = "--quota-backend-bytes=4MB"
VALUE = "x" * 100_000


def is_compacted(kv: raftkv.Client, revision: int) -> bool:
    try:
        kv.get("report", revision=revision)
    except raftkv.Compacted:
        return True
    return False


def is_written(kv: raftkv.Client) -> bool:
    try:
        kv.put("report", VALUE)
    except raftkv.ResourceExhausted:
        return False
    return True


@pytest.mark.long
def test_a_member_compacts_before_its_history_fills_the_quota(home: Path) -> None:
    with raftkv.member(home, linger=0, flags=[QUOTA]) as kv:
        revisions = [kv.put("report", VALUE).revision for _ in range(15)]

        wait_for(lambda: is_compacted(kv, revisions[0]), "compaction")

        assert kv.require("report").text == VALUE


@pytest.mark.long
@pytest.mark.parametrize("flag", ["--auto-compaction-retention=0", "--limit-history=false"])
def test_a_member_that_was_told_to_keep_all_history_recovers_without_that_flag(home: Path, flag: str) -> None:
    with raftkv.member(home, linger=0, flags=[QUOTA, flag]) as kv:
        first = kv.put("report", VALUE).revision
        wait_for(lambda: not is_written(kv), "full database")
        assert not is_compacted(kv, first)

    with raftkv.member(home, linger=0, flags=[QUOTA]) as kv:
        wait_for(lambda: is_written(kv), "free space")
