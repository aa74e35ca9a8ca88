"""Watches get what is due to them on every kind of member, although no client writes."""

from __future__ import annotations

import json
import time
import urllib.request
from contextlib import closing

import pytest

import raftkv
from tests.history.hosts import Hosts
from tests.server.grpc_api import Api
from tests.server.process import servers_in
from tests.server.watching import watching

pytestmark = pytest.mark.long

INTERVAL_S = 0.1
FLAG = f"--watch-progress-notify-interval={INTERVAL_S}s"
on_every_member = pytest.mark.parametrize("number", [1, 2, 3], ids=["voter 1", "voter 2", "learner"])


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    """A leader, a follower and a learner."""
    with servers_in(tmp_path_factory.mktemp("idle")) as servers:
        hosts = Hosts(servers)
        hosts.up((1, 2), FLAG, "--initial-cluster", hosts.members(1, 2))
        with raftkv.connect(hosts.client_urls[1]) as kv:
            kv.add_member(hosts.peer_urls[3], learner=True, timeout=30)
        hosts.up(3, FLAG, *hosts.three, "--initial-cluster-state=existing")
        yield hosts


@pytest.fixture
def stream(hosts, number):
    with closing(Api(hosts.nodes[number].endpoint)) as api, watching(api) as stream:
        api.get(b"idle")  # Wait until the member has applied the writes of earlier tests.
        yield stream


@on_every_member
def test_an_idle_watch_gets_one_progress_notification_per_interval(stream):
    began = time.monotonic()
    created = stream.created(b"idle", progress_notify=True)

    told = [stream.next() for _ in range(4)]

    assert [(one.header.revision, len(one.events)) for one in told] == [(created.header.revision, 0)] * 4
    assert time.monotonic() - began > 2 * INTERVAL_S


@on_every_member
def test_an_idle_watch_gets_progress_notifications_as_json(hosts, number):
    request = json.dumps({"create_request": {"key": "aw==", "progress_notify": True}}).encode()

    with urllib.request.urlopen(f"{hosts.client_urls[number]}/v3/watch", request, timeout=30) as lines:
        created, *told = (json.loads(lines.readline())["result"] for _ in range(3))

    assert [one["header"]["revision"] for one in told] == [created["header"]["revision"]] * 2
    assert not any("events" in one for one in told)


def test_an_idle_learner_reports_an_expired_lease_and_then_requested_progress(hosts):
    with closing(Api(hosts.nodes[3].endpoint)) as api, watching(api) as stream:
        stream.created(b"leased")
        with raftkv.connect(hosts.client_urls[1]) as kv:
            kv.put("leased", "v", ttl=1, timeout=30)

        (_, _, is_put), (revision, _, is_put_again) = stream.events(2, timeout_s=60)
        stream.request_progress()

        assert (is_put, is_put_again, stream.next().header.revision) == (True, False, revision)
