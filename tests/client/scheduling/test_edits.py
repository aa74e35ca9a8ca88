"""A schedule with new times begins at the change. One with the same times makes up for missed periods.

A schedule runs a job once per period. An *edit* is a deployment that changes its times. The fixture `kv` runs a test
on raftkv and on etcd.
"""

from __future__ import annotations

import queue
import random
import time
import uuid
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import pytest

import raftkv
from raftkv.client.scheduling.periods import RunState, periods_of
from raftkv.client.scheduling.registry import PREFIX, Registration, stored_schedules
from raftkv.client.threads.forwarding import finished
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.usefixtures("patient_leaving")

DAY_S = 86400
TIMES = [("1d", None), ("7h", None), ("0 0 * * *", None), ("0 6 * * *", None), ("0 6 * * *", "Asia/Tokyo")]


class Deployments:
    """Starts versions of one schedule. Its clock moves only when the test changes `now`."""

    def __init__(self, kv: raftkv.Client) -> None:
        self.name = uuid.uuid4().hex
        self.now = int(datetime(2025, 12, 28, 13, 1, tzinfo=UTC).timestamp())
        self.runs: queue.Queue[int] = queue.Queue()
        self._kv = kv

    def start(self, client: raftkv.Client, period: str, timezone: str | None = None) -> Any:
        def job(run: raftkv.Run) -> None:
            self.runs.put(int(run.at.timestamp()))

        return client.every(period, job, name=self.name, timezone=timezone, missed="all", ttl=600)

    def wait_for_leader(self) -> None:
        """Wait until the only process has taken over."""

        def leads() -> bool:
            record = Registration.parse(self._kv.get(PREFIX + self.name))
            leases = [item.lease for item in self._kv.range(prefix=f"{self.name}/")]
            return record is not None and leases == [record.lease] and self._kv.exists(self.name)

        wait_for(leads, "a leader")


@pytest.fixture
def app(kv: raftkv.Client, monkeypatch: pytest.MonkeyPatch) -> Deployments:
    app = Deployments(kv)
    clock = SimpleNamespace(time=lambda: app.now, monotonic=time.monotonic)
    monkeypatch.setattr("raftkv.client.scheduling.every.time", clock)
    monkeypatch.setattr("raftkv.client.scheduling.every.POLL_INTERVAL_S", 0.005)
    return app


@pytest.mark.long
@pytest.mark.parametrize("is_done", [True, False])
def test_an_edit_of_a_record_without_times_repeats_only_an_unfinished_run(
    kv: raftkv.Client, app: Deployments, is_done: bool
) -> None:
    december, january = datetime(2025, 12, 1, tzinfo=UTC), datetime(2026, 1, 1, 6, tzinfo=UTC)
    kv.put(app.name, bytes(RunState(int(december.timestamp()), 1, is_done, 1)))
    kv.put(PREFIX + app.name, bytes(Registration(function="bill", period="0 0 1 * *", timezone="UTC", lease=1)))

    with app.start(kv, "0 6 1 * *"):
        app.wait_for_leader()
        (listed,) = (one for one in finished(stored_schedules(kv._sender)) if one.name == app.name)
        app.now += 10 * DAY_S

        assert (listed.last_run, listed.next_run) == (december, january)
        for expected in [january] if is_done else [december, january]:
            assert app.runs.get(timeout=WAIT_S) == expected.timestamp()


@pytest.mark.rotated
@pytest.mark.parametrize("seed", range(3))
def test_generated_deployments_run_each_version_only_for_its_own_time(
    kv: raftkv.Client, app: Deployments, seed: int
) -> None:
    rng = random.Random(seed)
    times, settled = rng.choice(TIMES), app.now
    with raftkv.connect(kv.endpoints) as first, raftkv.connect(kv.endpoints) as second:
        leader = app.start(first, *times)
        for client in [second, first] * 6:
            app.wait_for_leader()
            edited = rng.choice([times, times, *TIMES])
            rolling = app.start(client, *edited) if rng.random() < 0.5 else None
            app.now += rng.choice([0, 3600, 2 * DAY_S])
            while (due := periods_of(*times).after(settled)) <= app.now:
                assert app.runs.get(timeout=WAIT_S) == due
                settled = due

            leader.close()
            app.now += 0 if rolling else rng.choice([0, 2 * DAY_S])
            leader = rolling or app.start(client, *edited)
            if edited != times:
                times, settled = edited, app.now
        leader.close()
