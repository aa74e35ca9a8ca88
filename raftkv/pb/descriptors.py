"""Reads descriptors in the same way in all supported versions of protobuf."""

from __future__ import annotations

from typing import Any


def is_repeated(field: Any) -> bool:
    """Return whether a field is repeated. Protobuf 5 has only `label`, and protobuf 7 only `is_repeated`."""
    return bool(field.is_repeated if hasattr(field, "is_repeated") else field.label == field.LABEL_REPEATED)
