"""An embedded member (`raftkv.member`) that hangs is restarted, and no other is.

Workers are the processes of the application. `home` is the member's directory.
"""

from __future__ import annotations

import json
import signal
import socket
from pathlib import Path

import pytest

import raftkv
from raftkv.embedded.directory import Home
from raftkv.embedded.hanging import Silence, kill_if_ready, mark_ready
from raftkv.system.process import ProcessRef
from tests.embedded.conftest import Applications, member_process_in
from tests.support import PROGRAM_S, wait_for


@pytest.mark.long
@pytest.mark.parametrize("is_new_worker", [False, True])
def test_a_member_that_hangs_is_restarted_with_its_data(
    home: Path, monkeypatch: pytest.MonkeyPatch, is_new_worker: bool
) -> None:
    with raftkv.member(home, linger=600, timeout=PROGRAM_S) as kv:
        kv.put("mode", "blue")
        hanging = member_process_in(home)
        if is_new_worker:
            kv.close()
        monkeypatch.setattr("raftkv.embedded.hanging.SILENCE_S_MAX", 4)

        hanging.send(signal.SIGSTOP)

        with raftkv.member(home, linger=600, timeout=PROGRAM_S) if is_new_worker else kv as worker:
            wait_for(lambda: not hanging.alive, "the end of the member")
            assert worker.require("mode").text == "blue"


@pytest.mark.long
def test_an_idle_member_sends_heartbeats(home: Path) -> None:
    with raftkv.member(home, linger=0), socket.socket(socket.AF_UNIX) as worker:
        worker.settimeout(PROGRAM_S)
        worker.connect(str(Home(home).socket("member")))

        with worker.makefile() as lines:
            assert [json.loads(lines.readline())["state"] for _ in range(3)] == ["ready"] * 3


@pytest.mark.long
def test_a_silent_process_is_not_killed_unless_it_has_marked_itself(tmp_path: Path, applications: Applications) -> None:
    home, starting = Home(tmp_path), applications.start("print(input())")

    kill_if_ready(home, ProcessRef.of(starting.process.pid))
    mark_ready(home)
    kill_if_ready(home, ProcessRef.of(starting.process.pid))

    assert starting.ask("alive") == "alive"


def test_a_pause_of_the_whole_host_is_not_taken_for_a_hanging_member() -> None:
    silence = Silence()

    silence.add(3600)

    assert not silence.is_too_long
