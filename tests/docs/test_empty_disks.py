"""The commands with which a guide ends create no second cluster, even with an empty disk and no answer from the others.

A *second cluster* is an empty one that members create by mistake after they have lost their disks. docs/glossary.md
explains *tie-breaker*.
"""

import re
import shlex
import shutil
import signal
from collections import defaultdict

import pytest

import raftkv
from raftkv.diagnosis.doctor import lineage
from raftkv.diagnosis.doctor.cluster import Answer, assembled
from raftkv.lab.cluster.access import call
from raftkv.pb import paths, report_pb2
from tests.docs.page import ROOT, Page, pages
from tests.server.process import servers_in
from tests.support import WAIT_S, wait_for

NOTE = "could create a second cluster"


def commands_in(block):
    return re.findall(r"^raftkv serve (--name .*)", block.text.replace("\\\n", " "), re.MULTILINE)


def growing_guides():
    """The blocks that create a cluster with one member, and let others join it."""
    for page in pages():
        for block in page.blocks:
            first, *others = commands_in(block) or [""]
            if "--join" not in first and any("--join" in one for one in others):
                marks = [pytest.mark.rotated] if "--tie-breaker" in first else []
                yield pytest.param([first, *others], id=page.name, marks=marks)


class Hosts:
    """Runs commands of the manual with a loopback port for each of its addresses."""

    def __init__(self, servers):
        self._servers = servers
        self._ports = defaultdict(lambda: servers.ports(1)[0])
        (servers.directory / "ties").mkdir()

    def start(self, command):
        host = "http://10.0.0." + re.search(r"--name n(\d)", command)[1]
        if "--listen-peer-urls" not in command:
            command = f"--listen-client-urls {host}:2379 --listen-peer-urls {host}:2380 {command}"
        command = re.sub(r"(?<=--tie-breaker )\S+", f"file://{self._servers.directory}/ties", command)
        command = re.sub(r"(?<=//)[\d.]+:\d+", lambda found: f"127.0.0.1:{self._ports[found[0]]}", command)
        return self._servers.run(*shlex.split(command, comments=True))

    def grow(self, first, second):
        """Start n1, n2 and n3, and wait until the last two can continue alone."""
        nodes = [self.start(one).ready() for one in (first, second, second.replace("--name n2", "--name n3"))]
        wait_for(lambda: len(state_at(nodes[2]).membership.voters) == 3, "three voters", timeout_s=90)
        wait_for(lambda: state_at(nodes[2]).has_tie_breaker == ("--tie-breaker" in first), "the record")
        return nodes


def state_at(node):
    report = call(node.endpoint, paths.NODE_REPORT, report_pb2.NodeRequest(), tls=None, timeout_s=WAIT_S)
    return assembled([Answer(report=report, asked_at=0, answered_at=0)], {})


def advice_at(node):
    return [one.mend for one in lineage.findings(state_at(node)) if NOTE in one.what]


@pytest.fixture
def hosts(tmp_path):
    with servers_in(tmp_path) as servers:
        yield Hosts(servers)


@pytest.mark.long
@pytest.mark.parametrize("commands", list(growing_guides()))
def test_the_first_member_of_a_guide_waits_with_an_empty_disk_and_then_copies_the_data(hosts, tmp_path, commands):
    first, *others = hosts.grow(*commands[:2])
    last = [one for one in commands if one.startswith("--name n1 ")][-1]
    with raftkv.connect(first.endpoint, timeout=WAIT_S) as kv:
        kv.put("old", "1")
    if last != commands[0]:
        assert "add --join http://127.0.0.1:" in first.wait_for(NOTE)
    assert [len(advice_at(one)) for one in (first, *others)] == [last != commands[0], 0, 0]
    first.stop()
    shutil.rmtree(tmp_path / "n1.raftkv")
    for one in others:
        one.process.send_signal(signal.SIGSTOP)

    first = hosts.start(last)
    first.wait_for("waits to be added" if "--join" in last else "its cluster exists already")
    with raftkv.connect(first.endpoint, timeout=0.3) as kv, pytest.raises(raftkv.RequestError):
        kv.put("new", "1")
    for one in others:
        one.process.send_signal(signal.SIGCONT)

    with raftkv.connect(first.ready().endpoint, timeout=WAIT_S) as kv:
        assert kv.get("old").text == "1"
    assert not advice_at(first)


@pytest.mark.long
def test_five_members_with_the_same_flags_have_three_voters_and_one_returns_from_an_empty_disk(hosts, tmp_path):
    (block,) = (one for one in Page(ROOT / "docs/members.md").blocks if one.text.startswith("MEMBERS="))
    (command,) = commands_in(block)
    members = block.lines[0].removeprefix("MEMBERS=")
    commands = [
        command.replace("n1", f"n{number}").replace("10.0.0.1", f"10.0.0.{number}").replace("$MEMBERS", members)
        for number in range(1, 6)
    ]
    first, *others = [one.ready() for one in list(map(hosts.start, commands))]
    with raftkv.connect(first.endpoint, timeout=WAIT_S) as kv:
        kv.put("old", "1")
    wait_for(lambda: len(state_at(others[0]).membership.voters) == 3, "three voters", timeout_s=180)
    first.stop()
    shutil.rmtree(tmp_path / "n1.raftkv")

    with raftkv.connect(hosts.start(commands[0]).ready().endpoint, timeout=WAIT_S) as kv:
        assert kv.get("old").text == "1"


@pytest.mark.parametrize("name", ["members", "zones", "tie-breaker", "getting-started", "kubernetes"])
def test_the_last_command_of_each_member_in_a_guide_can_find_its_cluster(name):
    blocks = Page(ROOT / f"docs/{name}.md").blocks
    last = {(block.line, one.split()[1]): one for block in blocks for one in commands_in(block)}

    assert last
    assert [one for one in last.values() if not re.search("--join|--tie-breaker|--initial-cluster", one)] == []


def test_no_command_of_the_manual_lets_empty_disks_create_a_second_cluster():
    commands = [
        one
        for page in pages()
        for block in page.blocks
        for one in re.findall(r"raftkv serve .*", block.text.replace("\\\n", " "))
    ]
    listing = [one for one in commands if "--initial-cluster " in one]

    assert listing
    assert [one for one in listing if "--initial-cluster-state new" in one] == []


def test_no_configuration_file_of_the_manual_lets_empty_disks_create_a_second_cluster():
    files = [block.text for page in pages() for block in page.blocks if block.language == "yaml"]
    listing = [one for one in files if "initial-cluster:" in one]

    assert listing
    assert [one for one in listing if "initial-cluster-state: new" in one] == []
