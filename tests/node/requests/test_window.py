"""Requests wait for a batch on a busy node and on a short link, but not on a link that is merely long.

The *window* is the number of batches that may be in flight. A link is *short* or *long* by its round trip.
"""

import pytest

from raftkv.node.requests.proposals import Proposals
from raftkv.node.requests.reads import Reads
from raftkv.node.requests.window import PERIOD_S, SIZE_MAX, Window
from tests.node.requests.test_proposals import submitted
from tests.node.requests.test_reads import added


class Clock:
    now = 0.0

    def __call__(self):
        return self.now


def after_batches(*times_s):
    clock = Clock()
    window = Window(least=2, cost_s=0.001, clock=clock)
    for time_s in times_s:
        sent_at = window.sent(1)
        clock.now += time_s
        window.answered(sent_at)
    return window, clock


@pytest.mark.parametrize(("times_s", "size"), [([], 2), ([0.001, 0.5], 2), ([0.03, 0.0205], 20), ([1], SIZE_MAX)])
def test_the_fastest_batch_decides_the_size(times_s, size):
    assert after_batches(*times_s)[0].size == size


def test_the_window_is_narrow_while_batches_wait_for_a_processor():
    starved = [0.0105, *[0.04] * 10]

    assert after_batches(*starved)[0].size == 2
    assert after_batches(*starved, *[0.012] * 10)[0].size == 10


def test_the_window_follows_a_link_that_has_become_longer():
    assert after_batches(0.001, *[PERIOD_S / 100] * 300)[0].size == SIZE_MAX


@pytest.mark.parametrize("flood", [(100_000, 0), (1, 1 << 20)], ids=["requests", "bytes"])
def test_a_flood_narrows_the_window_for_at_most_a_second(flood):
    window, clock = after_batches(0.1)

    window.sent(*flood)
    assert window.size == 2
    clock.now += 1
    assert window.size == SIZE_MAX


async def test_reads_and_writes_on_a_long_link_do_not_wait_for_earlier_ones():
    clock = Clock()
    reads, writes = Reads(first_context=1, clock=clock), Proposals(7, 3, clock=clock)

    def send():
        added(reads), submitted(writes, b"k")
        return reads.next_round() is not None, writes.next_proposal() is not None

    send()
    clock.now += 0.1
    reads.answered(1, 5), writes.resolve(1, ["A"])

    assert [send() for _ in range(SIZE_MAX + 1)] == [(True, True)] * SIZE_MAX + [(False, False)]
