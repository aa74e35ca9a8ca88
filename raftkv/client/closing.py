"""Base classes that make the client's objects context managers and iterators, for threads and for asyncio."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterator
from types import TracebackType
from typing import Self, TypeVar

from raftkv.errors import Cancelled

T = TypeVar("T")


class Closing(ABC):
    """An object that is closed at the end of its `with` block."""

    @abstractmethod
    def close(self) -> None: ...

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


class AsyncClosing(ABC):
    """An object that is closed at the end of its `async with` block."""

    @abstractmethod
    async def close(self) -> None: ...

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()


class Feed(Closing, Iterator[T]):
    """An iterator that waits for each item with `next`, and ends when it is closed."""

    _closed = False

    @abstractmethod
    def next(self) -> T: ...

    def _has_unread(self) -> bool:
        """Whether there are items that are still returned after `close`."""
        return False

    def __next__(self) -> T:
        if self._closed and not self._has_unread():
            raise StopIteration
        try:
            return self.next()
        except Cancelled:
            if self._closed:
                raise StopIteration from None
            raise


class AsyncFeed(AsyncClosing, AsyncIterator[T]):
    """A `Feed` for asyncio."""

    _closed = False

    @abstractmethod
    async def next(self) -> T: ...

    def _has_unread(self) -> bool:
        return False

    async def __anext__(self) -> T:
        if self._closed and not self._has_unread():
            raise StopAsyncIteration
        try:
            return await self.next()
        except Cancelled:
            if self._closed:
                raise StopAsyncIteration from None
            raise
