"""Defines a generator type for long operations, which yields after each step and finally returns the result."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any, TypeVar

T = TypeVar("T")
Steps = Generator[Any, None, T]
"""A generator of this type only yields so that other work can run in between, so the yielded values have no meaning."""


def result_of(steps: Generator[object, None, T]) -> T:
    """Run all steps of a generator without a break, and return the generator's result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
