"""A decorator for immutable data classes that must be fast to create, because every request needs several."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TypeVar, dataclass_transform, overload

T = TypeVar("T")


@overload
def immutable(cls: type[T]) -> type[T]: ...
@overload
def immutable(*, kw_only: bool) -> Callable[[type[T]], type[T]]: ...
@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def immutable(cls: type[T] | None = None, *, kw_only: bool = False) -> type[T] | Callable[[type[T]], type[T]]:
    """Like `dataclass(frozen=True, slots=True)`, but only the type checker forbids assignments.

    A frozen dataclass sets each field with a call of `object.__setattr__`, and takes three times as long to create.
    """
    create = dataclass(slots=True, unsafe_hash=True, kw_only=kw_only)
    return create if cls is None else create(cls)
