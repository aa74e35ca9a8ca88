"""A node without data beside a cluster that has changed. It returns by itself, or its advice works as printed.

The *advice* is the remedy that the node logs.
"""

from __future__ import annotations

import asyncio
import re
import shlex
import shutil
import subprocess
import sys

import pytest

import raftkv
from raftkv.startup.bootstrap import ask_members
from raftkv.startup.decision import WAS_CALLED
from raftkv.version import LEARNERS_MAX
from tests.server.process import READY_LOG_LINE, WAIT_S, servers_in
from tests.support import wait_for

pytestmark = pytest.mark.long


class Hosts:
    """Nodes at named addresses. A node has the address with its own name, unless it is started `at` another one."""

    def __init__(self, servers):
        self.servers, self.nodes, self._ports = servers, {}, {}

    def url(self, address, kind="peer"):
        if (address, kind) not in self._ports:
            (self._ports[address, kind],) = self.servers.ports(1)
        return f"http://127.0.0.1:{self._ports[address, kind]}"

    def listing(self, members):
        """`n1 n2=new` lists n1 at its own address, and n2 at the address `new`."""
        return ",".join(f"{one.split('=')[0]}={self.url(one.split('=')[-1])}" for one in members.split())

    def start(self, name, members="", *flags, at="", state=""):
        listed = ("--initial-cluster", self.listing(members)) if members else ()
        listed += ("--initial-cluster-state", state) if state else ()
        urls = ("--listen-peer-urls", self.url(at or name), "--listen-client-urls", self.url(at or name, "client"))
        self.nodes[name] = self.servers.run("--name", name, "--data-dir", name, *urls, *listed, *flags)
        return self.nodes[name]

    def create(self, members):
        for node in [self.start(name, members, state="new") for name in members.split()]:
            node.wait_for(READY_LOG_LINE)
        self.run("raftkv put k v")

    def empty(self, *names):
        for name in names:
            self.nodes[name].kill()
            shutil.rmtree(self.nodes[name].data_dir)

    def command(self, line):
        program = [sys.executable, "-m", "raftkv", "--endpoints", self.url("n1", "client")]
        patience = [f"--dial-timeout={WAIT_S}s", f"--command-timeout={WAIT_S}s"]
        return [*program, *patience, *shlex.split(line)[1:]]

    def run(self, line):
        """Run a command at n1. The cluster refuses changes for some seconds after a member has connected."""

        def is_done():
            done = subprocess.run(self.command(line), capture_output=True, text=True, cwd=self.servers.directory)
            assert done.returncode == 0 or "unhealthy cluster" in done.stderr, done.stderr
            return done.returncode == 0

        wait_for(is_done)

    def has_data(self, name):
        self.nodes[name].wait_for(READY_LOG_LINE)
        with raftkv.connect(self.nodes[name].endpoint, timeout=WAIT_S) as kv:
            return kv.get("k") is not None


@pytest.fixture
def hosts(tmp_path):
    with servers_in(tmp_path) as servers:
        yield Hosts(servers)


def advice_in(line):
    return re.search(r"raftkv member \w+ \w+( --peer-urls=\S+\d)?( --wait 10m)?", line)[0]


def set_aside_in(line):
    return re.search(r"raftkv data set-aside --data-dir \w+", line)[0]


def test_a_node_with_the_final_list_of_a_move_joins_the_cluster_that_has_added_it(hosts):
    hosts.create("n1")
    waiting = [hosts.start(name, "n4 n5 n6") for name in ("n5", "n6")]
    hosts.run(f"raftkv member add n4 --peer-urls={hosts.url('n4')}")

    hosts.start("n4", "n4 n5 n6")

    assert hosts.has_data("n4")
    hosts.run(advice_in(waiting[0].wait_for("another cluster id")))
    assert hosts.has_data("n5")
    assert not waiting[1].data_dir.exists()
    assert not [line for line in hosts.nodes["n4"].lines if "is ignored" in line]


@pytest.mark.parametrize("state", ["", "existing"])
def test_a_moved_member_with_its_old_list_returns_with_an_empty_disk(hosts, state):
    hosts.create("n1 n2 n3")
    hosts.empty("n2")
    hosts.run(f"raftkv member update n2 --peer-urls={hosts.url('new')}")

    hosts.start("n2", "n1 n2 n3", "--initial-advertise-peer-urls", hosts.url("n2"), at="new", state=state)

    assert hosts.has_data("n2")


def test_the_advice_for_a_member_that_was_built_again_at_a_new_address_works(hosts):
    hosts.create("n1 n2 n3")
    hosts.empty("n3")

    hosts.run(advice_in(hosts.start("n3", "n1 n2 n3=new", at="new").wait_for("member replace")))

    assert hosts.has_data("n3")


def test_the_advice_of_join_for_a_name_in_use_works_beside_one_voter(hosts):
    hosts.create("n1")
    join = ("--join", hosts.url("n1", "client"))
    hosts.start("n2", "", *join).wait_for(READY_LOG_LINE)
    advice = advice_in(
        hosts.servers.start("--name", "n2", *join, "--initial-advertise-peer-urls", hosts.url("new")).refusal(2)
    )

    with subprocess.Popen(
        hosts.command(advice), stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
    ) as replacing:
        try:
            assert "waiting until member" in replacing.stderr.readline()
            hosts.empty("n2")
            hosts.start("n2", "", *join, at="new")
            assert replacing.wait(WAIT_S) == 0
        finally:
            replacing.kill()
    assert hosts.has_data("n2")


def test_the_advice_for_an_empty_majority_works(hosts):
    hosts.create("n1 n2 n3")
    hosts.empty("n2", "n3")
    line = hosts.start("n2", "n1 n2 n3").wait_for("waits for a quorum")
    force = re.search(r"--force-new-cluster", line)[0]

    hosts.nodes["n1"].stop()
    hosts.start("n1", "n1 n2 n3", *force.split())
    hosts.run(advice_in(line))

    assert hosts.has_data("n2")


def test_without_a_state_an_empty_majority_waits_for_the_member_with_the_data(hosts):
    members = ("n1", "n2", "n3")
    for node in [hosts.start(name, "n1 n2 n3") for name in members]:
        node.wait_for(READY_LOG_LINE)
    hosts.run("raftkv put k v")
    hosts.nodes["n1"].kill()
    hosts.empty("n2", "n3")

    for node in [hosts.start(name, "n1 n2 n3") for name in members[1:]]:
        node.wait_for("waits for n1: ")
    hosts.start("n1", "n1 n2 n3")

    hosts.nodes["n2"].wait_for("waits for a quorum")
    assert [hosts.nodes[name].data_dir.exists() for name in members] == [True, False, False]
    assert hosts.nodes["n1"].is_alive


def test_the_advice_works_if_all_members_are_emptied_in_turn(hosts):
    hosts.create("n1 n2 n3")
    hosts.empty("n1", "n2")
    lines = [node.wait_for("waits for a quorum") for node in [hosts.start(name, "n1 n2 n3") for name in ("n1", "n2")]]
    addresses = [hosts.url(name).removeprefix("http://") for name in ("n1", "n2")]
    wait_for(lambda: all(WAS_CALLED in str(answer) for answer in asyncio.run(ask_members(addresses, None))))
    hosts.empty("n3")
    lines.append(hosts.start("n3", "n1 n2 n3").wait_for("its cluster has run"))
    assert all("restart all nodes to create an empty cluster" in line for line in lines)

    for name in ("n1", "n2", "n3"):
        hosts.nodes[name].kill()
        hosts.start(name, "n1 n2 n3")

    assert not any(map(hosts.has_data, ("n1", "n2", "n3")))


def test_the_advice_to_start_once_with_existing_works(hosts):
    hosts.create("n1 n2 n3")
    hosts.empty("n3")
    flags = ("--initial-cluster-token", "another", "--advertise-client-urls", hosts.url("another", "client"))
    state = re.search(
        r"once with --initial-cluster-state (\w+)", hosts.start("n3", "n1 n2 n3", *flags).wait_for("once with")
    )[1]

    hosts.nodes["n3"].kill()
    hosts.start("n3", "n1 n2 n3", *flags, state=state)

    assert hosts.has_data("n3")


def test_the_advice_to_add_a_node_that_was_started_with_existing_works(hosts):
    hosts.create("n1")

    hosts.run(advice_in(hosts.start("n2", "n1 n2", state="existing").refusal(2)))
    hosts.start("n2", "n1 n2", state="existing")

    assert hosts.has_data("n2")


def test_the_advice_to_remove_a_member_that_may_not_rebuild_itself_works(hosts):
    hosts.create("n1 n2 n3")
    hosts.nodes["n3"].kill()
    shutil.rmtree(hosts.nodes["n3"].data_dir / "wal")
    line = hosts.start("n3", "n1 n2 n3", "--auto-rebuild=false").refusal()

    hosts.run(advice_in(line))
    hosts.run(set_aside_in(line))
    assert "start it with --join" in line
    hosts.start("n3", "", "--join", hosts.url("n1", "client"))

    assert hosts.has_data("n3")


def test_the_advice_to_set_the_data_of_a_removed_member_aside_works(hosts):
    hosts.create("n1 n2 n3")
    hosts.nodes["n3"].kill()
    hosts.run("raftkv member remove n3")
    line = hosts.start("n3", "n1 n2 n3").refusal()

    assert "run raftkv data set-aside" in line
    hosts.run("raftkv data set-aside --data-dir n3")
    assert "start it with --join" in line
    hosts.start("n3", "", "--join", hosts.url("n1", "client"))

    assert hosts.has_data("n3")


def test_the_advice_to_remove_a_learner_that_blocks_a_join_works(hosts):
    hosts.create("n1")
    with raftkv.connect(hosts.url("n1", "client"), timeout=WAIT_S) as kv:
        for number in range(LEARNERS_MAX):
            kv.add_member(hosts.url(f"unused{number}"), learner=True)
    joining = hosts.start("n2", "", "--join", hosts.url("n1", "client"))

    hosts.run(advice_in(joining.wait_for("member remove")))

    assert hosts.has_data("n2")


def test_a_node_joins_a_moved_member_through_its_call_and_advises_the_update(hosts):
    hosts.create("n1")
    hosts.nodes["n1"].stop()
    client_url = hosts.url("n1", "client")
    old_urls = ("--initial-advertise-peer-urls", hosts.url("n1"), "--listen-client-urls", client_url)
    hosts.start("n1", "", *old_urls, at="new").wait_for(READY_LOG_LINE)
    joining = hosts.start("n2", "", "--join", client_url)
    joining.wait_for("if the member has moved, run raftkv member update n1")
    joining.wait_for("is a voting member now")

    hosts.run(f"raftkv member update n1 --peer-urls={hosts.url('new')}")

    assert hosts.has_data("n2")


def test_the_advice_to_promote_a_learner_that_may_not_do_so_itself_works(hosts, monkeypatch):
    hosts.create("n1")
    hosts.run(f"raftkv member add n2 --learner --peer-urls={hosts.url('n2')}")
    for line in ("user add root:secret", "user add guest:secret", "auth enable"):
        hosts.run(f"raftkv {line}")
    urls = ("--listen-peer-urls", hosts.url("n2"), "--listen-client-urls", hosts.url("n2", "client"))
    guest = {"RAFTKV_USER": "guest", "RAFTKV_PASSWORD": "secret"}
    joining = hosts.servers.run("--name", "n2", *urls, "--join", hosts.url("n1", "client"), environment=guest)

    hosts.run(advice_in(joining.wait_for("stays a learner")) + " --user root:secret")

    with raftkv.connect(hosts.url("n1", "client"), user="root", password="secret", timeout=WAIT_S) as kv:
        assert [member.is_learner for member in kv.members()] == [False, False]


def test_a_new_cluster_at_the_address_of_a_dead_member_does_not_take_its_place(hosts):
    hosts.create("n1 n2 n3")
    hosts.empty("n3")
    hosts.start("m1", "m1=n3 m2", at="n3").wait_for("describe another cluster")

    hosts.nodes["m1"].kill()
    hosts.start("m1", "m1=n3 m2", "--initial-cluster-token", "another", at="n3")
    hosts.start("m2", "m1=n3 m2", "--initial-cluster-token", "another")

    assert not hosts.has_data("m1")


@pytest.mark.parametrize("members", ["n3 n4", ""], ids=["a list", "alone"])
def test_a_new_cluster_with_the_name_and_address_of_a_dead_member_needs_its_removal(hosts, members):
    hosts.create("n1 n2 n3")
    hosts.empty("n3")
    if members:
        hosts.start("n4", members)
    assert "raftkv member remove" in hosts.start("n3", members).wait_for("describe another cluster")

    hosts.run("raftkv member remove n3")
    hosts.nodes["n3"].kill()
    hosts.start("n3", members, "--data-dir", "new")

    assert not hosts.has_data("n3")


@pytest.mark.parametrize("members", ["n3 n4", ""], ids=["a list", "alone"])
def test_the_advice_for_an_empty_member_whose_flags_describe_another_cluster_works(hosts, members):
    hosts.create("n1 n2 n3")
    hosts.empty("n3")
    if members:
        hosts.start("n4", members)
    assert "start this node with --join" in hosts.start("n3", members).wait_for("describe another cluster")

    hosts.nodes["n3"].kill()
    hosts.start("n3", members, "--join", hosts.url("n1", "client")).wait_for("returns as the new member")

    assert hosts.has_data("n3")


def test_an_empty_member_whose_last_list_names_no_other_member_returns_after_all_have_restarted(hosts):
    hosts.create("n1 n2 n3")
    hosts.nodes["n3"].stop()
    hosts.start("n3", "n3 n4 n5").wait_for(READY_LOG_LINE)
    hosts.empty("n3")
    for name in ("n1", "n2"):
        hosts.nodes[name].stop()
        hosts.start(name, "n1 n2 n3")

    hosts.start("n3", "n3 n4 n5")

    assert hosts.has_data("n3")


def test_the_advice_for_a_copy_that_replaces_its_member_works(hosts):
    hosts.create("n1 n2 n3")
    hosts.nodes["n3"].stop()
    shutil.copytree(hosts.nodes["n3"].data_dir, hosts.servers.directory / "copy")
    original = hosts.start("n3", "n1 n2 n3").ready()
    copy = ("n3", "", "--data-dir", "copy")
    hosts.start(*copy, at="new").refusal()
    original.kill()
    line = hosts.start(*copy, at="new").refusal()

    assert "to test a copy, use raftkv snapshot save --data-dir and raftkv snapshot restore" in line
    hosts.run("raftkv snapshot save --data-dir copy copy.db")
    hosts.run("raftkv snapshot restore copy.db --data-dir tested")
    hosts.run(advice_in(line))
    (hosts.servers.directory / line.rpartition("and remove ")[2]).unlink()
    hosts.start(*copy, at="new")

    assert hosts.has_data("n3")


def test_the_advice_for_a_member_that_calls_from_another_address_works(hosts):
    hosts.create("n1 n2 n3")
    hosts.nodes["n3"].stop()
    hosts.start("n3", "n1 n2 n3", "--initial-advertise-peer-urls", hosts.url("n3"), at="new")

    def advice():
        lines = [line for node in hosts.nodes.values() for line in node.lines]
        return next((line for line in lines if "member update" in line), None)

    wait_for(advice)
    hosts.run(advice_in(advice().replace("URLS", hosts.url("new"))))

    assert hosts.has_data("n3")


def test_the_advice_to_join_another_cluster_works_and_the_growing_cluster_warns_of_nothing(hosts):
    hosts.create("n1")
    hosts.run("raftkv snapshot save saved.db")
    hosts.empty("n1")
    flags = f"--name n1 --data-dir n1 --initial-cluster {hosts.listing('n1')} --initial-advertise-peer-urls {hosts.url('n1')}"
    hosts.run(f"raftkv snapshot restore saved.db {flags}")
    hosts.start("n1", "n1 n2 n3").wait_for(READY_LOG_LINE)
    waiting = hosts.start("n2", "n1 n2 n3", state="new")
    urls = re.search(r"--join (\S+)", waiting.wait_for("another cluster id"))[1]

    waiting.kill()
    hosts.start("n2", "", "--join", urls)

    assert hosts.has_data("n2")
    assert not [line for line in hosts.nodes["n1"].lines if "is ignored" in line]


def test_an_empty_member_returns_although_a_listed_address_leads_to_another_cluster(hosts):
    hosts.create("n1 n2 n3 n4")
    hosts.empty("n4")
    hosts.run("raftkv member remove n4")
    with raftkv.connect(hosts.start("other", "other=n4", at="n4").ready().endpoint, timeout=WAIT_S) as kv:
        for number in range(50):
            kv.put("k", str(number))
        kv.add_member(hosts.url("unused"), learner=True)

    hosts.empty("n2")
    hosts.start("n2", "n1 n2 n3 n4")

    hosts.nodes["n2"].wait_for("returns as the new member")
    assert hosts.has_data("n2")


def test_an_empty_member_returns_beside_one_that_has_never_started(hosts):
    members = "n1 n2 n3 n4 n5"
    for node in [hosts.start(name, members, state="new") for name in members.split()[:4]]:
        node.wait_for(READY_LOG_LINE)
    hosts.run("raftkv put k v")
    hosts.empty("n2")

    hosts.start("n2", members, state="new").wait_for(READY_LOG_LINE)

    assert hosts.has_data("n2")


def test_the_advice_for_ignored_settings_works(hosts):
    def settings():
        return subprocess.run(hosts.command("raftkv cluster-size"), capture_output=True, text=True).stdout

    wanted = ("--voters", "3", "--replace-after", "10m")
    hosts.start("n1", "n1", "--voters", "1", "--replace-after", "5m", state="new").wait_for(READY_LOG_LINE)
    wait_for(lambda: "5m" in settings())
    hosts.nodes["n1"].stop()
    node = hosts.start("n1", "n1", *wanted)

    for flag, value in zip(wanted[::2], wanted[1::2], strict=True):
        advice = re.search(r"(raftkv cluster-size.*) changes it", node.wait_for(f"{flag} "))[1]
        hosts.run(f"{advice} {value}")

    assert re.search(r"\b3\b.*10m", settings(), re.DOTALL), settings()
