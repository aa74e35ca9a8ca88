"""Today's clients use the users, logins, jobs, schedules, adapters' values and exports of every release."""

import subprocess
import sys
from datetime import UTC, datetime, timedelta

import pytest

import raftkv
from raftkv.config.exposure import MARKS, Protection
from tests.old_data.files import PROGRAMS, each_release, unpack
from tests.support import wait_for
from tests.versions.clusters import DEADLINE_S
from tests.versions.releases import wait_until_ready

pytestmark = pytest.mark.long


def command(endpoint, *words):
    flags = ("--endpoints", endpoint, f"--command-timeout={DEADLINE_S:g}s")
    return subprocess.check_output([sys.executable, "-m", "raftkv", *flags, *words], text=True)


@pytest.fixture
def protected(servers, tmp_path, release):
    """The endpoint of a node with the release's data."""
    unpack(release, tmp_path, "application")
    return servers.start(data_dir=tmp_path / "application").ready().endpoint


@pytest.fixture
def endpoint(protected):
    command(protected, "--user", "root:secret", "auth", "disable")
    return protected


@pytest.fixture
def kv(endpoint):
    with raftkv.connect(endpoint, timeout=DEADLINE_S) as client:
        yield client


@each_release("users")
def test_users_roles_and_passwords_are_in_force(protected):
    with raftkv.connect(protected, timeout=DEADLINE_S, user="ann", password="password") as kv:
        assert kv.require("user/1").text == "1"
        with pytest.raises(raftkv.PermissionDenied):
            kv.put("user/1", "ann may only read")
    with (
        raftkv.connect(protected, timeout=DEADLINE_S) as kv,
        pytest.raises(raftkv.InvalidArgument, match="name is empty"),
    ):
        kv.get("user/1")
    assert command(protected, "--user", "root:secret", "user", "list").split() == ["ann", "root"]


@pytest.fixture
def closed(tmp_path, release):
    """The directory with the release's secret, node and logins."""
    unpack(release, tmp_path, "closed")
    return tmp_path / "closed"


@each_release("logins")
def test_logins_keep_their_rights_under_the_same_secret(servers, closed):
    endpoint = servers.start(f"--secret-file={closed / 'cluster.secret'}", data_dir=closed / "node").ready().endpoint

    with raftkv.connect(endpoint, timeout=DEADLINE_S, login=closed / "shop.login") as kv:
        assert kv.require("shop/mode").text == "blue"
        with pytest.raises(raftkv.PermissionDenied):
            kv.get("other/mode")
    with (
        raftkv.connect(endpoint, timeout=DEADLINE_S, login=closed / "revoked.login") as kv,
        pytest.raises(raftkv.RequestError, match="it was revoked"),
    ):
        kv.get("shop/mode")


@each_release("logins")
def test_the_mark_that_refuses_open_ports_after_a_run_with_a_secret_keeps_its_name(closed):
    assert (closed / "node" / MARKS[Protection.CERTIFICATE]).exists()


def do_jobs(kv):
    """Do the jobs of `leave_jobs.py`, and return the number of each job's last attempt."""
    queue = kv.queue("mails", ttl=int(DEADLINE_S))
    ((failed_id, failed),) = queue.failed().items()
    assert (failed.text, queue.count()) == ("failed", 3)
    assert queue.retry(failed_id)
    while queue.count():
        job = queue.get(timeout=DEADLINE_S)
        job.done(kv.op.put(f"sent/{job.text}", str(job.attempt)))

    sent = list(kv.range(prefix="sent/"))
    assert ({item.version for item in sent}, kv.count(prefix="mails/")) == ({1}, 0)
    return {item.name.removeprefix("sent/"): int(item.text) for item in sent}


@each_release("jobs")
def test_waiting_claimed_and_failed_jobs_are_done_exactly_once(kv):
    assert do_jobs(kv) == {"done": 1, "waiting": 1, "claimed": 2, "postponed": 2, "failed": 1}


@each_release("jobs")
def test_a_schedule_continues_with_its_interrupted_run_and_does_every_period_once(kv):
    def tick(run):
        run.done(kv.op.put(f"runs/{run.at.timestamp():.0f}", str(run.attempt)))

    with kv.every(1, tick, name="ticks", missed="all"):
        wait_for(lambda: kv.count(prefix="runs/") >= 6, "six runs")

    runs = list(kv.range(prefix="runs/"))
    periods = [int(run.name.removeprefix("runs/")) for run in runs]
    assert periods == list(range(periods[0], periods[0] + len(runs)))
    assert {run.version for run in runs} == {1}
    assert int(runs[2].text) > 1, "the interrupted run is repeated"


def check_delayed_jobs(kv):
    queue = kv.queue("later", ttl=int(DEADLINE_S))
    queue.put("a duplicate", id="distant")
    done = []
    for _ in range(3):
        with queue.get(timeout=DEADLINE_S) as job:
            done.append(job.text)

    assert sorted(done) == ["soon", "soon, from a transaction", "soon, with an ID"]
    assert queue.counts() == {"waiting": 0, "running": 0, "delayed": 2, "failed": 0}
    distant, paused = queue.find("distant"), queue.find("paused")
    assert (distant.text, distant.due_at) == ("in 2100", datetime(2100, 1, 1, tzinfo=UTC))
    assert (paused.attempts, paused.error) == (1, "no such customer")
    assert paused.due_at > datetime.now(UTC) + timedelta(days=365)
    assert [queue.delete("distant"), queue.delete("paused"), kv.count(prefix="later/")] == [True, True, 0]


@each_release("delayed jobs")
def test_delayed_jobs_keep_their_times_and_their_ids(kv):
    check_delayed_jobs(kv)


@each_release("adapters")
def test_cache_sessions_tasks_and_rate_limits_are_in_force(current_version, endpoint):
    with current_version.run(str(PROGRAMS / "django_shop.py"), endpoint, "resume") as shop:
        wait_until_ready(shop)  # The program has the assertions.


@each_release("exports")
def test_an_export_brings_its_keys_and_jobs_to_a_new_store(servers, tmp_path, release):
    unpack(release, tmp_path, "export.jsonl")
    endpoint = servers.start().ready().endpoint

    command(endpoint, "import", tmp_path / "export.jsonl")

    with raftkv.connect(endpoint, timeout=DEADLINE_S) as kv:
        assert kv.require("user/1").text == "1"
        assert do_jobs(kv).keys() == {"done", "waiting", "claimed", "postponed", "failed"}
        check_delayed_jobs(kv)
