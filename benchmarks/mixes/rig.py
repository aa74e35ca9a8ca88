"""Build the Go program, and run it against a production installation."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import click

from tests.rigs.gauges import exact_cpu_seconds
from tests.rigs.go import built
from tests.rigs.production import Site

MIXES: Final = {
    "get": "get",
    "put": "put",
    "half": "half gets, half puts",
    "update": "get, then compare-and-put",
    "swap": "compare a value, and put with prev_kv",
    "create-or-get": "create a missing key, or else get it",
    "delete-prefix": "put two keys, and delete their prefix",
    "list-5": "list 5 keys",
    "list-100": "list 100 keys",
    "create-delete": "create and delete, as Kubernetes does",
    "txn-5": "a comparison and five puts",
    "register": "grant, put, revoke",
    "watch": "watch a key, put it, and cancel",
    "random-range": "ranges with random options",
    "random-txn": "random transactions",
    "mutex": "one mutex, after 20,000 uses",
}
"""The title of each mix in load/mixes.go."""
CALLERS_MAX: Final = 200
"""As in load/folder.go."""


@dataclass(frozen=True, kw_only=True)
class Turn:
    """The operations of one mix on one system.

    Attributes:
        cpu_us: CPU time of all members for each answered operation. It counts from the end of the previous turn, because
            members defer work, such as the commit of their database.
        errors: operations that have failed, or got a wrong answer.
    """

    per_s: float
    p99_ms: float
    cpu_us: float
    errors: int
    first_error: str


def built_program() -> AbstractContextManager[Path]:
    return built(Path(__file__).with_name("load"))


class Load:
    """The running Go program. It sends requests only during a turn."""

    def __init__(self, process: subprocess.Popen[str], member_pids: Sequence[int]) -> None:
        self.member_pids = member_pids
        self._process = process
        self._cpu_s = sum(map(exact_cpu_seconds, member_pids))

    def run_turn(self, mix: str, callers: int, seconds: float, seed: int) -> Turn:
        print(mix, callers, seconds, seed, file=self._process.stdin, flush=True)
        tally = json.loads(_next_line(self._process))
        before_s = self._cpu_s
        self._cpu_s = sum(map(exact_cpu_seconds, self.member_pids))
        return Turn(
            per_s=tally["answered"] / tally["seconds"],
            p99_ms=tally["p99_ms"],
            cpu_us=1e6 * (self._cpu_s - before_s) / max(1, tally["answered"]),
            errors=tally["failed"] + tally["wrong"],
            first_error=tally["first_error"],
        )


def _next_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None
    line = process.stdout.readline()
    if not line:
        raise click.ClickException(f"the Go program has ended with status {process.wait()}")
    return line


@contextmanager
def running_load(program: Path, site: Site) -> Iterator[Load]:
    """Yield the load when it has filled the store of a new installation."""
    _, *flags = site.etcdctl("shop")
    with subprocess.Popen([program, *flags], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            _next_line(process)
            yield Load(process, [site.cluster.pid(name) or 0 for name in site.cluster.names])
        finally:
            process.kill()
