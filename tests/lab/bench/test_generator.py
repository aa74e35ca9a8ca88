"""The load generator of `raftkv bench`, whose callers run at full speed or at a fixed rate, in virtual time.

`raftkv.lab.bench.generator` defines *lane*.
"""

import asyncio
import selectors
from types import SimpleNamespace

import pytest

from raftkv.errors import Outcome, Unavailable
from raftkv.lab.bench.generator import Generator, WrongAnswer
from raftkv.lab.bench.result import Figures


class JumpingLoop(asyncio.SelectorEventLoop):
    """Skips the waits. Like epoll, it takes at least a millisecond for each."""

    now_s = 0.0

    def __init__(self):
        selector = selectors.SelectSelector()
        selector.select = self.jump
        super().__init__(selector)

    def jump(self, timeout_s):
        self.now_s += timeout_s and max(timeout_s, 0.001)
        return []

    def time(self):
        return self.now_s


@pytest.fixture
def run(monkeypatch):
    with asyncio.Runner(loop_factory=JumpingLoop) as runner:
        monkeypatch.setattr("raftkv.lab.bench.generator.time", SimpleNamespace(perf_counter=runner.get_loop().time))
        yield runner.run


def call_of_a_store_that_pauses_from_1_to_3_s():
    now_s = asyncio.get_running_loop().time()
    return "get", asyncio.sleep(3 - now_s if 1 <= now_s < 3 else 0)


@pytest.mark.parametrize(("counts_from_due", "p90_s"), [(True, 1), (False, 0)])
def test_a_pause_counts_for_every_call_that_was_due_during_it(run, counts_from_due, p90_s):
    generator = Generator([call_of_a_store_that_pauses_from_1_to_3_s] * 2, rate=50, counts_from_due=counts_from_due)

    run(generator.run(10))

    lap = generator.take_lap()
    assert (lap.total().count, generator.behind_s) == (500, 0)
    assert (lap.total().percentile_s(90), lap.longest_gap_s, lap.longest_lag_s) == pytest.approx(
        (p90_s, 2, 0), abs=0.05
    )


def test_a_run_that_ends_in_a_pause_waits_for_its_calls_and_is_behind(run):
    generator = Generator([call_of_a_store_that_pauses_from_1_to_3_s], rate=50)

    seconds = run(generator.run(2))

    assert (seconds, generator.behind_s) == pytest.approx((3, 1), abs=0.05)


def test_a_rate_above_the_resolution_of_timers_is_reached(run):
    generator = Generator([lambda: ("put", asyncio.sleep(0))] * 50, rate=15_000)

    run(generator.run(0.1))

    assert generator.take_lap().total().count == pytest.approx(1500, abs=15)


def test_a_stop_does_not_wait_for_calls_that_are_due_later(run):
    assert run(Generator([lambda: ("get", asyncio.sleep(0)), lambda: None] * 30, rate=1).run()) == pytest.approx(1)


def test_an_unknown_outcome_is_neither_a_success_nor_a_failure(run):
    async def fail(error):
        raise error

    errors = [
        Unavailable("a", outcome=Outcome.NOT_APPLIED),
        Unavailable("b", outcome=Outcome.UNKNOWN),
        WrongAnswer("c"),
    ]
    generator = Generator([lambda: ("put", fail(errors.pop())) if errors else None])

    run(generator.run())

    puts = generator.take_lap().total()
    assert (puts.count, puts.succeeded) == (3, 0)
    assert puts.errors == {("failed", "a"): 1, ("unknown", "b"): 1, ("wrong", "c"): 1}


def test_a_slow_endpoint_keeps_its_share_and_does_not_delay_the_others(run):
    callers = [call_of_a_store_that_pauses_from_1_to_3_s, lambda: ("healthy", asyncio.sleep(0))] * 2
    generator = Generator(callers, rate=100, lanes=2)

    run(generator.run(10))

    slow, healthy = generator.take_lap().tallies.values()
    assert (slow.count, healthy.count) == (500, 500)
    assert (slow.percentile_s(90), healthy.longest_s) == pytest.approx((1, 0), abs=0.05)


def test_fewer_callers_than_endpoints_reach_the_rate(run):
    generator = Generator([lambda: ("get", asyncio.sleep(0))], rate=100, lanes=3)

    run(generator.run(1))

    assert generator.take_lap().total().count == 100


def test_a_late_answer_counts_in_the_latencies_but_not_in_the_rate(run):
    generator = Generator([lambda: ("get", asyncio.sleep(0.3)), lambda: ("get", asyncio.sleep(5))])

    run(generator.run(1))

    figures = Figures.of(generator.take_lap().total(), generator.load_s)
    assert (figures.per_s, figures.count, figures.longest_ms) == (3, 5, 5000)


def test_a_run_ends_in_time_although_a_turn_of_the_event_loop_takes_longer(run):
    def laborious_call():
        asyncio.get_running_loop().now_s += 0.125
        return "get", asyncio.sleep(0)

    generator = Generator([laborious_call] * 100)

    run(generator.run(1))

    assert generator.load_s == 1
