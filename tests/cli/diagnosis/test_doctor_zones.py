"""Follows the advice of `raftkv doctor` on real nodes in zones, and then kills each zone.

A vote *moves* when the leader swaps a voter and a learner. It is *held* while the leader leaves a learner unpromoted
because of its zone. docs/glossary.md explains *tie-breaker*.
"""

from __future__ import annotations

import json
from contextlib import suppress
from urllib.request import urlopen

import pytest

from raftkv import connect
from raftkv.errors import RequestError
from tests.server.process import servers_in
from tests.support import wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("busy_host")]

REPLACE_VOTERS_FLAGS = ("--voters", "3", "--replace-after", "2s")


class Sites:
    """Nodes that join one after the other. The zone of a node is its first letter."""

    def __init__(self, servers, raftkv):
        self._servers, self._raftkv = servers, raftkv
        self._flags = {}
        self.running = {}

    @property
    def endpoints(self):
        return ",".join(one.endpoint for one in self.running.values())

    def add(self, names, *flags):
        """`flags` apply to the first start only."""
        for name in names.split():
            client, peer = (f"http://127.0.0.1:{port}" for port in self._servers.ports(2))
            self._flags[name] = (
                *("--name", name, "--zone", name[0], "--data-dir", str(self._servers.directory / name)),
                *("--listen-client-urls", client, "--listen-peer-urls", peer),
            )
            self.start(name, *(("--join", self.endpoints) if self.running else ()), *flags)

    def start(self, name, *flags):
        self.running[name] = self._servers.run(*self._flags[name], *flags).ready()

    def kill(self, *names):
        for name in names:
            self.running.pop(name).kill()

    def run(self, *words):
        return self._raftkv("--endpoints", self.endpoints, *words)

    def state(self):
        return json.loads(self.run("doctor", "--json").out or '{"findings": [], "zones": null}')

    def expect(self, advice, check="zone"):
        wait_for(
            lambda: any(one["check"] == check and advice in one["mend"] for one in self.state()["findings"]), advice
        )

    def metric(self):
        """The values of all running nodes."""
        lines = []
        for one in self.running.values():
            with urlopen(f"http://{one.endpoint}/metrics", timeout=20) as answer:
                lines += answer.read().splitlines()
        return [float(line.split()[1]) for line in lines if line.startswith(b"raftkv_survives_zone_loss ")]

    def kill_each_zone(self):
        self._wait_until_safe()
        # A replacement would delay the next round by a minute.
        wait_for(lambda: self.run("cluster-size", "--replace-after", "5m").code == 0)
        for zone in sorted({name[0] for name in self.running}):
            self._wait_until_safe()
            names = [name for name in self.running if name[0] == zone]
            self.kill(*names)
            wait_for(self._writes, f"write without zone {zone}")
            for name in names:
                self.start(name)

    def _wait_until_safe(self):
        def is_safe():
            state = self.state()
            return state["zones"] and state["zones"]["any_may_fail"] and not state["next_change"]

        wait_for(lambda: is_safe() and self.metric() == [1], "safe voters", timeout_s=90)

    def _writes(self):
        with suppress(RequestError), connect(self.endpoints) as kv:
            kv.put("k", "v")
            return True
        return False


@pytest.fixture
def sites(tmp_path, raftkv):
    with servers_in(tmp_path) as servers:
        yield Sites(servers, raftkv)


def test_each_zone_may_fail_after_adding_starting_and_naming_a_member_and_letting_the_votes_move(sites):
    sites.add("a1 a2 b1", "--voters", "3", "--replace-after", "0")
    sites.expect("add a member in a third zone")
    wait_for(lambda: sites.metric() == [0] and sites.state().get("serving") == 3)

    sites.add("c1", "--zone", "")
    sites.expect("restart c1 with --zone")
    sites.kill("c1")
    sites.expect("start c1 again")
    sites.start("c1")
    sites.expect("raftkv cluster-size --replace-after 5m")
    sites.run("cluster-size", "--replace-after", "5m")
    # On a slow host, the move is due already.
    wait_for(lambda: b"wait: c1 votes instead of a" in sites.run("doctor").out or sites.metric() == [1])
    sites.run("cluster-size", "--replace-after", "2s")  # Shortens the wait.

    sites.kill_each_zone()


@pytest.mark.before_release
def test_each_of_two_zones_may_fail_after_setting_a_tie_breaker(sites, tmp_path):
    sites.add("a1 a2 b1", *REPLACE_VOTERS_FLAGS)
    sites.expect("raftkv tie-breaker set URL")
    (tmp_path / "record").mkdir()

    assert sites.run("tie-breaker", "set", (tmp_path / "record").as_uri()).code == 0

    sites.kill_each_zone()


def test_held_votes_are_explained_and_released_by_the_advised_member(sites):
    sites.add("a1 b1 c1 a2", *REPLACE_VOTERS_FLAGS)
    wait_for(lambda: sites.state().get("spares") == ["a2"])
    assert b"held back" not in sites.run("cluster-size").out

    wait_for(lambda: b"not 5: the vote of a2 is held back; with more votes" in sites.run("cluster-size", "5").out)
    wait_for(lambda: json.loads(sites.run("cluster-size", "-w", "json").out).get("held_back") == ["a2"])
    sites.expect("add a member in zone b or c", check="held-back")
    sites.add("b2")

    wait_for(lambda: sites.state().get("serving") == 5)
    sites.kill_each_zone()
