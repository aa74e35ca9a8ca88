"""The `raftkv` command, with the syntax and output of etcdctl.

    argv ─► main.run ─► LazyGroup ─► put | get | … ─► requests ─► net/caller.py  ─► printers ─► stdout
             exit codes   imports one     options      builds       tries each        format the
             one error    module on use   (global ones messages     endpoint until    response like
             line                         anywhere)                 the deadline      etcdctl

A command is a short function: it creates a request message from the arguments, sends it, and passes the response to a
printer (`answers.py`). `etcdctl/requests.py`, `goformat.py` and `printers/` contain only pure functions, which are
tested without a server. The tests in `tests/cli` run the same command lines with raftkv and with etcdctl, which uses a
real etcd, and compare the outputs.

Commands that keep running, such as `watch`, `lock` and `lease keep-alive`, use the Python client instead of the
blocking `net/caller.py`. It handles failovers, resumes watches and detects a wrong cluster, but takes longer to import.

Commands start fast, because each command imports only what it needs. For example, `raftkv version` imports only click,
and `raftkv put` imports click and protobuf. Only commands that start nodes, such as `raftkv serve`, import the server's
modules. Of the other packages, only `embedded` imports `raftkv.cli`, for its member and its backup.

Exit codes: 0 success; 1 the request failed (`Error: ...` on stderr, one line); 2 invalid flag or value; 3 invalid
transaction; 4 output format not supported by the command; 5 the server ended a watch; 128 missing, surplus or
contradicting arguments; 130 Ctrl-C; 141 the reader of the output has exited. `raftkv lock NAME COMMAND` exits with the
exit code of COMMAND. Codes 1, 3, 4, 5 and 128 have the same meaning as in etcdctl.

The command line does not look up endpoints in DNS (--discovery-srv), and has no completion for PowerShell.
"""

from __future__ import annotations

import faulthandler
import gc
import os
import sys
from collections.abc import Sequence

from raftkv.system.extras import EXTRA_BY_COMMAND, how_to_install
from raftkv.system.first_process import end_on_sigterm
from raftkv.system.platforms import IS_WINDOWS, not_on_windows, use_utf8_streams


def main(argv: Sequence[str] | None = None) -> None:
    """Run the command in `argv`, by default this process's arguments, and exit with its exit code."""
    if argv is None:
        end_on_sigterm()  # Before the slow imports.
        _open_standard_streams()
        use_utf8_streams()
    arguments = sys.argv[1:] if argv is None else list(argv)
    # The process receives SIGBUS if the disk cannot read a page of the memory-mapped database. With `faulthandler`, the
    # process prints the name of a fatal signal before it ends.
    if sys.__stderr__ is not None:
        faulthandler.enable(sys.__stderr__, all_threads=False)
    if argv is None and arguments[:1] == ["serve"]:
        gc.disable()  # Until `run_loop`. Collections during a node's imports would take a tenth of its start.
    try:
        from raftkv.cli.main import run
    except ModuleNotFoundError as error:
        if error.name != "click":
            raise
        command = next((word for word in arguments if not word.startswith("-")), "")
        extra = EXTRA_BY_COMMAND.get(command, "cli")
        name = f"raftkv {command}" if command in EXTRA_BY_COMMAND else "raftkv"
        advice = f"{name} needs the {extra} extra: {how_to_install(extra)}"
        sys.stderr.write(f"Error: {not_on_windows(name) if IS_WINDOWS and extra == 'server' else advice}\n")
        sys.exit(1)
    except KeyboardInterrupt:
        sys.exit(130)
    sys.exit(run(arguments))


def _open_standard_streams() -> None:
    """Put the null device in the place of closed streams. Otherwise, a socket or the event loop could get the number of
    one, and libuv aborts when it closes that.
    """
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)
    sys.stdin = sys.stdin or os.fdopen(0, closefd=False)
    sys.stdout = sys.stdout or os.fdopen(1, "w", closefd=False)
    sys.stderr = sys.stderr or os.fdopen(2, "w", closefd=False)
