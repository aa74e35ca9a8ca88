"""A lasting flood of writes is refused. Bursts and other connections are not.

*Admission* is the check that refuses writes at their arrival while the node is overloaded.
"""

from __future__ import annotations

from collections import Counter

import pytest

from raftkv.node.requests.admission import BURST_COMMANDS, OVERLOAD_S, WAIT_S, Admission

RATE = 10_000


class Model:
    """A node at which `RATE` writes of the connection `flood` can end per second."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.admission = Admission(lambda: +self.counts)
        self.now_s = 1000.0

    def run(self, seconds: float, *, offered: float, has_leader: bool = True) -> None:
        for _ in range(round(100 * seconds)):
            self.now_s += 0.01
            self.admission.tick(self.now_s, count=self.counts.total(), is_electing=not has_leader)
            self.counts["flood"] += sum(self.admission.admit("flood") for _ in range(int(offered / 100)))
            ended = min(self.counts["flood"], RATE // 100) if has_leader else 0
            self.counts["flood"] -= ended
            self.admission.ended(ended)


def test_a_lasting_flood_gets_a_short_queue() -> None:
    model = Model()

    model.run(3, offered=3 * RATE)

    assert model.counts["flood"] == pytest.approx(RATE * WAIT_S, rel=0.1)
    assert model.admission.refused_count == pytest.approx(6 * RATE, rel=0.1)


def test_other_connections_are_accepted_beside_a_flood() -> None:
    model = Model()

    model.run(1, offered=3 * RATE)

    assert not model.admission.admit("flood")
    assert all(model.admission.admit("other") for _ in range(100))


def test_the_overload_ends_after_the_flood() -> None:
    model = Model()
    model.run(3, offered=3 * RATE)

    model.run(OVERLOAD_S + 0.1, offered=RATE / 2)

    assert not model.admission.is_overloaded


def test_a_burst_is_accepted() -> None:
    model = Model()

    model.run(0.1, offered=20 * RATE)
    model.run(3, offered=0)

    assert model.admission.refused_count == 0


def test_a_stall_with_few_writes_is_an_overload_only_if_one_times_out() -> None:
    admission = Admission(dict)
    for now_s in range(10):
        admission.tick(now_s, count=BURST_COMMANDS, is_electing=False)
    assert not admission.is_overloaded

    admission.expired()
    admission.tick(10, count=BURST_COMMANDS, is_electing=False)

    assert admission.is_overloaded


def test_a_wait_for_an_election_is_no_overload() -> None:
    model = Model()

    model.run(3, offered=RATE, has_leader=False)

    assert model.admission.refused_count == 0
