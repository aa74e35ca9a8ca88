"""Members that move to other addresses, as docs/members.md describes."""

from __future__ import annotations

import shutil

import pytest

import raftkv
from tests.server.process import ServerProcess, Servers
from tests.support import wait_for

pytestmark = pytest.mark.long

NAMES = ("n1", "n2", "n3")


class Trio:
    """Three members that always start with the `--initial-cluster` of their first start."""

    def __init__(self, servers: Servers) -> None:
        self._servers = servers
        self.urls: dict[str, str] = {}
        self.move(*NAMES)
        self._members = ",".join(f"{name}={url}" for name, url in self.urls.items())
        self.running = {name: self.start(name) for name in NAMES}

    def move(self, *names: str) -> None:
        self.urls |= {name: f"http://127.0.0.1:{self._servers.ports(1)[0]}" for name in names}

    def start(self, name: str, *flags: str) -> ServerProcess:
        url = self.urls[name]
        own = ("--name", name, "--listen-peer-urls", url, "--initial-advertise-peer-urls", url)
        data_dir = self._servers.directory / name
        return self._servers.start(*own, "--initial-cluster", self._members, *flags, data_dir=data_dir)

    def restart(self, name: str, *flags: str) -> None:
        assert self.running[name].ready().stop() == 0  # Before that, SIGTERM ends the process without cleanup.
        self.running[name] = self.start(name, *flags)

    def client(self) -> raftkv.Client:
        return raftkv.connect([serving.endpoint for serving in self.running.values()], timeout=30.0)

    def update_peer_urls(self, name: str) -> None:
        with self.client() as kv:
            member = next(member for member in kv.members() if member.name == name)
            kv.update_member(member.id, self.urls[name])


@pytest.fixture
def trio(servers: Servers) -> Trio:
    trio = Trio(servers)
    with trio.client() as kv:
        kv.put("a", "1")
        wait_for(lambda: {member.name for member in kv.members() if member.client_urls} == set(NAMES))
    return trio


def assert_each_serves(trio: Trio) -> None:
    """A linearizable read from each member alone."""
    for serving in trio.running.values():
        with raftkv.connect(serving.endpoint, timeout=30.0) as kv:
            assert kv.get("a").text == "1"


def test_a_member_can_move_to_another_address(trio: Trio) -> None:
    trio.move("n2")
    trio.update_peer_urls("n2")

    trio.restart("n2")

    assert_each_serves(trio)


def test_all_members_can_change_their_addresses_at_once(trio: Trio) -> None:
    trio.move(*NAMES)
    dials = [word for name in NAMES for word in ("--peer-dial", f"{name}={trio.urls[name].removeprefix('http://')}")]
    for name in NAMES:
        trio.restart(name, *dials)
    for name in NAMES:
        trio.update_peer_urls(name)

    for name in NAMES:
        trio.restart(name)

    assert_each_serves(trio)


def test_an_empty_member_returns_at_a_new_address_that_its_list_lacks(trio: Trio) -> None:
    trio.move("n2")
    trio.update_peer_urls("n2")
    assert trio.running["n2"].stop() == 0
    shutil.rmtree(trio.running["n2"].data_dir)

    trio.running["n2"] = trio.start("n2", "--initial-cluster-state", "auto")

    assert_each_serves(trio)


def test_a_node_that_only_joins_does_not_help_empty_nodes_to_create_a_cluster(servers: Servers) -> None:
    urls = {name: f"http://127.0.0.1:{port}" for name, port in zip(NAMES[:2], servers.ports(2), strict=True)}
    members = ",".join(f"{name}={url}" for name, url in urls.items())

    def start(name: str, state: str) -> ServerProcess:
        own = ("--name", name, "--listen-peer-urls", urls[name], "--initial-advertise-peer-urls", urls[name])
        flags = ("--initial-cluster", members, "--initial-cluster-state", state)
        return servers.start(*own, *flags, data_dir=servers.directory / name)

    waiting = start("n1", "auto")
    waiting.wait_for("waits for n2")
    start("n2", "existing")

    assert "waits for n2" in waiting.wait_for("waits for an existing cluster")
