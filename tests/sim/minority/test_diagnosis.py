"""The claims of the live web page and of `raftkv doctor` during a fault, from each place, in virtual time.

The flight record is a node's own list of elections and failures. `tests.sim.minority` describes this tier of the
simulator (`tests.sim`).
"""

import asyncio
import json
import re
import time
from contextlib import contextmanager
from dataclasses import dataclass, replace
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from raftkv.diagnosis.doctor.cluster import Answer, Trouble, ask_again_at, assembled
from raftkv.diagnosis.doctor.summary import summary
from raftkv.errors import PeerError
from raftkv.net.hindrance import failure_kind_of
from raftkv.node.health.flight_record import FlightRecord
from raftkv.pb import paths, report_pb2
from raftkv.pb.services import method_at
from raftkv.server import Server
from raftkv.server.page.observer import Observer
from raftkv.server.services import report
from raftkv.startup import node_process
from raftkv.transport.peer_calls import call_method
from tests.sim.infrastructure.cluster import Layout
from tests.sim.infrastructure.network import HostProcess
from tests.sim.minority.clients import Clients
from tests.sim.minority.hardware import CLIENTS, ShapedNetwork
from tests.sim.minority.run import Run
from tests.sim.nodes.loop import PROCESS

pytestmark = pytest.mark.long

LASTS_S = 15
ELECTION_S = 1.0
"""A view that is collected this soon after the fault might show the state before it, or an election."""
NAMED_S = 5.0
CUTS = ("cut off", "not heard", "deaf")


class OneWayNetwork(ShapedNetwork):
    lost = frozenset()
    """Pairs of a sender and a receiver."""

    def is_cut(self, one, other):
        return (one, other) in self.lost

    async def create_connection(self, factory, host, port, **more):
        while self.is_cut(host, PROCESS.get().host) and not PROCESS.get().is_dead:  # noqa: ASYNC110 - as TCP repeats its SYN
            await asyncio.sleep(1.0)
        return await super().create_connection(factory, host, port, **more)


class Scene:
    """Members in a zone each, which is named like them. At first, n1 leads."""

    def __init__(self, cluster, observers):
        self.cluster, self.network, self._observers = cluster, cluster.network, observers
        self.hosts = {host.name: host for host in cluster.hosts}
        self._ids = {name: host.node.raft.node_id for name, host in self.hosts.items()}

    def strike(self, fault, victims):
        others = self.hosts.keys() - victims
        if fault in ("cut off", "not heard"):
            self.network.lost |= {(victim, other) for victim in victims for other in others}
        if fault in ("cut off", "deaf"):
            self.network.lost |= {(other, victim) for victim in victims for other in others}
        for name in sorted(victims):
            if fault == "killed":
                self.hosts[name].crash()
            elif fault == "paused":
                self.hosts[name].program.is_paused = True

    def heal(self, names):
        self.network.lost = frozenset()
        for name in sorted(names):
            self.hosts[name].start()
            self.network.resume(self.hosts[name].program)

    async def page(self, name):
        view = await self.hosts[name].program.run(self.network.create_task, self._observers[name].poll())
        return json.loads(view.cluster) | json.loads(view.stories)

    async def doctor(self, host):
        return await HostProcess(host).run(self.network.create_task, self._ask_as_the_doctor())

    async def _ask_as_the_doctor(self):
        """`Reports` has blocking sockets, so it cannot run here."""
        found = dict(zip(self.hosts, await asyncio.gather(*map(self._ask, self.hosts)), strict=True))
        troubles = {self._ids[name]: one for name, one in found.items() if isinstance(one, Trouble)}
        answers = [one for one in found.values() if isinstance(one, Answer)]
        if again_at := ask_again_at(answers, troubles):
            await asyncio.sleep(again_at - time.time())
            answers = await asyncio.gather(*(self._ask(one.report.name) for one in answers))
        return summary(assembled(answers, troubles))

    async def _ask(self, name):
        asked_at, request = time.time(), report_pb2.NodeRequest()
        try:
            answer = await call_method(f"{name}:2379", method_at(paths.NODE_REPORT), request, timeout_s=2.0)
        except PeerError as error:
            return Trouble(str(error), failure_kind_of(error), asked_at)
        return Answer(report=answer, asked_at=asked_at, answered_at=time.time())


def play(script, size=3):
    observers = {}

    class Script(Run):
        network_type = OneWayNetwork
        layouts = (Layout(size, size),)

        @contextmanager
        def _faked(self):
            def open_record(_server, data_dir):
                return FlightRecord(run=data_dir.incarnation, wall=time.time, clock=self._network.time)

            def observed(sources):
                observers[sources.config.name] = Observer(sources)
                return answers_of(sources)

            with super()._faked():
                answers_of, disk = node_process.answers_of, SimpleNamespace(id="", file_system="", total_bytes=0)
                with (
                    patch.object(node_process, "answers_of", observed),
                    patch.object(Server, "_open_flight_record", open_record),
                    patch.multiple(report, disk_of=lambda _: disk, machine_id=str),
                ):
                    yield

        async def _script(self):
            cluster = self._cluster
            for host in cluster.hosts:
                host.config = replace(host.config, zone=host.name)
            await self._start_with_default_timeouts()
            clients = self._clients = Clients(cluster, cluster.hosts, 0)
            first = cluster.hosts[0].node.raft.node_id
            await clients.spawn(clients.ask(cluster.leader(), paths.MOVE_LEADER, targetID=first))
            await asyncio.sleep(1.0)
            await script(Scene(cluster, observers))

    Script(0).run()


def names_in(pattern, text):
    return {name for found in re.findall(pattern, text) for name in re.findall(r"n\d", found)}


@dataclass(frozen=True)
class Truth:
    """A planted fault, and the members that an observer reaches."""

    fault: str
    victims: set[str]
    members: set[str]
    reached: set[str]

    @property
    def serving(self):
        sides = [self.members - self.victims, self.victims if self.fault in CUTS else set()]
        return next((side for side in sides if 2 * len(side) > len(self.members)), set())

    @property
    def faulty(self):
        """Two of three members that are cut off together have the quorum, so the third one is the one that is cut off."""
        return self.members - self.serving if self.serving else self.victims

    def check_claims(self, view):
        text = "\n".join(f"{one['what']}\n{one['mend']}" for one in view["findings"] if one["level"] != "note")
        ended = self.victims if self.fault == "killed" else set()
        assert {zone["name"] for zone in view["zones"]["each"] if zone["is_down"]} <= self.faulty, text
        assert not names_in(r"(.*) cut off or alone", text) & self.serving, text
        assert names_in(r"member replace n\d|fail: .* already missing|n\d is cut off from", text) <= self.faulty, text
        assert names_in(r"start n\d again, or:", text) <= ended, text
        assert not re.search("client URLs|certificate|member update|set-aside", text), text
        if "--force-new-cluster" in text:
            assert ended, text
            assert not self.serving, text
            assert "hosts are off, and only then" in text

    def check_state(self, view):
        assert view["has_quorum"] == bool(self.serving & self.reached), view["findings"]
        assert not view["healthy"]
        if view["has_quorum"]:
            assert view["leader"] in self.serving
            assert view["spare"] == len(self.serving) - len(self.members) // 2 - 1, view["findings"]
        else:
            first = view["findings"][0]
            assert (view["level"], view["zones"]["outage"]) == ("critical", None)
            assert names_in(r"(.*) cut off or alone", first["what"]) == self.reached, first
            assert first["mend"].endswith("docs/recovery.md#a-quorum-is-lost-for-good")

    def check_stories(self, stories):
        for story in stories:
            text = story["summary"]
            assert names_in(r"n\d died", text) <= (self.victims if self.fault == "killed" else set()), text
            assert names_in(r"n\d hung", text) <= (self.victims if self.fault == "paused" else set()), text
            assert names_in(r"n\d (?:stopped responding|was )", text) <= self.faulty, text
            assert not self.serving or "no leader" not in text or "according to" in text, text


VICTIMS = {"the leader": "n1", "a follower": "n2", "the leader and a follower": "n1 n2", "two followers": "n2 n3"}


@pytest.mark.rotated
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("who", VICTIMS)
@pytest.mark.parametrize("fault", ["killed", "paused", *CUTS])
def test_no_observer_claims_what_the_fault_contradicts(fault, who, size):
    victims = set(VICTIMS[who].split())

    async def watch(scene, look, place, began):
        members = set(scene.hosts)
        side = victims if place in victims else members - victims
        truth = Truth(fault, victims, members, members if place == CLIENTS and fault in CUTS else side)
        while (asked_s := time.time() - began) < LASTS_S:
            view = await look(place)
            truth.check_claims(view)
            if asked_s > ELECTION_S or time.time() - began > NAMED_S:
                truth.check_state(view)
                truth.check_stories(one for one in view.get("failovers", ()) if one["began_at"] > began - 0.5)
            assert time.time() - began - asked_s < NAMED_S - ELECTION_S
            await asyncio.sleep(began + asked_s + (1 if asked_s < NAMED_S else 3) - time.time())
        if "failovers" in view and not view["has_quorum"]:
            assert view["failovers"][-1]["leader"] is None

    async def script(scene):
        running = [name for name in ("n1", "n2", "n3", "n5")[: size // 2 + 2] if fault in CUTS or name not in victims]
        for name in running:
            assert (await scene.page(name))["level"] == "good"
        await asyncio.sleep(1.0)
        scene.strike(fault, victims)
        began = time.time()
        places = [(scene.page, name) for name in running] + [(scene.doctor, one) for one in (CLIENTS, running[0])]
        await asyncio.gather(*(watch(scene, look, place, began) for look, place in places))

        scene.heal(victims)
        await scene.cluster.heal(fault)
        await asyncio.sleep(1.0)
        view, truth = await scene.page("n3"), Truth(fault, victims, set(scene.hosts), set(scene.hosts))
        stories = [one for one in view["failovers"] if one["began_at"] > began - 0.5]
        truth.check_stories(stories)
        assert any((one["outage_ms"] or 0) > 900 * LASTS_S for one in stories) == (not truth.serving), stories
        assert truth.serving or view["leader_since"] > began + LASTS_S

    play(script, size)


@pytest.mark.parametrize(("paused_s", "count"), [(2, 0), (20, 1)])
@pytest.mark.parametrize("victims", ["n1 n2", "n1 n2 n3"])
def test_only_a_long_pause_of_a_quorum_is_an_outage_even_if_the_leader_stays(victims, paused_s, count):
    async def script(scene):
        before = await scene.page("n3")
        scene.strike("paused", set(victims.split()))
        await asyncio.sleep(paused_s)
        scene.heal(victims.split())
        await asyncio.sleep(1.0)

        after = await scene.page("n3")

        assert after["term"] == before["term"]
        added = after["failovers"][len(before["failovers"]) :]
        assert [(one["cause"], round(one["outage_ms"] / 1000)) for one in added] == [("hung", paused_s)] * count
        assert (after["leader_since"] > before["leader_since"]) == bool(count)

    play(script)


@pytest.mark.parametrize("fault", ["paused", "killed"])
def test_a_leader_that_fails_after_its_followers_is_not_the_cause(fault):
    async def script(scene):
        scene.strike("paused", {"n2", "n3"})
        await asyncio.sleep(13)
        scene.strike(fault, {"n1"})
        await asyncio.sleep(5)
        for returning in (["n2", "n3"], ["n1"]):
            scene.heal(returning)
            await asyncio.sleep(2)

            story = (await scene.page("n2"))["failovers"][-1]

            assert story["summary"].startswith("n2 and n3 did not respond, and n1 lost its quorum; ")
            assert round(story["outage_ms"] / 1000) == 18

    play(script)


def test_a_page_that_only_cannot_reach_one_member_blames_that_link():
    async def script(scene):
        scene.network.lost = {("n2", "n3"), ("n3", "n2")}
        for _ in range(4):
            view = await scene.page("n2")

            assert (view["has_quorum"], view["serving"], view["zones"]["outage"]) == (True, 3, None)
            assert any("peer URLs" in one["mend"] for one in view["findings"])

    play(script)
