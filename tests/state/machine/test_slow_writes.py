"""Which writes are logged as slow, and who is named.

`raftkv.state.machine.slow_writes` defines *costly*.
"""

import logging

import pytest

from raftkv.pb.store_pb2 import Command
from raftkv.state.auth import Caller
from raftkv.state.machine import slow_writes
from raftkv.state.machine.slow_writes import SlowWrites
from tests.state.machine.support import Clock, delete, put

COMPARISON = Command(
    txn={
        "compare": [{"key": b"s/", "range_end": b"s0"}],
        "success": [{"request_put": {"key": b"k", "value": b"secret"}}],
    }
)


class Rig:
    def __init__(self):
        self.clock, self.cpu_clock = Clock(), Clock()
        self.writes = SlowWrites(self.clock, self.cpu_clock)
        self.writes.limit_s = 0.1

    def steps(self, command, times_s, user="shop"):
        """`times_s` has the duration and the CPU time of each step."""
        self.writes.begin()
        for number, (took_s, cpu_s) in enumerate(times_s):
            if number:
                yield
            self.clock.now_s += took_s
            self.cpu_clock.now_s += cpu_s
        self.writes.end(command, Caller(user))

    def run(self, *commands, pause_s=0.0):
        for _ in self.writes.timed(step for steps in commands for step in steps):
            self.clock.now_s += pause_s
            self.cpu_clock.now_s += pause_s


@pytest.fixture
def rig(caplog):
    caplog.set_level(logging.INFO, "raftkv.state")
    return Rig()


def test_a_costly_write_is_logged_with_its_range_and_user_but_no_value(rig, caplog):
    rig.run(rig.steps(COMPARISON, [(0.08, 0.06)] * 3))

    assert caplog.messages == ["slow write: txn on ['s/', 's0') by user 'shop' took 240 ms to apply"]
    assert (rig.writes.costly.count, rig.writes.delayed.count) == (1, 0)


def test_a_write_that_has_waited_for_the_host_names_no_user(rig, caplog):
    rig.run(rig.steps(put(b"k"), [(0.09, 0.09)]), rig.steps(COMPARISON, [(2.0, 0.05)]))

    assert caplog.messages == [
        "slow write: txn took 2.00 s to apply, but only 50 ms of CPU time: the host was busy, or its disk slow"
    ]
    assert (rig.writes.costly.count, rig.writes.delayed.count) == (0, 1)


def test_other_work_does_not_make_a_write_slow(rig, caplog):
    rig.run(*(rig.steps(COMPARISON, [(0.03, 0.03)] * 3) for _ in range(5)), pause_s=1.0)

    assert not caplog.messages


def test_lines_are_limited_in_length_and_stay_one_line(rig, caplog):
    ranges = [{"key": b"\n%d" % number + b"\xff" * 100_000, "range_end": bytes(100_000)} for number in range(100)]

    rig.run(rig.steps(Command(txn={"compare": ranges}), [(1.0, 1.0)], user="\n" * 256))

    (line,) = caplog.messages
    assert len(line) < 2000
    assert line.isprintable()
    assert "and 97 more" in line


def test_lines_are_limited_in_rate_for_each_cause(rig, caplog):
    rig.run(*(rig.steps(COMPARISON, [(0.2, 0.0)]) for _ in range(50)), rig.steps(delete(b"a", b"b"), [(0.2, 0.2)]))
    assert len(caplog.messages) == slow_writes.LINES_MAX + 1
    assert "delete_range on ['a', 'b')" in caplog.messages[-1]

    rig.run(rig.steps(COMPARISON, [(slow_writes.PERIOD_S, 0.0)]))
    assert caplog.messages[-1].endswith("(30 earlier ones were not logged)")
    assert rig.writes.delayed.count == 51
