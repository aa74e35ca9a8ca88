"""The public names, for the site and for the reference in the checkout."""

from __future__ import annotations

import re
from pathlib import Path

import raftkv

DOCS = Path(__file__).parents[1]
OTHER_SUBJECTS = {
    "fixtures": ["raftkv.testing"],
    "adapters": [
        "raftkv.adapters.django.cache.RaftkvCache",
        "raftkv.adapters.django.tasks.RaftkvBackend",
        "raftkv.adapters.rate_limits.RaftkvStorage",
    ],
    "Raft core": ["raftkv.raft"],
    "log storage": ["raftkv.storage"],
    "linearizability": ["raftkv.lab.linearizability"],
}
"""The pages of the API reference that follow those of the table in api.md."""
INTERNAL_MEMBERS = {"__init__", "__new__", "client", "finish", "inner", "only_user", "write", "write_done"}
INTERNAL_BY_CLASS = {"Attempt": {"commit", "find"}, "Client": {"sender"}, "Schedule": {"id_of"}}


def api_subjects() -> dict[str, list[str]]:
    """Return the full names that each page of the API reference describes."""
    subjects = {}
    for line in re.findall(r"(?m)^\| .*", (DOCS / "api.md").read_text())[1:]:
        subject, *cells = line.split("|")[1:4]
        subjects[subject.strip()] = [
            f"{module}.{name}"
            for module, cell in zip(("raftkv", "raftkv.aio"), cells, strict=True)
            for name in re.findall(r"`(\w+)`", cell)
        ]
    return subjects | OTHER_SUBJECTS


def internal_members(cls: type) -> set[str]:
    """Return the members to hide. Those of an asyncio class are public only if its blocking twin has them."""
    twin = getattr(raftkv, cls.__name__.removeprefix("Async"), cls)
    return INTERNAL_MEMBERS | INTERNAL_BY_CLASS.get(twin.__name__, set()) | set(dir(cls)) - set(dir(twin))
