"""A process that imports some modules, and then forks for each request on its standard input, until that closes.

    python -P template.py PADDING MODULE...

It runs as a script, because the raftkv on its path can be an old release.
"""

import ctypes
import fcntl
import gc
import importlib
import marshal
import os
import runpy
import socket
import sys

READY = b"ready\n"
REQUEST_BYTES_MAX = 32 << 10
"""The template's own arguments and environment are padded by this much, so that a child's fit in their place."""
DESCRIPTORS_MAX = 200


def proc_areas():
    """Return the addresses from which /proc reads `cmdline` and `environ`: start and end of each."""
    with open("/proc/self/stat", "rb") as stat:
        return [int(field) for field in stat.read().rpartition(b")")[2].split()[45:49]]


def _import(modules):
    import raftkv.cli

    main = raftkv.cli.main
    for module in modules:
        importlib.import_module(module)
    raftkv.cli.main = main  # The import of the module with this name has replaced the function.
    assert len(os.listdir("/proc/self/task")) == 1, "an import has started a thread, which a fork would lose"


def _fork_for_requests():
    """Return only in a new child, with its request and its descriptors."""
    with socket.socket(fileno=os.dup(0)) as channel:
        while True:
            request, descriptors, _, _ = socket.recv_fds(channel, REQUEST_BYTES_MAX, DESCRIPTORS_MAX)
            if not request:
                os._exit(0)
            middle = os.fork()
            if middle == 0:
                if os.fork() == 0:
                    return marshal.loads(request), descriptors
                os._exit(0)
            os.waitpid(middle, 0)
            for descriptor in reversed(descriptors):  # The first one carries the answer, and its end means "done".
                os.close(descriptor)


def _renumber(descriptors, numbers):
    copies = [fcntl.fcntl(descriptor, fcntl.F_DUPFD, max(numbers) + 1) for descriptor in descriptors]
    for descriptor in descriptors:
        os.close(descriptor)
    for copy, number in zip(copies, numbers, strict=True):
        os.dup2(copy, number)
        os.close(copy)


def _overwrite(start, end, words):
    ctypes.memmove(start, b"\0".join(words).ljust(end - start, b"\0"), end - start)


def _become(descriptors, *, words, variables, directory, numbers, has_own_session):
    """Take on the state that `exec` would give the command, and answer with the PID."""
    answer = max(numbers) + 1
    _renumber(descriptors, [answer, *numbers])
    if has_own_session:
        os.setsid()
    os.chdir(directory)
    os.environ.clear()  # The C library no longer points into the area that is overwritten below.
    os.environ.update(variables)
    areas = proc_areas()
    _overwrite(*areas[:2], map(os.fsencode, words))
    _overwrite(*areas[2:], map(b"=".join, os.environb.items()))
    os.write(answer, b"%d" % os.getpid())
    os.close(answer)


def _run(words):
    at = words.index("-m")
    if "-P" not in words[:at]:
        sys.path.insert(0, os.getcwd())
    sys.orig_argv, sys.argv[1:] = words, words[at + 2 :]
    runpy.run_module(words[at + 1], run_name="__main__", alter_sys=True)


def main():
    gc.disable()
    _import(sys.argv[2:])
    gc.freeze()  # A collection in a child would copy all pages.
    os.write(1, READY)
    request, descriptors = _fork_for_requests()
    _become(descriptors, **request)
    gc.enable()
    _run(request["words"])


if __name__ == "__main__":
    main()
