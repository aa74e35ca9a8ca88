"""The state of some keys, followed by its changes.

snapshot at revision N ─► watch after N ─► … history was compacted ─► new snapshot, returned as differences

A *snapshot* is here a read of all followed keys. `finished` runs a coroutine that never suspends on the calling thread,
and `settled` awaits a result only if it is awaitable (`threads/forwarding.py`). `countdown` returns a function for the
time that is left.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, Protocol

from raftkv.client import calls
from raftkv.client.calls import Key, to_bytes
from raftkv.client.closing import AsyncFeed, Closing
from raftkv.client.limits import checked_wait_limit
from raftkv.client.pages import Pages
from raftkv.client.sending import SendingClient, mark_error_retrieved
from raftkv.client.threads.forwarding import finished, forwarded_property, settled, with_docstring_of
from raftkv.client.threads.loop_calls import countdown
from raftkv.client.transport.engine import Engine
from raftkv.client.values import KeyValue
from raftkv.client.watches.watch_cursor import WatchBatch, WatchEvent
from raftkv.client.watches.watching import AsyncWatch, Watch
from raftkv.durations import Duration
from raftkv.errors import Cancelled, Compacted, ConfigError, DeadlineExceeded, Outcome

Found = tuple[int, list[KeyValue]]
"""The revision of the read, and all keys at this revision."""


class FollowingClient(SendingClient, Protocol):
    """The methods of a client that are needed to watch keys."""

    @property
    def watch(self) -> Callable[..., Any]: ...


class AsyncFollow(AsyncFeed[WatchBatch]):
    """The result of `AsyncClient.follow`. Only one task may use this object at a time, but any task may call `close`."""

    def __init__(self, client: FollowingClient, where: dict[str, Any], revision: int, timeout: float) -> None:
        self._client = client
        self._where = where
        self._timeout = timeout
        self._followed = FollowedState(revision)
        self._reading = StateReading(where, timeout)
        self._watch: AsyncWatch | Watch | None = None
        """A blocking `Watch` if the client is blocking. `Follow` then runs this class's coroutines in the calling
        thread.
        """

    @property
    def state(self) -> dict[bytes, KeyValue]:
        """All followed keys, including the changes of the last returned batch. Do not change this dictionary."""
        return self._followed.state

    @property
    def revision(self) -> int:
        """Revision of the last returned batch. To continue after it later, pass it to `follow(revision=…)`."""
        return self._followed.revision

    async def next(self, *, timeout: Duration | None = None) -> WatchBatch:
        """Wait for the next batch, at most `timeout` seconds. If a call times out, the next call continues at the same
        position, so no batch is missed.

        Raises:
            DeadlineExceeded: there was no batch in time, or no server has answered a read within the timeout that was
                passed to `follow`.
            Cancelled: this object or its client is closed.
        """
        left_s = countdown(checked_wait_limit(timeout))
        while True:
            if self._watch is None:
                batch = await self._read(timeout, left_s)
                if self._closed:  # `close` was called before the watch was created.
                    await self.close()
                if batch is not None:
                    return batch
            assert self._watch is not None
            try:
                return self._followed.take(await settled(self._watch.next(timeout=left_s())))
            except Compacted:
                self._watch = None
                self._followed.is_lost = True

    async def close(self) -> None:
        """Stop following. After `close`, iterations over this object end. This method can be called several times."""
        self._closed = True
        if self._watch is not None:
            await settled(self._watch.close())

    async def _read(self, timeout: Duration | None, left_s: Callable[[], float | None]) -> WatchBatch | None:
        state = self._followed
        while True:
            if self._closed:
                raise Cancelled("the follow is closed")
            try:
                revision, items = await self._client._sender.run(
                    lambda engine: self._reading.wait(engine, state.read_at, left_s()), timeout
                )
                break
            except Compacted:
                state.is_lost = True
        batch = state.begin(revision, items)
        self._watch = self._client.watch(**_watched(self._where), revision=state.revision + 1, timeout=self._timeout)
        return batch

    def _has_unread(self) -> bool:
        return True  # `next` returns what its watch has received, and then raises Cancelled.

    def __repr__(self) -> str:
        return f"<raftkv follow of {_text(self._where)}: {len(self.state)} keys at revision {self.revision}>"


class Follow(Closing, Iterator[WatchBatch]):
    """The result of `Client.follow`. Only one thread may use this object at a time, but any thread may call `close`."""

    def __init__(self, client: FollowingClient, where: dict[str, Any], revision: int, timeout: float) -> None:
        self._inner = AsyncFollow(client, where, revision, timeout)

    state: Final[dict[bytes, KeyValue]] = forwarded_property(AsyncFollow.state)
    revision: Final[int] = forwarded_property(AsyncFollow.revision)

    @with_docstring_of(AsyncFollow.next)
    def next(self, *, timeout: Duration | None = None) -> WatchBatch:
        return finished(self._inner.next(timeout=timeout))

    @with_docstring_of(AsyncFollow.close)
    def close(self) -> None:
        finished(self._inner.close())

    def __next__(self) -> WatchBatch:
        try:
            return finished(self._inner.__anext__())
        except StopAsyncIteration:
            raise StopIteration from None

    def __repr__(self) -> str:
        return repr(self._inner)


class StateReading:
    """Reads a range in a background task. If a caller times out, the next call gets the result. Use it only on the
    client's event loop.

    Args:
        where: arguments of `range` that select the keys.
        timeout: seconds for each page.
    """

    def __init__(self, where: dict[str, Any], timeout: float) -> None:
        self._where = where
        self._timeout = timeout
        self._engine: Engine | None = None
        self._task: asyncio.Task[Found] | None = None

    async def wait(self, engine: Engine, revision: int, timeout: float | None) -> Found:
        """Return the keys at the given revision (0: the current revision). The method starts a new read, unless another
        read is in progress.

        Raises:
            DeadlineExceeded: the read was not finished in time, and continues in the background.
            RequestError: the read was rejected, or no server has answered in time.
        """
        limit = checked_wait_limit(timeout)
        task = self._task
        if task is None or self._engine is not engine:  # In a forked child, the old task cannot continue.
            task = self._task = asyncio.get_running_loop().create_task(self._read(engine, revision))
            task.add_done_callback(mark_error_retrieved)
            self._engine = engine
        await asyncio.wait((task,), timeout=limit or None)  # Zero waits for the server's response.
        if not task.done():
            raise DeadlineExceeded(f"the keys were not read within {timeout:g} s", outcome=Outcome.NOT_APPLIED)
        self._task = None
        return task.result()

    async def _read(self, engine: Engine, revision: int) -> Found:
        pages = Pages(calls.range_request(**self._where, revision=revision))
        items: list[KeyValue] = []
        while not pages.is_done:
            items += await pages.read(lambda page: engine.perform(page, self._timeout))
        return pages.revision, items


class FollowedState:
    """A local copy of some keys at `revision`, which is updated from snapshots and changes. This class does no I/O.

    Attributes:
        state: maps each key to its current item.
        revision: the state includes all changes up to this revision; 0: nothing was read yet.
        is_lost: the history after `revision` was compacted, so a new snapshot is needed.
    """

    def __init__(self, revision: int) -> None:
        self.state: dict[bytes, KeyValue] = {}
        self.revision = revision
        self.is_lost = False
        self._is_known_to_caller = revision > 0

    @property
    def read_at(self) -> int:
        """The revision at which to read all keys; 0: the current revision."""
        return 0 if self.is_lost else self.revision

    def begin(self, revision: int, items: Sequence[KeyValue]) -> WatchBatch | None:
        """Replace the state with the keys at `revision`. Returns the differences; None if the caller has this state."""
        before, self.state = self.state, {item.key: item for item in items}
        is_known, self._is_known_to_caller = self._is_known_to_caller and not self.is_lost, False
        self.revision, self.is_lost = revision, False
        if is_known:
            return None
        gone = [
            WatchEvent("delete", KeyValue(key, b"", 0, revision, 0), old)
            for key, old in before.items()
            if key not in self.state
        ]
        new = [
            WatchEvent("put", item, before.get(item.key))
            for item in items
            if before.get(item.key) != item  # After a restore, another change can have the same revision.
        ]
        return WatchBatch(revision, (*gone, *new), is_snapshot=True)

    def take(self, batch: WatchBatch) -> WatchBatch:
        """Apply a batch of changes."""
        for event in batch:
            if event.kind == "put":
                self.state[event.key] = event.item
            else:
                self.state.pop(event.key, None)
        self.revision = max(self.revision, batch.revision)
        return batch


def followed(key: Key | None, prefix: Key | None) -> dict[str, Any]:
    """Return the arguments of `range` for a key or a prefix. Raises ConfigError unless exactly one is given."""
    if (key is None) == (prefix is None):
        raise ConfigError("follow needs a key, or a prefix")
    return {"prefix": prefix} if key is None else {"start": key, "end": to_bytes(key) + b"\0"}


def _watched(where: dict[str, Any]) -> dict[str, Any]:
    """Convert the arguments of `range` to arguments of `watch`."""
    return {"key" if name == "start" else name: value for name, value in where.items()}


def _text(where: dict[str, Any]) -> str:
    return ", ".join(f"{name}={value!r}" for name, value in where.items())
