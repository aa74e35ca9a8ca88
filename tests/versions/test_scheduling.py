"""Workers of the last release and of today share queues."""

from __future__ import annotations

import contextlib
import sys

import pytest

from tests.support import wait_for
from tests.versions.clusters import DEADLINE_S, connect, endpoints_of
from tests.versions.conftest import StartCluster
from tests.versions.releases import Version, wait_until_ready

pytestmark = pytest.mark.long


def test_workers_of_a_release_and_of_today_share_a_queue(
    last_release: Version, current_version: Version, start_cluster: StartCluster
) -> None:
    cluster = start_cluster(current_version, nodes=1)
    with connect(cluster) as kv:
        queue = kv.queue("mails", ttl=int(DEADLINE_S))
        queue.put("failed once")
        failing = queue.get(timeout=DEADLINE_S)
        queue.put("stopped six times")
        for _ in range(6):
            with contextlib.suppress(SystemExit), queue.get(timeout=DEADLINE_S):
                sys.exit()
        failing.fail()

        with last_release.run("do_jobs.py", endpoints_of(cluster)) as old:
            wait_until_ready(old)
            wait_for(lambda: queue.count() == 0, "the old worker's jobs")
            with current_version.run("do_jobs.py", endpoints_of(cluster)) as new:
                wait_until_ready(new)
                for first in range(0, 300, 50):
                    kv.txn().then(*(queue.adding(first + one, delay=one % 2 / 100) for one in range(50))).commit()
                wait_for(lambda: kv.count(prefix="mails/") == 0, "an empty queue")

        sent = list(kv.range(prefix="sent/"))
        assert (len(sent), {item.version for item in sent}) == (302, {1})
        assert kv.require("sent/failed once").text == "2"


def test_workers_of_a_release_and_of_today_share_postponed_jobs(last_release, current_version, start_cluster):
    cluster = start_cluster(current_version, nodes=1)
    with connect(cluster) as kv:
        queue = kv.queue("mails", ttl=int(DEADLINE_S))
        ids = {"first": queue.put("first")}
        queue.get(timeout=DEADLINE_S).postpone(0)

        with last_release.run("postpone_jobs.py", endpoints_of(cluster)) as old:
            wait_until_ready(old)
            wait_for(lambda: kv.count(prefix="mails/") == 0, "the old worker's job")
            with current_version.run("postpone_jobs.py", endpoints_of(cluster)) as new:
                wait_until_ready(new)
                ids |= {str(one): queue.put(one, id=f"mail/{one}" if one % 2 else None) for one in range(60)}
                wait_for(lambda: kv.count(prefix="mails/") == 0, "an empty queue")

        sent = list(kv.range(prefix="sent/"))
        assert {item.name.removeprefix("sent/"): item.text for item in sent} == ids
        assert {item.version for item in sent} == {1}
