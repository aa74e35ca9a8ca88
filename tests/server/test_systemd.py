"""A node's notifications to systemd, received on a socket."""

from __future__ import annotations

import asyncio
import os
import socket
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

import pytest

from raftkv.startup.systemd import Systemd
from tests.node.support import member
from tests.server.process import READY_LOG_LINE, ServerProcess, Servers
from tests.support import copy_data_dir, eventually

pytestmark = pytest.mark.long

WAIT_S = 20.0


class Listener:
    """Receives notifications in place of systemd."""

    def __init__(self, address: str) -> None:
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(address)
        self.heard: list[str] = []

    def wait_for(self, line: str, *, timeout_s: float = WAIT_S) -> None:
        end = time.monotonic() + timeout_s
        while not any(heard.startswith(line) for heard in self.heard):
            self.socket.settimeout(max(0.001, end - time.monotonic()))
            self.heard += self.socket.recv(4096).decode().split("\n")


@pytest.fixture
def systemd(tmp_path: Path) -> Iterator[Listener]:
    listener = Listener(str(tmp_path / "notify"))
    yield listener
    listener.socket.close()


def environment(listener: Listener) -> dict[str, str]:
    return {"NOTIFY_SOCKET": str(listener.socket.getsockname()), "WATCHDOG_USEC": "600000"}


def test_a_node_notifies_systemd_of_start_status_and_stop(servers: Servers, systemd: Listener) -> None:
    serving = servers.start(environment=environment(systemd))

    systemd.wait_for("READY=1")
    assert "EXTEND_TIMEOUT_USEC=30000000" in systemd.heard
    systemd.wait_for("STATUS=leads in term 1")
    systemd.heard.clear()
    signs = []
    for _ in range(6):
        systemd.wait_for("WATCHDOG=1")
        systemd.heard.clear()
        signs.append(time.monotonic())
    pauses = sorted(later - earlier for earlier, later in pairwise(signs))
    assert pauses[len(pauses) // 2] < 0.6, "a busy machine makes for a long one now and then"
    assert serving.stop() == 0
    systemd.wait_for("STOPPING=1")


def test_a_member_that_repairs_itself_does_not_report_a_stop(servers: Servers, systemd: Listener) -> None:
    """After STOPPING=1, systemd kills a process that runs on."""
    ports = servers.ports(3)
    members = ",".join(f"n{number}=http://127.0.0.1:{port}" for number, port in enumerate(ports, 1))

    def start(number: int, directory: str, variables: dict[str, str]) -> ServerProcess:
        url = f"http://127.0.0.1:{ports[number - 1]}"
        flags = ("--name", f"n{number}", "--initial-cluster", members, "--listen-peer-urls", url)
        data_dir = servers.directory / directory
        return servers.start(*flags, "--initial-advertise-peer-urls", url, data_dir=data_dir, environment=variables)

    nodes = [start(number, f"n{number}", {}) for number in (1, 2, 3)]
    for node in nodes:
        node.wait_for(READY_LOG_LINE)
    nodes[2].stop()
    copy_data_dir(servers.directory / "n3", servers.directory / "older")
    later = start(3, "n3", {})
    later.wait_for(READY_LOG_LINE)
    later.stop()

    older = start(3, "older", environment(systemd))

    older.wait_for("an older copy")
    systemd.wait_for("READY=1")
    assert "STOPPING=1" not in systemd.heard


def test_a_node_without_a_quorum_asks_systemd_for_more_time(servers: Servers, systemd: Listener) -> None:
    ports = servers.ports(4)
    members = ",".join(f"n{number}=http://127.0.0.1:{port}" for number, port in enumerate(ports[:3], 1))

    def start(number: int, variables: dict[str, str]) -> ServerProcess:
        url = f"http://127.0.0.1:{ports[number - 1]}"
        flags = ("--name", f"n{number}", "--initial-cluster", members, "--listen-peer-urls", url)
        data_dir = servers.directory / f"n{number}"
        return servers.start(*flags, "--initial-advertise-peer-urls", url, data_dir=data_dir, environment=variables)

    first = start(1, environment(systemd)).ready()
    systemd.wait_for("STATUS=no leader")
    for _ in range(5):
        systemd.heard.clear()
        systemd.wait_for("WATCHDOG=1")
        systemd.wait_for("EXTEND_TIMEOUT_USEC=30000000")
        assert "READY=1" not in systemd.heard
    assert not any(READY_LOG_LINE in line for line in first.lines)

    second = start(2, {})

    systemd.wait_for("READY=1")
    first.wait_for(READY_LOG_LINE)
    second.wait_for(READY_LOG_LINE)


async def test_a_notification_is_repeated_if_systemds_socket_is_full(systemd: Listener, tmp_path: Path) -> None:
    address, said = str(systemd.socket.getsockname()), list[str]()

    class Teller(Systemd):
        def tell(self, *lines: str) -> bool:
            said.extend(lines)
            return super().tell(*lines)

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as others, suppress(BlockingIOError):
        others.setblocking(False)
        while True:  # Until the socket is full.
            others.sendto(b"X_OTHERS=1", address)
    async with member(tmp_path) as this:
        await this.leads()
        ready = asyncio.create_task(asyncio.sleep(0))
        accompanying = asyncio.create_task(Teller(address, watchdog_s=0.1).accompany(this.node, ready))
        await eventually(lambda: "READY=1" in said)

        await asyncio.to_thread(systemd.wait_for, "READY=1")

        this.node.stop()
        await accompanying


def test_systemd_is_asked_for_more_time_while_the_event_loop_is_blocked(systemd: Listener) -> None:
    with Systemd(str(systemd.socket.getsockname()), extend_every_s=0.01).starting():
        for _ in range(3):
            systemd.heard.clear()
            systemd.wait_for("EXTEND_TIMEOUT_USEC=")


def test_a_node_that_waits_for_members_asks_for_more_time_beyond_the_limit_for_reading(systemd, monkeypatch):
    monkeypatch.setattr("raftkv.startup.systemd.READ_DATA_S_MAX", 0.2)
    notifier = Systemd(str(systemd.socket.getsockname()), extend_every_s=0.1)

    with notifier.starting():
        notifier.waits("waits for n3")
        for _ in range(5):
            systemd.heard.clear()
            systemd.wait_for("EXTEND_TIMEOUT_USEC=")
        systemd.wait_for("STATUS=waits for n3")


@pytest.mark.skipif(sys.platform != "linux", reason="abstract sockets are Linux's")
def test_systemds_socket_may_be_abstract_and_is_not_inherited() -> None:
    name = f"raftkv-test-{os.getpid()}"
    listener = Listener(f"\0{name}")
    variables = {"NOTIFY_SOCKET": f"@{name}", "WATCHDOG_USEC": "1", "WATCHDOG_PID": "1", "HOME": "/"}

    Systemd.from_environment(variables, pid=2).tell("READY=1")

    listener.wait_for("READY=1", timeout_s=1.0)
    listener.socket.close()
    assert variables == {"HOME": "/"}


def test_without_systemd_no_notification_is_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.startup.systemd.socket", None)  # Any use of it raises an error.
    absent, threads = Systemd.from_environment({}, pid=1), set(threading.enumerate())

    with absent.starting():
        assert not absent.tell("READY=1")
        assert set(threading.enumerate()) <= threads
