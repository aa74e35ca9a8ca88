"""The delay before a node repeats a request to the leader: longer each time, and shorter after a refusal."""

from __future__ import annotations

from raftkv.node.requests.retry_timer import RetryTimer


def waits(timer: RetryTimer, count: int) -> list[int]:
    """Ticks between the next `count` moments at which it is time to ask again."""
    found = []
    for _ in range(count):
        ticks = 1
        while not timer.tick():
            ticks += 1
        found.append(ticks)
    return found


def test_the_retry_delay_grows_up_to_a_limit() -> None:
    assert waits(RetryTimer(100), 6) == [100, 200, 400, 800, 800, 800]


def test_a_reset_restores_the_usual_delay() -> None:
    timer = RetryTimer(100)
    waits(timer, 3)

    timer.reset()

    assert waits(timer, 1) == [100]


def test_the_delay_after_refusals_grows_to_the_usual_one() -> None:
    timer = RetryTimer(10)
    found = []
    for _ in range(5):
        timer.refused()
        found += waits(timer, 1)

    assert found == [2, 4, 8, 10, 10]


def test_the_usual_delay_follows_after_a_refusal() -> None:
    timer = RetryTimer(100)
    timer.refused()

    assert waits(timer, 2) == [2, 100]


def test_a_request_is_not_repeated_while_a_large_message_makes_progress() -> None:
    timer = RetryTimer(10)
    timer.tick(9)

    timer.postpone()

    assert waits(timer, 1) == [10]


def test_the_delay_grows_with_the_round_trip() -> None:
    timer = RetryTimer(10)
    timer.set_round_trip(5)

    assert waits(timer, 1) == [30]
