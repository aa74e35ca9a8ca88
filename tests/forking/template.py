"""A process that imports some modules, and then forks for each request on its standard input, until that closes.

    python -P template.py PADDING MODULE...

It runs as a script, because the raftkv on its path can be an old release.
"""

import atexit
import ctypes
import fcntl
import gc
import importlib
import marshal
import os
import runpy
import socket
import sys
import types

READY = b"ready\n"
REQUEST_BYTES_MAX = 32 << 10
"""The template's own arguments and environment are padded by this much, so that a child's fit in their place."""
DESCRIPTORS_MAX = 200
CLONE_NEWNET = 0x40000000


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


def _enter(*, directory, has_own_session, group, network):
    if has_own_session:
        os.setsid()
    elif group is not None:
        os.setpgid(0, group)
    if network is not None:
        with open(network, "rb") as namespace:
            assert ctypes.CDLL(None).setns(namespace.fileno(), CLONE_NEWNET) == 0
    os.chdir(directory)


def _copy_template(descriptors, lowest_number):
    """Leave a copy of the template as a child, since only an ancestor can adopt what a template forks.

    Returns the channel to the copy, and None in the copy.
    """
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with ours, theirs:
        if os.fork():
            return socket.socket(fileno=fcntl.fcntl(ours, fcntl.F_DUPFD_CLOEXEC, lowest_number))
        os.setpgid(0, 0)  # Signals for the program's group are not meant for the copy.
        os.dup2(theirs.fileno(), 0)
    for descriptor in descriptors:
        os.close(descriptor)
    return None


def _become(descriptors, *, words, variables, numbers):
    """Take on the state that `exec` would give the command, and answer with the PID."""
    answer = max(numbers) + 1
    _renumber(descriptors, [answer, *numbers])
    os.environ.clear()  # The C library no longer points into the area that is overwritten below.
    os.environ.update(variables)
    areas = proc_areas()
    _overwrite(*areas[:2], map(os.fsencode, words))
    _overwrite(*areas[2:], map(b"=".join, os.environb.items()))
    os.write(answer, b"%d" % os.getpid())
    os.close(answer)


def _run(words):
    has_safe_path = words[1] == "-P"
    first, *arguments = words[2:] if has_safe_path else words[1:]
    if not has_safe_path:
        sys.path.insert(0, {"-m": os.getcwd(), "-c": ""}.get(first, os.path.dirname(first)))
    sys.orig_argv = words
    if first == "-m":
        sys.argv[:] = arguments
        if not hasattr(sys.modules.get(arguments[0]), "__path__"):
            sys.modules.pop(arguments[0], None)  # The template has imported it only for its imports.
        runpy.run_module(arguments[0], run_name="__main__", alter_sys=True)
    elif first == "-c":
        sys.argv[:] = [first, *arguments[1:]]
        program = sys.modules["__main__"] = types.ModuleType("__main__")
        exec(compile(arguments[0], "<string>", "exec"), vars(program))
    else:
        sys.argv[:] = [first, *arguments]
        runpy.run_path(first, run_name="__main__")


def _hide(modules):
    """Keep the interpreter from taking these modules apart when it exits, which would copy all their pages."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(modules))
    for name in modules:
        sys.modules.pop(name, None)


def main():
    gc.disable()
    imported = {}
    atexit.register(_hide, imported)  # The first handler runs last.
    _import(sys.argv[2:])
    own = {*sys.stdlib_module_names, "__main__"}
    imported |= {name: module for name, module in sys.modules.items() if name.partition(".")[0] not in own}
    gc.freeze()  # A collection in a child would copy all pages.
    os.write(1, READY)
    channel = None
    while channel is None:  # A copy of the template begins again.
        request, descriptors = _fork_for_requests()
        _enter(**request["place"])
        if not request["is_starter"]:
            break
        channel = _copy_template(descriptors, max(request["process"]["numbers"]) + 2)  # Above the answer.
    _become(descriptors, **request["process"])
    if channel is not None:
        sys.modules["tests.forking.forks"].fork_children_from(channel)
    gc.enable()
    _run(request["process"]["words"])


if __name__ == "__main__":
    main()
