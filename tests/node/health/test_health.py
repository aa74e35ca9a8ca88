"""The problems that make a node unhealthy, and when they begin and end.

Watchdogs check the disk, the apply thread and the event loop.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.node.health.health import HealthEvaluator, HealthSample, Severity, Watchdogs
from raftkv.node.health.watchdogs import DiskSpace, HealthMonitor, poll_interval_s
from tests.support import eventually

WATCHDOGS = Watchdogs(fsync_s=0.3, apply_s=1.0, loop_s=0.25, disk_free_bytes=1000, recovery_s=10.0)


@pytest.mark.parametrize(
    ("signs", "severity", "reason"),
    [
        (HealthSample(log_write_s=0.31), Severity.STUCK, "the disk has not responded for 0.31 s"),
        (HealthSample(space_check_s=0.5), Severity.STUCK, "the disk has not responded for 0.50 s"),
        (HealthSample(apply_wait_s=1.5), Severity.STUCK, "nothing was applied for 1.50 s"),
        (HealthSample(disk_free_bytes=999), Severity.FULL, "0 MiB are free on the disk"),
    ],
)
def test_each_problem_alone_makes_a_node_unhealthy(signs: HealthSample, severity: Severity, reason: str) -> None:
    health = HealthEvaluator(WATCHDOGS).observe(signs, 1.0)

    assert (health.severity, health.reasons) == (severity, (reason,))


@pytest.mark.parametrize(
    "signs", [HealthSample(), HealthSample(log_write_s=0.3, apply_wait_s=1.0, loop_lag_s=0.2, disk_free_bytes=1000)]
)
def test_a_node_below_all_thresholds_is_healthy(signs: HealthSample) -> None:
    assert HealthEvaluator(WATCHDOGS).observe(signs, 1.0).severity is Severity.WELL


def test_a_disabled_check_reports_nothing() -> None:
    watch = HealthEvaluator(Watchdogs(fsync_s=0, apply_s=0, loop_s=0, disk_free_bytes=0))
    for now in range(10):
        health = watch.observe(HealthSample(log_write_s=9, apply_wait_s=9, loop_lag_s=9, disk_free_bytes=0), now)

    assert health.severity is Severity.WELL


def test_a_single_late_tick_does_not_count() -> None:
    watch = HealthEvaluator(WATCHDOGS)
    late = HealthSample(loop_lag_s=0.3)
    assert [watch.observe(late, now).severity for now in (0.0, 6.0, 12.0)] == [Severity.WELL] * 3

    assert watch.observe(late, 13.0).severity is Severity.SLOW


def test_the_worst_problem_determines_the_severity() -> None:
    health = HealthEvaluator(WATCHDOGS).observe(HealthSample(log_write_s=1.0, disk_free_bytes=0), 0.0)

    assert health.severity is Severity.FULL
    assert health.reasons == ("0 MiB are free on the disk", "the disk has not responded for 1.00 s")


def test_a_node_recovers_after_a_time_without_problems() -> None:
    """A disk that comes and goes must not move leadership back and forth."""
    watch = HealthEvaluator(WATCHDOGS)
    watch.observe(HealthSample(log_write_s=1.0), 0.0)
    assert watch.observe(HealthSample(), 9.0).severity is Severity.STUCK
    watch.observe(HealthSample(log_write_s=0.4), 9.5)
    assert watch.observe(HealthSample(), 19.0).severity is Severity.STUCK

    assert watch.observe(HealthSample(), 19.5).severity is Severity.WELL


def test_severity_does_not_decrease_before_recovery() -> None:
    watch = HealthEvaluator(WATCHDOGS)
    watch.observe(HealthSample(disk_free_bytes=0), 0.0)

    assert watch.observe(HealthSample(disk_free_bytes=5000, log_write_s=1.0), 1.0).severity is Severity.FULL


class Clock:
    now = 100.0

    def __call__(self) -> float:
        return self.now


def test_a_state_machine_with_nothing_to_do_is_not_stuck() -> None:
    clock = Clock()
    monitor = HealthMonitor(WATCHDOGS, clock=clock, log_write_since=lambda: None)
    clock.now += 60.0

    assert monitor.sample(done_index=0, apply_queued_index=0, loop_lag_s=0.0).severity is Severity.WELL


def test_a_state_machine_that_does_not_move_is_stuck_from_the_moment_it_had_work() -> None:
    clock = Clock()
    monitor = HealthMonitor(WATCHDOGS, clock=clock, log_write_since=lambda: None)
    clock.now += 60.0
    monitor.sample(done_index=0, apply_queued_index=5, loop_lag_s=0.0)
    clock.now += 0.9
    assert monitor.sample(done_index=0, apply_queued_index=5, loop_lag_s=0.0).severity is Severity.WELL
    clock.now += 0.2

    assert monitor.sample(done_index=0, apply_queued_index=5, loop_lag_s=0.0).severity is Severity.STUCK


def test_the_duration_of_the_current_log_write_counts() -> None:
    clock = Clock()
    monitor = HealthMonitor(WATCHDOGS, clock=clock, log_write_since=lambda: 100.0)
    assert monitor.sample(done_index=0, apply_queued_index=0, loop_lag_s=0.0).severity is Severity.WELL
    clock.now = 100.4

    assert monitor.sample(done_index=0, apply_queued_index=0, loop_lag_s=0.0).severity is Severity.STUCK


async def test_the_free_disk_space_is_measured(tmp_path: Path) -> None:
    space = DiskSpace(tmp_path)
    space.start()
    try:
        await eventually(lambda: space.free_bytes is not None)
    finally:
        space.close()

    assert space.free_bytes is not None
    assert space.free_bytes > 0


def test_a_small_disk_is_checked_so_often_that_a_burst_cannot_fill_it_unseen() -> None:
    assert poll_interval_s(100 << 20) == poll_interval_s(0) == 0.05
    assert poll_interval_s(100 << 30) == poll_interval_s(None) == 1.0


def stalled(*, times: int, lag_s: float, is_computing: bool = False) -> HealthMonitor:
    """Return a monitor whose event loop has stalled several times in a row, during one write to the log."""
    now_s = 0.0
    monitor = HealthMonitor(
        Watchdogs(),
        clock=lambda: now_s,
        log_write_since=lambda: None if is_computing else 0.0,
        processor_clock=lambda: now_s * is_computing,
    )
    for _ in range(times):
        now_s += lag_s + 0.01
        monitor.sample(done_index=0, apply_queued_index=0 if is_computing else 1, loop_lag_s=lag_s)
    return monitor


def test_a_pause_of_the_process_is_blamed_neither_on_the_disk_nor_on_the_apply_thread() -> None:
    assert stalled(times=1, lag_s=5.0).health.severity is Severity.WELL


def test_many_short_pauses_make_a_node_slow_but_its_own_work_does_not() -> None:
    (reason,) = stalled(times=10, lag_s=0.09).health.reasons

    assert "no processor" in reason
    assert stalled(times=10, lag_s=0.09, is_computing=True).health.severity is Severity.WELL


def test_a_hanging_disk_is_noticed_between_pauses() -> None:
    assert stalled(times=40, lag_s=0.09).health.severity is Severity.STUCK
