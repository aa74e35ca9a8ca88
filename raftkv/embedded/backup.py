"""Runs `raftkv backup run` beside the member, for the argument `backup` of `raftkv.member`.

The backup has a process of its own, so that its replay does not slow the member. It stops when its standard input ends,
and therefore also when the member is killed. Every host runs one: they can share an archive, or have one each.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from raftkv.embedded.directory import BACKUP_VARIABLE_PREFIX, Home

log = logging.getLogger("raftkv")

RESTART_S: Final = 10.0
STOP_S: Final = 4.0
"""Time for shipping the last writes before the member stops."""


async def keep_backup(home: Home, arguments: Sequence[str]) -> None:
    """Run the backup process until this task is cancelled, and start it again whenever it ends."""
    own = ("--endpoints", f"unix://{home.socket('kv')}", "--work-dir", str(home.directory / "member.standby"))
    login = {name[1:]: value for name, value in os.environ.items() if name.startswith(BACKUP_VARIABLE_PREFIX)}
    while True:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-P", "-m", "raftkv.embedded.backup", *own, *arguments),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env=os.environ | login,
        )
        assert process.stdin is not None
        try:
            await _log_output(process)
        finally:
            process.stdin.close()
            try:
                await asyncio.wait_for(_log_output(process), STOP_S)
            except TimeoutError:
                with suppress(ProcessLookupError):
                    process.kill()
        log.error("the backup has ended with status %s, and starts again in %g s", process.returncode, RESTART_S)
        await asyncio.sleep(RESTART_S)


async def _log_output(process: asyncio.subprocess.Process) -> None:
    """Copy the output of a process to the member's log, until the process has ended."""
    assert process.stdout is not None
    async for line in process.stdout:
        text = line.decode(errors="replace").rstrip()
        log.log(logging.INFO if " INFO " in text else logging.WARNING, "backup: %s", text)
    await process.wait()


def _stop_at_end_of_input() -> None:
    os.read(0, 1)
    signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)


if __name__ == "__main__":
    from raftkv.cli import main

    threading.Thread(target=_stop_at_end_of_input, daemon=True).start()
    main(["backup", "run", *sys.argv[1:]])
