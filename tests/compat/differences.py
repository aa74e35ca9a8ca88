"""Allowed differences, with their reasons: tests that are not run at all, and tests that pass on etcd and fail on
raftkv.

A listed difference that no longer exists fails the run (``comparison.py``): delete its line.
"""

from __future__ import annotations

BBOLT = "`etcdctl snapshot status` opens a bbolt file, and ours is none"

LEFT_OUT: dict[str, dict[str, str]] = {
    "aetcd": {},
    "etcd3 (Python)": {},
    "etcd3gw": {},
    "etcetra": {
        "tests/test_lock.py::test_lock_ttl": "it and test_lock_ttl_2 allow half a second beyond a TTL, which is our margin",
    },
    "etcd3aio": {},
    "etcd-client-py": {},
    "etcd3 (npm)": {},
    "large events": {},
    "ended calls": {},
    "Django": {},
    "limits": {
        "tests/test_strategy.py::TestSlidingWindow::test_sliding_window_counter_previous_window": (
            "it allows 30 ms for several writes and reads, which a busy host exceeds"
        ),
    },
}
"""By suite: tests that are left out, with their names as the runner takes them."""

EXPECTED: dict[str, dict[str, str]] = {
    "aetcd": {
        "test_maintenance::test_snapshot": BBOLT,
    },
    "etcd3 (Python)": {
        "TestEtcd3::test_snapshot": BBOLT,
    },
    "etcd3gw": {},
    "etcetra": {},
    "etcd3aio": {},
    "etcd-client-py": {},
    "etcd3 (npm)": {},
    "large events": {},
    "ended calls": {},
    "Django": {},
    "limits": {},
}
"""By suite: tests that pass on etcd and not on raftkv."""
