"""Files that are used on worker threads by tasks that may be cancelled."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path

from raftkv.transport.thread_file import ThreadFile


async def test_a_file_whose_opening_is_cancelled_is_closed_and_deleted(tmp_path: Path) -> None:
    path, may_open, opened = tmp_path / "incoming", threading.Event(), []

    def open_slowly():
        assert may_open.wait(20)
        opened.append(path.open("wb"))
        return opened[0]

    file = ThreadFile(open_slowly)
    using = asyncio.create_task(file.use(lambda opened: opened.write(b"x")))
    await asyncio.sleep(0)
    using.cancel()
    closing = asyncio.create_task(file.close(delete=True))
    await asyncio.sleep(0)
    may_open.set()
    await closing

    assert [one.closed for one in opened] == [True] * len(opened)
    assert not path.exists()


def test_a_file_is_closed_although_the_event_loop_ends(tmp_path: Path) -> None:
    opened = []

    def open_file():
        opened.append((tmp_path / "incoming").open("wb"))
        return opened[0]

    file = ThreadFile(open_file)

    async def write_until_cancelled() -> None:
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            await file.close()

    async def main() -> None:
        writing = asyncio.create_task(write_until_cancelled())
        await asyncio.sleep(0)  # A task that is cancelled before its start never reaches its `finally`.
        await file.use(lambda _: None)
        writing.cancel()

    asyncio.run(main())

    assert [one.closed for one in opened] == [True]
