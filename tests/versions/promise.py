"""Compares what two versions promise. `programs/interface.py` and `outputs.py` find it out.

An interface has parts, such as a method, a command or a metric, and each part has a list of facts. A fact that begins
with `NEEDS` is a demand on the caller, so a new one is a break. Any other fact is a promise, so a lost one is a break.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from tests.versions.programs.interface import NEEDS

Interface = dict[str, list[str]]

INTENDED_CHANGES: Final[dict[str, str]] = {
    "raftkv.peer.Profile no longer has keeps_history = 15 of type 8": "the last release does not read it",
}
"""Each break that the next release has on purpose, as `breaks` words it, with its reason. Empty this after a release.

docs/upgrading.md says which changes a release may have, and each one needs a line there.
"""
FIELD: Final = " → "
"""Separates the source of some JSON from the path of a value in it."""
MAPS: Final = (".calls_by_endpoint", ".cluster.nodes", ".errors", ".hashes", ".links", ".troubles")
"""Objects whose keys are data, such as the names of members."""
KINDS: Final = {bool: "a boolean", int: "a number", float: "a number", str: "a text", list: "a list", dict: "an object"}


def breaks(old: Interface, new: Interface) -> Iterator[str]:
    for name, facts in old.items():
        if name in new:
            kept = new[name]
            yield from (f"{name} no longer {one}" for one in facts if one not in kept and not one.startswith(NEEDS))
            yield from (f"{name} now {one}" for one in kept if one not in facts and one.startswith(NEEDS))
        elif FIELD not in name:  # A value can be null, and a list can be empty. The object around it shows a loss.
            yield f"{name} is gone"


def unintended(found: list[str], intended: dict[str, str]) -> list[str]:
    """Return the breaks that are not on the list, and the entries of the list that are outdated."""
    outdated = [f"listed as intended, but not found: {one}" for one in intended if one not in found]
    return [one for one in found if one not in intended] + outdated


def json_parts(source: str, documents: list[Any]) -> Interface:
    """Return the fields of these documents, and the kinds of their values."""
    return {f"{source}{FIELD}{path or '.'}": facts for path, facts in _paths("", documents)}


def _paths(path: str, values: list[Any]) -> Iterator[tuple[str, list[str]]]:
    kinds = sorted({f"is {KINDS[type(value)]}" for value in values if value is not None})
    if not kinds:
        return
    objects = [value for value in values if isinstance(value, dict)]
    items = [item for value in values if isinstance(value, list) for item in value]
    if path.endswith(MAPS):
        items += [item for one in objects for item in one.values()]
        objects = []
    fields = sorted({field for one in objects for field in one})
    if path.endswith(
        ".events[]"
    ):  # The other fields of an event depend on its kind, and are those of the flight record.
        fields = [field for field in fields if all(field in one for one in objects)]
    yield path, [*kinds, *(f"has the field {field}" for field in fields)]
    yield from _paths(f"{path}[]", items)
    for field in fields:
        yield from _paths(f"{path}.{field}", [one.get(field) for one in objects])
