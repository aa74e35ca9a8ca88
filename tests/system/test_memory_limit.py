"""Reads the memory limit from directories that look like those of cgroups."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from raftkv.system.memory_limit import memory_limit_bytes

HOST = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
V1, V2 = "cgroup cgroup rw,cpu,memory", "cgroup2 cgroup2 rw"
V1_MAX = "9223372036854771712"
CASES = {
    "v2": (V2, "/", "0::/a/b", {"a/b/memory.max": "700", "a/memory.max": "900", "c/memory.max": "1"}, 700),
    "v2 parent": (V2, "/", "0::/a/b:c", {"a/b:c/memory.max": "max", "a/memory.max": "900"}, 900),
    "v2 container": (V2, "/", "0::/", {"memory.max": "700"}, 700),
    "v2 unlimited": (V2, "/", "0::/a", {"a/memory.max": "max"}, HOST),
    "v2 outside": (V2, "/", "0::/../a", {"memory.max": "700"}, HOST),
    "v1 parent": (
        V1,
        "/",
        "4:cpu,memory:/a/b\n0::/",
        {"a/b/memory.limit_in_bytes": V1_MAX, "a/memory.limit_in_bytes": "900"},
        900,
    ),
    "v1 container": (V1, "/docker/a", "4:memory:/docker/a", {"memory.limit_in_bytes": "700"}, 700),
    "v1 hidden parent": (V1, "/a", "4:memory:/a", {"memory.stat": "rss 1\nhierarchical_memory_limit 900"}, 900),
    "v1 unlimited": (V1, "/", "4:memory:/", {"memory.limit_in_bytes": V1_MAX}, HOST),
    "v1 other controller": (V1, "/", "4:pids:/a", {"a/memory.limit_in_bytes": "700"}, HOST),
    "malformed": (V2, "/", "\nwhat\n0::/", {"memory.max": "-1"}, HOST),
}


@pytest.mark.parametrize("case", CASES)
def test_the_lowest_limit_of_a_cgroup_and_its_ancestors_counts(tmp_path: Path, case: str) -> None:
    kind, root, groups, files, expected = CASES[case]
    (tmp_path / "cgroup").write_text(groups)
    (tmp_path / "mountinfo").write_text(f"41 36 0:37 {root} {tmp_path}/my\\040groups rw shared:4 - {kind}\n")
    for name, text in files.items():
        path = tmp_path / "my groups" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{text}\n")

    assert memory_limit_bytes(tmp_path) == expected


def test_without_cgroups_the_limit_is_the_memory_of_the_host(tmp_path: Path) -> None:
    assert memory_limit_bytes(tmp_path) == HOST
