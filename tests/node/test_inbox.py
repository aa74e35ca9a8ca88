"""The inbox, a queue of events from any thread to the event loop: no event is lost, and a burst costs one wake-up."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

from raftkv.node.inbox import Inbox
from tests.support import eventually


class Reader:
    """Takes everything whenever it is woken."""

    def __init__(self) -> None:
        self.taken: list[Any] = []
        self.wake_ups = 0
        self.inbox = Inbox(asyncio.get_running_loop(), self._take_all)

    def _take_all(self) -> None:
        self.wake_ups += 1
        while (event := self.inbox.take()) is not None:
            self.taken.append(event)


async def test_many_events_need_one_wake_up() -> None:
    reader = Reader()
    for number in range(100):
        reader.inbox.post(number)

    await eventually(lambda: reader.taken)

    assert reader.taken == list(range(100))
    assert reader.wake_ups == 1


async def test_posting_an_event_does_not_process_it_at_once() -> None:
    reader = Reader()
    reader.inbox.post("event")

    assert reader.taken == []


async def test_events_posted_during_processing_are_processed() -> None:
    taken: list[int] = []

    def take() -> None:
        while (event := inbox.take()) is not None:
            taken.append(event)
            if event < 3:
                inbox.post(event + 1)

    inbox = Inbox(asyncio.get_running_loop(), take)
    inbox.post(1)

    await eventually(lambda: taken == [1, 2, 3])


async def test_unread_events_are_kept() -> None:
    taken: list[int] = []

    def take_one() -> None:
        if (event := inbox.take()) is not None:
            taken.append(event)
            inbox.wake()

    inbox = Inbox(asyncio.get_running_loop(), take_one)
    inbox.post(1)
    inbox.post(2)

    await eventually(lambda: taken == [1, 2])


async def test_an_event_that_is_delivered_on_an_idle_loop_is_processed_at_once() -> None:
    reader = Reader()

    reader.inbox.deliver("event")

    assert reader.taken == ["event"]


async def test_an_event_delivered_during_processing_is_processed_afterwards() -> None:
    seen: list[str] = []

    def take() -> None:
        while (event := inbox.take()) is not None:
            seen.append(f"begin {event}")
            if event == 1:
                inbox.deliver(2)
            seen.append(f"end {event}")

    inbox = Inbox(asyncio.get_running_loop(), take)
    inbox.deliver(1)

    assert seen == ["begin 1", "end 1", "begin 2", "end 2"]


async def test_several_wake_ups_cause_one_call() -> None:
    reader = Reader()
    reader.inbox.wake()
    reader.inbox.wake()

    await eventually(lambda: reader.wake_ups)

    assert reader.wake_ups == 1


async def test_events_of_concurrent_threads_are_complete_and_in_order() -> None:
    reader = Reader()
    count, writers = 2_000, 4

    def post_all(writer: int) -> None:
        for number in range(count):
            reader.inbox.post((writer, number))

    threads = [threading.Thread(target=post_all, args=(writer,)) for writer in range(writers)]
    for thread in threads:
        thread.start()
    await eventually(lambda: len(reader.taken) == count * writers)
    for thread in threads:
        thread.join()

    for writer in range(writers):
        assert [number for who, number in reader.taken if who == writer] == list(range(count))
