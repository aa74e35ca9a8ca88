"""Runs `-m MODULE` or `-c PROGRAM` without the modules and calls that Windows lacks, and without the extra `server`.

This is no test of Windows' own sockets and files.
"""

import asyncio
import os
import runpy
import select
import signal
import socket
import ssl
import sys
import time
from contextlib import suppress
from importlib import import_module

LACKING = [
    (os, "environb fchown fork geteuid getuid memfd_create pread pwrite register_at_fork statvfs sysconf uname"),
    (os, "O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK WNOHANG"),
    (select, "poll PIPE_BUF"),
    (
        signal,
        "pthread_sigmask setitimer SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGPIPE SIGQUIT SIGSTOP SIGUSR1 SIGUSR2",
    ),
    (socket, "AF_UNIX MSG_DONTWAIT TCP_INFO"),
    (time, "clock_gettime CLOCK_BOOTTIME CLOCK_MONOTONIC"),
]
MISSING_MODULES = "fcntl grp pwd resource termios tty botocore cryptography grpc lmdb uvloop"
EARLY_MODULES = "click concurrent.futures.thread ctypes getpass rich.console shutil subprocess tempfile uuid zoneinfo"
"""These would look for the real Windows."""


def load_closed_files(context, *paths, load=ssl.SSLContext.load_cert_chain, **options):
    """OpenSSL cannot open a temporary file that is still open."""
    for number in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):
            if os.readlink(f"/proc/self/fd/{number}") in map(os.path.realpath, paths):
                raise PermissionError(13, "Permission denied")
    load(context, *paths, **options)


def become_windows():
    for name in EARLY_MODULES.split():
        import_module(name)
    import_module("zoneinfo").reset_tzpath([])
    pair, unix = socket.socketpair, socket.AF_UNIX
    socket.socketpair = lambda: pair(unix)
    ssl.SSLContext.load_cert_chain = load_closed_files
    del asyncio.SelectorEventLoop.add_signal_handler, asyncio.SelectorEventLoop.create_unix_connection
    sys.platform = "win32"
    sys.modules.update(dict.fromkeys(MISSING_MODULES.split()))
    for module, names in LACKING:
        for name in names.split():
            vars(module).pop(name, None)
    sys.stdin.reconfigure(encoding="cp1252")
    sys.stdout.reconfigure(encoding="cp1252", newline="\r\n")


if __name__ == "__main__":
    become_windows()
    _, kind, what, *sys.argv[1:] = sys.argv
    del sys.path[0]
    if kind == "-m":
        runpy.run_module(what, run_name="__main__")
    else:
        exec(what, {})
