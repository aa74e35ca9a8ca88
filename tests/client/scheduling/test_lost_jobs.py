"""`queue.wait` tells a job that a restore has lost from one that has ended. The simulator crosses more cases."""

import pickle
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

import raftkv
from raftkv.client.scheduling.seen_jobs import JOBS_MAX, SeenJobs, Sighting
from raftkv.lab.cluster.second_site import RAFTKV
from tests.server.process import servers_in
from tests.support import PROGRAM_S, WAIT_S, wait_for


class Node:
    """A single member that keeps its address."""

    def __init__(self, servers):
        self._servers = servers
        self.endpoint = f"127.0.0.1:{servers.ports(1)[0]}"
        self._snapshot = servers.directory / "backup.db"
        self._count = 0
        self._start()

    def _start(self):
        data_dir = self._servers.directory / str(self._count)
        self._serving = self._servers.start(
            "--listen-client-urls", f"http://{self.endpoint}", data_dir=data_dir
        ).ready()

    def connect(self):
        return raftkv.connect(self.endpoint, timeout=WAIT_S)

    def save(self):
        with self.connect() as kv:
            kv.snapshot(self._snapshot)

    def restore(self, *flags):
        self._serving.kill()
        self._count += 1
        own = (
            f"--data-dir={self._servers.directory / str(self._count)}",
            "--initial-advertise-peer-urls=http://127.0.0.1:2380",
        )
        subprocess.run([*RAFTKV, "snapshot", "restore", self._snapshot, *own, *flags], check=True)
        self._start()


@pytest.fixture
def node(tmp_path):
    with servers_in(tmp_path) as servers:
        yield Node(servers)


def outcomes(queue, *job_ids, timeout=0):
    found = []
    for job_id in job_ids:
        try:
            queue.wait(job_id, timeout=timeout)
            found.append("ended")
        except raftkv.JobLost:
            found.append("JobLost")
    return found


def finish(node, count):
    with node.connect() as kv:
        for _ in range(count):
            kv.queue("mails").get(timeout=WAIT_S).done()


def compact(kv):
    kv.compact(kv.put("other", "").revision)


@pytest.mark.long
def test_a_running_wait_raises_for_a_lost_job_and_continues_for_one_in_the_snapshot(node):
    with ThreadPoolExecutor() as pool, node.connect() as producer, node.connect() as kv:
        kept = producer.queue("mails").put("kept")
        node.save()
        lost = producer.queue("mails").put("lost")
        waits = [pool.submit(kv.queue("mails").wait, job_id, timeout=PROGRAM_S) for job_id in (kept, lost)]
        wait_for(lambda: kv._sender.seen_jobs.get(b"mails", lost))

        node.restore()

        with pytest.raises(raftkv.JobLost, match=f"job {lost} of 'mails' is lost") as raised:
            waits[1].result()
        assert "read its result, and put the job again only if that is missing" in str(raised.value)
        assert pickle.loads(pickle.dumps(raised.value)).outcome is raftkv.Outcome.UNKNOWN
        assert not waits[0].done()
        finish(node, 1)
        waits[0].result()


@pytest.mark.long
@pytest.mark.parametrize(
    ("flags", "in_another_client"), [([], "JobLost"), (["--mark-compacted"], "ended"), (["--keep-revision"], "ended")]
)
def test_a_wait_that_begins_after_a_restore_raises_only_for_lost_jobs(node, flags, in_another_client):
    with node.connect() as kv, node.connect() as other:
        queue = kv.queue("mails")
        queue.put("has an ID that is used again", id="a")
        kept = [queue.put("done"), queue.put("done", id="d"), queue.put("later"), queue.put("later", id="b")]
        finish(node, 3)
        node.save()
        lost = [queue.put("lost"), queue.put("lost", id="a"), queue.put("lost", delay="1h"), queue.put("lost", id="c")]

        node.restore(*flags)
        finish(node, 2)

        assert outcomes(queue, *kept) + outcomes(other.queue("mails"), *kept) == ["ended"] * 8
        assert outcomes(queue, *lost) == ["JobLost"] * 4
        assert outcomes(other.queue("mails"), lost[0], *lost[2:], timeout=None) == [in_another_client] * 3
        with node.connect() as later:
            later.queue("mails").put("again", id="c")
        finish(node, 1)
        assert outcomes(queue, "c") == ["ended"]


@pytest.mark.long
def test_a_compaction_before_or_after_a_restore_makes_no_finished_job_a_lost_one(node):
    with node.connect() as kv, node.connect() as other:
        queue = kv.queue("mails")
        done = [queue.put("done"), queue.put("done", id="a")]
        finish(node, 2)
        compact(kv)
        node.save()
        lost = queue.put("lost")

        node.restore()

        assert outcomes(queue, *done) + outcomes(other.queue("mails"), "a", lost) == [*["ended"] * 3, "JobLost"]
        done.append(queue.put("after the restore"))
        finish(node, 1)
        compact(kv)
        assert outcomes(queue, *done) + outcomes(other.queue("mails"), *done) == ["ended"] * 6
        assert outcomes(queue, lost) == ["JobLost"]


@pytest.mark.long
def test_a_second_restore_makes_no_finished_job_a_lost_one(node):
    with node.connect() as kv:
        queue = kv.queue("mails")
        done = queue.put("done")
        finish(node, 1)
        compact(kv)
        node.save()
        lost = queue.put("lost")

        node.restore()
        node.save()
        node.restore()

        assert outcomes(queue, done, lost) == ["ended", "JobLost"]


def test_a_client_remembers_only_its_last_jobs():
    seen = SeenJobs()

    for number in range(JOBS_MAX + 1):
        seen.note(b"mails", str(number), Sighting(b"key", number, 0))

    assert (seen.get(b"mails", "0"), seen.get(b"mails", "1").revision, seen.get(b"bills", "1")) == (None, 1, None)
