"""Numbered hosts with `raftkv serve`, and what an operator or a hypervisor does with them."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

import raftkv
from tests.server.process import READY_LOG_LINE, ServerProcess, Servers
from tests.support import copy_data_dir, wait_for

NUMBERS = (1, 2, 3, 4)


class Hosts:
    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        self.directory = servers.directory
        self.nodes: dict[int, ServerProcess] = {}
        self.client_urls, self.peer_urls = (
            {number: f"http://127.0.0.1:{port}" for number, port in zip(NUMBERS, servers.ports(4), strict=True)}
            for _ in range(2)
        )
        (self.directory / "ties").mkdir()
        self.three = ("--initial-cluster", self.members(1, 2, 3))
        self.pair = ("--initial-cluster", self.members(1, 2), "--tie-breaker", f"file://{self.directory}/ties")

    def members(self, *numbers: int) -> str:
        return ",".join(f"n{number}={self.peer_urls[number]}" for number in numbers)

    def disk(self, number: int) -> Path:
        return self.directory / f"n{number}.raftkv"

    # Processes

    def start(self, numbers: int | tuple[int, ...], *flags: str) -> None:
        """Listed members start as in etcd, unless `flags` have another state. Empty disks can then create a cluster."""
        if "--initial-cluster" in flags:
            flags = ("--initial-cluster-state", "new", *flags)
        for number in (numbers,) if isinstance(numbers, int) else numbers:
            self.nodes[number] = self.servers.run(
                *("--name", f"n{number}", "--listen-client-urls", self.client_urls[number]),
                *("--listen-peer-urls", self.peer_urls[number], *flags),
            )

    def up(self, numbers: int | tuple[int, ...], *flags: str, probe: str = "health") -> None:
        self.start(numbers, *flags)
        for number in (numbers,) if isinstance(numbers, int) else numbers:
            wait_for(lambda number=number: self.is_healthy(number, probe))
            if probe == "health":
                self.nodes[number].wait_for(
                    READY_LOG_LINE
                )  # A new cluster is healthy just before it has raised its version.

    def is_healthy(self, number: int, probe: str = "health") -> bool:
        assert self.nodes[number].is_alive, self.nodes[number].lines[-5:]
        try:
            with urllib.request.urlopen(f"{self.client_urls[number]}/{probe}", timeout=2):
                return True
        except OSError:
            return False

    def stop(self, *numbers: int) -> None:
        for number in numbers:
            assert self.nodes[number].stop() == 0

    def crash(self, *numbers: int) -> None:
        """End these nodes at the same moment, as a power cut does."""
        for number in numbers:
            self.nodes[number].process.send_signal(signal.SIGSTOP)
        for number in numbers:
            self.nodes[number].stop(signal.SIGKILL)

    # Disks

    def copy(self, number: int) -> Path:
        """Copy a disk. A running node is paused meanwhile, as for the snapshot of a virtual machine."""
        copy = self.directory / f"copy-{len(list(self.directory.glob('copy-*')))}"
        self.nodes[number].process.send_signal(signal.SIGSTOP)
        copy_data_dir(self.disk(number), copy)
        self.nodes[number].process.send_signal(signal.SIGCONT)
        return copy

    def replace_disk(self, number: int, copy: Path | None = None) -> None:
        shutil.rmtree(self.disk(number))
        if copy is not None:
            copy_data_dir(copy, self.disk(number))

    def restore(self, number: int, snapshot: Path) -> None:
        """Replace a disk by that of a member of three, restored from a snapshot."""
        self.replace_disk(number)
        member = ("--name", f"n{number}", "--initial-advertise-peer-urls", self.peer_urls[number])
        self.cli("snapshot", "restore", snapshot, "--data-dir", self.disk(number), *member, *self.three)

    # Clients

    def put(self, number: int, key: str, value: str) -> None:
        with raftkv.connect([self.client_urls[number]]) as kv:
            kv.put(key, value, timeout=30)

    def get(self, number: int, key: str, *, timeout_s: float = 30) -> str | None:
        with raftkv.connect([self.client_urls[number]]) as kv:
            found = kv.get(key, timeout=timeout_s)
        return None if found is None else found.value.decode()

    def cli(self, *arguments: object, at: int = 1, code: int | None = 0) -> str:
        command = [sys.executable, "-m", "raftkv", "--endpoints", self.client_urls[at], *map(str, arguments)]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)
        assert code in (None, done.returncode), done
        return done.stdout or done.stderr

    def json(self, *arguments: object, at: int = 1) -> Any:
        """A node that starts, or is just being refused, does not answer for a moment."""
        outputs: list[str] = []

        def answers() -> bool:
            outputs.append(self.cli(*arguments, "-w", "json", at=at, code=None))
            return not outputs[-1].startswith("Error: no node answers")

        wait_for(answers, f"an answer of n{at}")
        return json.loads(outputs[-1])

    def wait_for_pair(self, at: int = 1) -> None:
        """Wait until either member of a pair may fail."""
        wait_for(lambda: self.json("tie-breaker", "show", at=at)["successors"] == ["n1", "n2"])

    def advice(self, at: int) -> list[str]:
        """What the doctor advises for refused data."""
        return [one["mend"] for one in self.json("doctor", at=at)["findings"] if one["check"] == "lineage"]
