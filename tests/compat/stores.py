"""The command line of programs that run other large programs on a store while faults are injected into it."""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from raftkv.errors import RaftkvError
from tests.compat.packages import FetchError
from tests.compat.systems import COMMANDS

Installed = TypeVar("Installed")


def run(
    module: str,
    about: str | None,
    *,
    install: Callable[[], Installed],
    check: Callable[[str, list[str], Installed, bool], bool],
    faults: Iterable[str],
    usual: Sequence[str],
) -> int:
    """Run the command. Returns its exit code.

    Args:
        module: its name for `python -m`.
        about: its docstring.
        install: installs the programs.
        check: returns whether they continued on that store through those faults, with or without a secret.
        faults: all faults.
        usual: the faults that are injected by default.
    """
    installed = [name for name, (command, *_) in COMMANDS.items() if shutil.which(command)]
    parser = argparse.ArgumentParser(prog=f"python -m {module}", description=(about or "").partition("\n")[0])
    parser.add_argument("--on", action="append", choices=list(COMMANDS), help="which store; both by default")
    parser.add_argument(
        "--fault", action="append", choices=list(faults), help=f"may be given again; by default {', '.join(usual)}"
    )
    parser.add_argument("--secret", action="store_true", help="give raftkv a secret, and its client a login")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # So that all processes end with this one.
    try:
        programs = install()
        results = {
            system: check(system, arguments.fault or list(usual), programs, arguments.secret and system == "raftkv")
            for system in arguments.on or sorted(installed, reverse=True)
        }
    except (FetchError, RaftkvError, OSError) as error:
        say(f"Error: {error}")
        return 1
    return 0 if results.get("raftkv", True) else 1


def say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()
