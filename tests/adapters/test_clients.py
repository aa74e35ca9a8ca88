"""The settings of adapters, and their clients.

An adapter makes raftkv the backend of a framework, such as Django's cache. `node` is the address of a one-node
cluster.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import raftkv
from raftkv.adapters.clients import Store
from tests.support import PROGRAM_S

PRELOADED = """
import os, sys
from limits import parse, storage, strategies
import raftkv.adapters.rate_limits
from raftkv.adapters.django.cache import RaftkvCache

cache = RaftkvCache("", {"OPTIONS": {"client": "store.kv"}})
limiter = strategies.FixedWindowRateLimiter(storage.storage_from_string("raftkv://", client="store.kv"))
cache.set("count", 0)
for _ in range(3):
    if os.fork() == 0:
        for _ in range(10):
            if limiter.hit(parse("20/hour")):
                cache.incr("count")
        sys.exit()
print([os.wait()[1] for _ in range(3)], cache.get("count"))
sys.modules["store"].kv.close()
"""


@pytest.mark.parametrize(
    ("options", "complaint"),
    [
        ({"MAX_ENTRIES": 5}, "no option 'MAX_ENTRIES'; allowed: client, prefix, endpoints"),
        ({"prefix": ""}, "allowed: text that ends with '/'"),
        ({"client": "a.b", "user": "ann"}, "client cannot be combined with user"),
        ({"client": "raftkv.missing"}, "client 'raftkv.missing' cannot be imported"),
        ({"client": "raftkv.connect"}, "allowed: a result of raftkv.connect or raftkv.member"),
        ({"endpoints": "localhost"}, "lacks a port"),
    ],
)
def test_a_wrong_option_is_named(options: dict[str, Any], complaint: str) -> None:
    with pytest.raises(raftkv.ConfigError, match=complaint):
        _ = Store(options, prefix="a/").kv


@pytest.mark.long
def test_adapters_with_the_same_arguments_share_one_client(node: str) -> None:
    first, second = (Store({"endpoints": [node]}, prefix=prefix) for prefix in ("a/", "b/"))

    assert first.kv is second.kv
    assert first.kv is not Store({"endpoints": [node], "timeout": 9}, prefix="a/").kv


@pytest.mark.long
def test_forked_workers_share_a_cache_and_a_limit_on_a_member(tmp_path: Path) -> None:
    (tmp_path / "store.py").write_text("import raftkv\nkv = raftkv.member('data', linger=0, timeout=60)\n")

    command = [sys.executable, "-c", PRELOADED]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PROGRAM_S)

    assert done.stdout == "[0, 0, 0] 20\n", done.stderr
