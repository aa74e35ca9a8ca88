"""`raftkv queue` and the listing of schedules: the commands for job queues and periodic jobs.

A *claim* is the key that shows which worker has a job. docs/glossary.md explains *namespace*.
"""

from __future__ import annotations

import json
import threading
import time
import uuid
from collections.abc import Iterator
from datetime import datetime, timedelta
from functools import partial

import pytest

from raftkv import Client, connect
from raftkv.cli import queue_changes
from raftkv.cli.concurrent_reads import NAMES_AT_ONCE
from raftkv.cli.queue_changes import delete_all
from raftkv.client.scheduling.queue_survey import find_queues, summary_of
from raftkv.client.threads.forwarding import finished
from tests.cli.conftest import Command, Outcome
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def kv(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    with servers_in(tmp_path_factory.mktemp("node")) as servers, connect(servers.start().ready().endpoint) as client:
        yield client


@pytest.fixture
def call(raftkv: Command, kv: Client) -> Command:
    def call(*arguments: str) -> Outcome:
        return raftkv("--endpoints", kv.endpoints[0], "queue", *arguments)

    return call


@pytest.fixture
def name(kv: Client) -> str:
    """A queue with the failed jobs `ann` and `bob`, a new waiting job `bob`, and the delayed job `cy`."""
    name = uuid.uuid4().hex
    queue = kv.queue(name, attempts=1)
    for job_id in ("ann", "bob"):
        queue.put(f"to {job_id}\n\x1b[2J", id=job_id)
        with queue.get(timeout=WAIT_S):
            raise ConnectionError("no route")
    queue.put(b"\xff", id="bob")
    queue.put("later", id="cy", delay=3600)
    return name


def test_list_prints_one_line_for_each_job(call: Command, name: str) -> None:
    lines = call("list", name, "-w", "table").out.decode().splitlines()

    assert [line.split()[:3] for line in lines] == [
        ["ID", "STATE", "ATTEMPTS"],
        ["bob", "waiting", "0"],
        ["cy", "delayed", "0"],
        ["ann", "failed", "1"],
        ["bob", "failed", "1"],
    ]
    assert lines[3].endswith(r"to ann\n\x1b[2J  ConnectionError('no route')")
    assert call("count", name).out == b"1 waiting, 0 running, 1 delayed, 2 failed\n"


def test_a_missing_or_unknown_name_gets_a_hint_on_stderr(call: Command, name: str) -> None:
    unknown = call("count", "typo")

    assert (unknown.code, unknown.out) == (0, b"0 waiting, 0 running, 0 delayed, 0 failed\n")
    assert b"shows all queues" in unknown.err
    assert b"shows all queues" in call("list").err
    assert call("count", name).err == b""


def test_count_without_a_name_shows_each_queue_that_has_jobs(call, kv, name):
    backlog, failing = kv.queue(f"{name}/a"), kv.queue(f"{name}/b", attempts=1)
    for _ in range(6):
        kv.txn().then(*(backlog.adding("") for _ in range(100))).commit()
    failing.put("", id="x/y")
    failing.get(timeout=WAIT_S).fail("no route")
    kv.queue(f"{name}/c").put("", delay=3600)
    kv.put_many({f"{name}/data/{part}/1": "" for part in ("jobs", "failed")})

    rows = [line.split() for line in call("count").out.decode().splitlines() if line.startswith(name)]

    assert [(row[0].removeprefix(name), *map(int, row[1:5]), row[5] != "-") for row in rows] == [
        ("", 1, 0, 1, 2, True),
        ("/a", 600, 0, 0, 0, True),
        ("/b", 0, 0, 0, 1, False),
        ("/c", 0, 0, 1, 0, False),
    ]


def test_the_search_describes_a_queue_like_its_own_reads_unless_it_has_claims_or_ends_a_page(kv):
    namespace = uuid.uuid4().hex + "/"
    with connect(kv.endpoints[0], namespace=namespace) as own:
        for name in "a", "claimed", "mixed", "mixed/jobs", "z":
            queue = own.queue(name, attempts=1)
            queue.put("", id="failing")
            queue.get(timeout=WAIT_S).fail("no route")
            queue.stop()
        old = f"{time.time_ns() - 3600 * 10**9:016x}-00000000"
        own.put_many({f"{name}/jobs/{old}": "" for name in ("claimed", "mixed")} | {f"claimed/taken/{old}": "worker"})
        own.put_many({"mixed/jobs/foreign": "", "mixed/failed/foreign": ""})
        for delay in 0.001, 3600:
            own.queue("mixed").put("", delay=delay)
        wait_for(lambda: own.queue("mixed").counts()["waiting"] == 2)

        found = finished(find_queues(own._sender))

        assert {name for name, summary in found.items() if summary is None} == {b"a", b"claimed", b"z"}
        for name in b"mixed", b"mixed/jobs":
            read = finished(summary_of(own._sender, name))
            assert found[name].counts == read.counts
            assert found[name].oldest_waiting_s == pytest.approx(read.oldest_waiting_s, abs=WAIT_S)
    kv.delete(prefix=namespace)


def test_the_age_of_a_queue_is_that_of_its_oldest_waiting_job(call, kv):
    keys = [f"{time.time_ns() - hours * 3600 * 10**9:016x}-00000000" for hours in (3, 2, 1)]
    kv.put_many({f"aged/jobs/{key}": "" for key in keys} | {f"aged/taken/{keys[0]}": "worker"})

    (found,) = (one for one in map(json.loads, call("count", "-w", "json").out.splitlines()) if one["name"] == "aged")

    assert found.pop("oldest_waiting_s") // 3600 == 2
    assert found == {"name": "aged", "waiting": 2, "running": 1, "delayed": 0, "failed": 0}


def test_list_says_when_its_limit_hides_jobs(call: Command, name: str) -> None:
    outcome = call("list", name, "--limit", "1", "-w", "json")

    assert json.loads(outcome.out)["value_base64"] == "/w=="
    assert outcome.err == b"there are more than 1 jobs; --limit 0 lists all\n"


def test_show_prints_the_traceback_of_a_failed_job(call: Command, name: str) -> None:
    assert b'raise ConnectionError("no route")' in call("show", name, "ann").out
    assert json.loads(call("show", name, "cy", "-w", "json").out)["due_at"].endswith("+00:00")
    assert call("show", name, "nobody").code == 1


def test_retry_reports_the_jobs_that_it_cannot_retry(call: Command, name: str) -> None:
    outcome = call("retry", name, "--all")

    assert (outcome.code, outcome.out) == (1, b"retried 1 of 2 jobs\n")
    assert outcome.err == b'Error: job "bob" cannot be retried while an unfinished job has the same ID\n'
    assert call("retry", name, "cy").err == b'Error: job "cy" is not among the failed jobs\n'


def test_show_points_to_a_failed_job_with_the_same_id(call: Command, name: str) -> None:
    assert call("show", name, "bob").err == b"a failed job has the same ID; --state failed shows it\n"
    assert b"no route" in call("show", name, "bob", "--state", "failed").out


def test_delete_needs_a_state_if_two_jobs_have_the_id(call: Command, kv: Client, name: str) -> None:
    refused = call("delete", name, "ann", "bob")

    assert (refused.code, refused.out) == (1, b"deleted 1 of 2 jobs\n")
    assert refused.err.endswith(b"choose with --state failed or --state waiting\n")
    assert call("delete", name, "bob", "cy", "--state", "failed").err.endswith(b'"cy" is not among the failed jobs\n')
    assert [(job.id, job.state) for job in kv.queue(name).jobs()] == [("bob", "waiting"), ("cy", "delayed")]


def test_deleting_the_failed_jobs_keeps_a_waiting_job_with_the_same_id(call: Command, kv: Client, name: str) -> None:
    assert call("delete", name, "--state", "failed").out == b"deleted 2 of 2 jobs\n"
    assert call("delete", name, "cy", "-w", "json").out == b'{"deleted": 1}\n'

    assert [(job.id, job.state) for job in kv.queue(name).jobs()] == [("bob", "waiting")]


@pytest.mark.parametrize("words", ["retry q", "retry q a --all", "delete q", "show q"])
def test_a_command_that_does_not_name_its_jobs_clearly_is_refused(call: Command, words: str) -> None:
    assert call(*words.split()).code == 128


def test_schedules_are_listed_with_their_last_and_next_run(call: Command, kv: Client) -> None:
    has_run = threading.Event()
    with kv.every(1, lambda run: has_run.set(), name="ticks", missed="all"):
        assert has_run.wait(WAIT_S)

    schedule = json.loads(call("schedules", "-w", "json").out)

    last_run, next_run = (datetime.fromisoformat(schedule[field]) for field in ("last_run", "next_run"))
    assert (schedule["name"], next_run - last_run) == ("ticks", timedelta(seconds=1))
    times = [f"{at:%Y-%m-%dT%H:%M:%SZ}" for at in (next_run, last_run)]
    assert call("schedules").out.decode().split()[-3:] == ["ended", *times]


@pytest.mark.parametrize(("state", "delay"), [("waiting", None), ("waiting", 0.01), ("delayed", 3600)])
def test_deleting_a_state_takes_few_transactions_and_leaves_no_key(call, kv, state, delay):
    name = uuid.uuid4().hex
    kv.queue(name).put_many(map(str, range(300)), delay=delay)
    kv.queue(name).put("with an ID", id="ann", delay=delay)
    wait_for(lambda: kv.queue(name).counts()[state] == 301)
    revision = kv.status().revision

    assert call("delete", name, "--state", state).out == b"deleted 301 of 301 jobs\n"
    assert kv.count(prefix=name) == 0
    assert kv.status().revision - revision < 30


def test_a_job_that_is_claimed_after_the_listing_is_not_deleted_as_waiting(kv, monkeypatch):
    name, begin = uuid.uuid4().hex, kv._sender.begin
    ids = [kv.queue(name).put("mail") for _ in range(3)]
    with connect(kv.endpoints[0]) as worker:
        taken = []
        monkeypatch.setattr(kv._sender, "begin", lambda *sent: taken.append(worker.queue(name).get()) or begin(*sent))

        assert list(delete_all(kv, name, "waiting")) == [(ids, False)]
        taken[0].done()


def test_jobs_that_are_added_during_a_deletion_stay(kv, monkeypatch):
    monkeypatch.setattr(queue_changes, "CHUNKS_IN_FLIGHT", 1)
    name = uuid.uuid4().hex
    queue = kv.queue(name)
    queue.put_many(["old"] * 400)
    parts = delete_all(kv, name, "waiting")
    next(parts)

    queue.put("new")

    assert all(is_done for _, is_done in parts)
    assert [job.text for job in queue.jobs()] == ["new"]


@pytest.mark.parametrize("limit", [("--max-txn-ops", "16"), ("--max-request-bytes", "65536")])
def test_all_jobs_are_changed_on_a_server_with_lower_limits(raftkv, tmp_path, limit):
    with servers_in(tmp_path) as servers, connect(servers.start(*limit).ready().endpoint) as kv:
        for _ in range(6):
            kv.queue("mails").put(bytes(20_000))
            kv.queue("mails").get(timeout=WAIT_S).fail(retry=False)
        call = partial(raftkv, "--endpoints", kv.endpoints[0], "queue")

        assert call("retry", "mails", "--all").out == b"retried 6 of 6 jobs\n"
        assert call("delete", "mails", "--state", "waiting").out == b"deleted 6 of 6 jobs\n"
        assert kv.count(prefix="mails/") == 0


def test_retrying_all_returns_large_jobs_and_only_one_of_two_with_the_same_id(call, kv):
    name = uuid.uuid4().hex
    queue = kv.queue(name)
    for job_id, value in [("ann", "first"), ("ann", "second"), *((str(n), bytes(800_000)) for n in range(3))]:
        queue.put(value, id=job_id)
        queue.get(timeout=WAIT_S).fail(retry=False)

    outcome = call("retry", name, "--all")

    assert (outcome.code, outcome.out) == (1, b"retried 4 of 5 jobs\n")
    assert sorted(job.id for job in queue.jobs("waiting")) == ["0", "1", "2", "ann"]
    assert len(queue.failed()) == 1
    kv.delete(prefix=name)


def test_count_shows_more_queues_than_it_reads_at_once_in_order(call, kv):
    namespace = uuid.uuid4().hex + "/"
    names = [f"{number:02}" for number in range(2 * NAMES_AT_ONCE + 1)]
    for count, name in enumerate(names, 1):
        kv.queue(namespace + name).put_many(["mail"] * count)
    kv.put_many({f"{namespace}{name}/taken/foreign": "" for name in names})  # Each queue now needs its own reads.

    rows = map(json.loads, call("count", "--namespace", namespace, "-w", "json").out.splitlines())

    assert [(row["name"], row["waiting"]) for row in rows] == [(name, count) for count, name in enumerate(names, 1)]
    kv.delete(prefix=namespace)
