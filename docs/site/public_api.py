"""The public names, for the site and for the reference in the checkout."""

from __future__ import annotations

import inspect
import pkgutil
import re
import tomllib
from pathlib import Path
from types import ModuleType

DOCS = Path(__file__).parents[1]
OTHER_SUBJECTS = {
    "fixtures": ["raftkv.testing"],
    "tracing": ["raftkv.otel"],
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
LOW_LEVEL = tomllib.loads(Path(__file__).with_name("low_level.toml").read_text())
ALIASES = {
    "durations": "Duration",
    "net.client_tls": "Pem",
    "client.connecting": "Channels",
    "client.calls": "Key Value Old Sort",
    "client.bulk": "Rows",
    "client.maintenance": "Target",
    "client.watches.watch_cursor": "Only",
    "client.watches.mirroring": "Codec OnChange OnError",
    "client.scheduling.periods": "Period Missed",
    "client.scheduling.every": "OnCrash",
    "client.scheduling.job_listing": "JobState",
}
"""The type aliases that `raftkv` exports, by the module that defines them."""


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


def aliases() -> dict[str, str]:
    """Return the definition of each type alias, by its full name."""
    sources = {module: inspect.getsource(pkgutil.resolve_name(f"raftkv.{module}")) for module in ALIASES}
    return {
        f"raftkv.{name}": re.search(rf"(?m)^ *({name} = .*)", sources[module])[1]
        for module, names in ALIASES.items()
        for name in names.split()
    }


def public_names(module: ModuleType) -> list[str]:
    return list(LOW_LEVEL.get(module.__name__, module.__all__))


def hidden_members(cls: type) -> set[str]:
    """Return the members of a class of the low-level API that are internal, although their names have no underscore."""
    package = ".".join(cls.__module__.split(".")[:2])
    if package in LOW_LEVEL:
        members = {*dir(cls), *(name for base in cls.__mro__ for name in declared_attributes(base))}
        return {name for name in members if name[0] != "_"} - set(LOW_LEVEL[package][cls.__name__].split())
    return set()


def declared_attributes(cls: type) -> list[str]:
    return [*inspect.get_annotations(cls), *documented_attributes(cls)]


def documented_attributes(cls: type) -> dict[str, str]:
    section = inspect.cleandoc(cls.__doc__ or "").partition("Attributes:\n")[2].partition("\n\n")[0]
    return {name: " ".join(text.split()) for name, text in re.findall(r"(?m)^ {4}(\w+): (.*(?:\n {8}.*)*)", section)}
