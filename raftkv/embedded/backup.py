"""Runs `raftkv backup run` beside the member, for the argument `backup` of `raftkv.member`.

The backup has a process of its own, so that its replay does not slow the member. It stops when its standard input ends,
and therefore also when the member is killed. Every host runs one: they can share an archive, or have one each. The process
writes its log records as JSON, and the problems in them are passed on to the *workers*, the application's processes.
`Home` is the member's directory.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from raftkv.embedded.directory import BACKUP_END_S, BACKUP_VARIABLE_PREFIX, Home
from raftkv.system.shield import shielded

log = logging.getLogger("raftkv")

RESTART_S: Final = 10.0
PROBLEM_CHARACTERS_MAX: Final = 600
RECORD_CHARACTERS_MAX: Final = 2000


async def keep_backup(member_dir: Home, arguments: Sequence[str], tell: Callable[[str], None]) -> None:
    """Run the backup process, and start it again whenever it ends. When this task is cancelled, the process first stores
    the last writes. `tell` gets its latest problem, which is empty if there is none.
    """
    own = (
        "--endpoints",
        f"unix://{member_dir.socket('kv')}",
        "--work-dir",
        str(member_dir.directory / "member.standby"),
    )
    passed = {name[1:]: value for name, value in os.environ.items() if name.startswith(BACKUP_VARIABLE_PREFIX)}
    command = (sys.executable, "-P", "-m", "raftkv.embedded.backup", *own, *arguments)
    ending = asyncio.Event()
    run = partial(_run, command, os.environ | passed, ending, tell)
    try:
        while True:
            running = asyncio.create_task(run())
            status = await shielded(running)  # Even a process that is still starting must store the last writes.
            log.error("the backup has ended with status %s, and starts again in %g s", status, RESTART_S)
            await asyncio.sleep(RESTART_S)
    except asyncio.CancelledError:
        ending.set()
        if running.done() or await running:  # It has ended too early, or has failed.
            await run()
        raise


async def _run(
    command: Sequence[str], environment: dict[str, str], ending: asyncio.Event, tell: Callable[[str], None]
) -> int | None:
    """Run one process, stop it when `ending` is set, and return its exit status."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, stderr=pipe, env=environment)
    assert process.stdin is not None
    reading, asked = asyncio.create_task(_read_output(process, tell)), asyncio.create_task(ending.wait())
    await asyncio.wait([reading, asked], return_when=asyncio.FIRST_COMPLETED)
    asked.cancel()
    process.stdin.close()
    try:
        await asyncio.wait_for(reading, BACKUP_END_S)
    except TimeoutError:
        with suppress(ProcessLookupError):
            process.kill()
        problem = f"the last writes might be missing, because the backup has not ended within {BACKUP_END_S:g} s"
        log.error("%s", problem)
        tell(problem)
    return process.returncode


async def _read_output(process: asyncio.subprocess.Process, tell: Callable[[str], None]) -> None:
    """Copy the output of a process to the member's log, and pass on its problems, until the process has ended."""
    assert process.stdout is not None
    assert process.stderr is not None
    _, error = await asyncio.gather(_read_records(process.stdout, tell), _read_errors(process.stderr))
    if await process.wait():
        tell(
            error[:PROBLEM_CHARACTERS_MAX] or f"its process has ended with status {process.returncode}; see member.log"
        )


async def _read_records(lines: asyncio.StreamReader, tell: Callable[[str], None]) -> None:
    problems: dict[str, str] = {}  # By task, the latest one last.
    async for line in lines:
        if not line.endswith(b"\n"):  # The process was killed while it wrote.
            return
        level, text, task, problem = json.loads(line)
        log.log(min(level, logging.WARNING), "backup: %s", text)
        if task:
            problems.pop(task, None)
            if problem:
                problems[task] = problem[:PROBLEM_CHARACTERS_MAX]
            tell(next(reversed(problems.values()), ""))


async def _read_errors(lines: asyncio.StreamReader) -> str:
    """Log the standard error of a process, and return the error with which the command has ended, if there is one."""
    error = ""
    async for line in lines:
        text = line.decode(errors="replace").rstrip()
        log.warning("backup: %s", text)
        error = text.removeprefix("Error: ") if text.startswith("Error: ") else error
    return error


class _Records(logging.Formatter):
    """Formats a record for `_read_records`. `Board.set_problem` adds the task and its problem."""

    def format(self, record: logging.LogRecord) -> str:
        fields = (getattr(record, name, "") for name in ("task", "problem"))
        return json.dumps([record.levelno, record.getMessage()[:RECORD_CHARACTERS_MAX], *fields])


def _stop_at_end_of_input() -> None:
    os.read(0, 1)
    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)


if __name__ == "__main__":
    # A service manager sends SIGTERM to all processes at once, but the workers still write then, so it stays blocked.
    # The command unblocks SIGINT as soon as it can end in order.
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM, signal.SIGINT})
    signal.signal(signal.SIGINT, signal.default_int_handler)  # An ignored signal might not stay pending.

    from raftkv.cli import main

    handler = logging.StreamHandler(sys.stdout)
    handler.setFormatter(_Records())
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    threading.Thread(target=_stop_at_end_of_input, daemon=True).start()
    main(["backup", "run", *sys.argv[1:]])
