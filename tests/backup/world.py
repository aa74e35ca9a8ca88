"""A backup process on a thread, commands in this process, and comparisons of states."""

from __future__ import annotations

import io
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from raftkv.backup import process
from raftkv.backup.archive import Archive, no_progress
from raftkv.backup.board import Board, Options
from raftkv.backup.plan import plan_for
from raftkv.backup.replay import LATEST, Target
from raftkv.cli.main import run
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths, rpc_pb2
from raftkv.state.auth import THE_NODE
from tests.support import WAIT_S, wait_for

FORMAT_1 = Path(__file__).with_name("format-1")
FAST = Options(interval_s=0.05)
EVERYTHING = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")


class Memory:
    """Implements `ArchiveStore`, and counts the requests that S3 would get."""

    def __init__(self):
        self.objects = {}
        self.requests = 0

    def __str__(self):
        return "memory"

    def prepare(self):
        pass

    def get(self, name):
        self.requests += 1
        return self.objects.get(name)

    def put(self, name, data, *, replaces=False):
        self.requests += 1
        is_stored = replaces or name not in self.objects
        if is_stored:
            self.objects[name] = data
        return is_stored

    def delete(self, name):
        self.requests += 1
        self.objects.pop(name, None)

    def names(self, folder, *, after=""):
        found = sorted(name for name in self.objects.copy() if name.startswith(f"{folder}/") and name > after)
        self.requests += 1 + len(found) // 1000
        return iter(found)

    def close(self):
        pass


class Result(NamedTuple):
    code: int
    out: str
    err: str


def raftkv(*arguments: object) -> Result:
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
        code = run([str(one) for one in arguments])
    return Result(code, out.getvalue(), err.getvalue())


def at(caller: Caller, *arguments: object) -> Result:
    timeouts = ("--command-timeout", f"{WAIT_S:g}s", "--dial-timeout", f"{WAIT_S:g}s")
    return raftkv("--endpoints", caller.endpoints[0], *timeouts, *arguments)


def caller_at(endpoints: Sequence[str], login: tuple[str, str] | None = None) -> Caller:
    return Caller(endpoints, Timeouts(call_s=WAIT_S, dial_s=WAIT_S), login=login)


def put(caller: Caller, key: str, value: str = "v", lease: int = 0) -> int:
    return caller.call(paths.PUT, key=key.encode(), value=value.encode(), lease=lease).header.revision


@contextmanager
def backing_up(
    archive: Archive, endpoints: Sequence[str], work: Path, login: tuple[str, str] | None = None, **options: float
) -> Iterator[Board]:
    board = Board()
    arguments = (archive, partial(caller_at, endpoints, login), work, replace(FAST, **options), board)
    thread = threading.Thread(target=process.run, args=arguments)
    thread.start()
    try:
        yield board
    finally:
        board.stopping.set()
        thread.join()
        archive.close()


def wait_restored(board: Board, revision: int = 1) -> None:
    try:
        wait_for(lambda: board.stopping.is_set() or board.status("").restored_revision >= revision)
    except TimeoutError:
        raise AssertionError(f"revision {revision} was not restored: {board.status('')}") from None
    assert board.bug is None, repr(board.bug)


def wait_problem(board: Board, text: str) -> None:
    wait_for(lambda: any(text in one for one in board.status("").problems), f"the problem {text!r}")


def restored_keys(archive: Archive, state: Path, target: Target = LATEST, timeline: int = 0) -> rpc_pb2.RangeResponse:
    with plan_for(archive, target, no_progress, timeline=timeline).restored(state, no_progress) as replay:
        return replay.machine.range(EVERYTHING, THE_NODE)
