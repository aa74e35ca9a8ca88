"""The load that judges Kubernetes' watch reports a change as missed only if the API server has not sent it."""

from __future__ import annotations

import json
import threading
import time
from functools import partial

import pytest

from tests.kubernetes import load
from tests.support import wait_for


class SlowApiServer:
    """Stands for a control plane and its connections. A change takes as long as many requests of the watch."""

    def __init__(self, *, drops=()):
        self.drops = drops
        self.version = 1
        self.is_changing = threading.Event()

    def connect(self):
        return self

    def call(self, method, path, body):
        if method == "PUT":
            self.is_changing.set()
            time.sleep(0.1)
            self.version += 1
        return {"metadata": {"resourceVersion": str(self.version)}}

    def text(self, method, path):
        time.sleep(0.001)
        versions = [version for version in range(2, self.version + 1) if version not in self.drops]
        objects = [{"metadata": {"resourceVersion": str(version)}} for version in versions]
        return "\n".join(json.dumps({"type": "MODIFIED", "object": changed}) for changed in objects)


@pytest.mark.long
def test_the_watch_sees_a_change_that_is_in_flight_when_the_load_ends():
    server = SlowApiServer()
    running = load.Load(server)
    wait_for(server.is_changing.is_set)

    running.end()

    assert "2" in running.acknowledged
    assert running.seen == running.acknowledged.keys()


@pytest.mark.long
def test_the_load_names_a_change_that_the_watch_skips(monkeypatch):
    running = load.Load(SlowApiServer(drops={2}))
    wait_for(lambda: "3" in running.seen)
    monkeypatch.setattr(load, "wait_for", partial(wait_for, timeout_s=0.1))

    with pytest.raises(TimeoutError, match=r"first \[2\b"):
        running.end()
