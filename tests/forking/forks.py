"""Makes `subprocess.Popen` fork programs from templates. Anything unusual is executed."""

import ctypes
import inspect
import marshal
import os
import re
import socket
import subprocess
import sys
import threading
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

from tests.forking import template
from tests.forking.commands import NODE, ROOT, forkable

HASH_SEEDS = 3
"""Nodes take turns among this many templates, so that replicas still diverge if they depend on the order of a set."""

READ_AT_START = re.compile(
    "PYTHON(?!PATH|UNBUFFERED)|LD_|LC_|LANG|TZ|MALLOC|GLIBC|OPENSSL|PROTOCOL_BUFFERS|PROMETHEUS|LMDB|COVERAGE"
)
"""Variables that take effect before or during the imports."""
USUAL_OPTIONS = dict.fromkeys(("executable", "preexec_fn", "gid", "gids", "uid")) | {
    "shell": False,
    "close_fds": True,
    "restore_signals": True,
    "umask": -1,
}
PIPES = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
PR_SET_CHILD_SUBREAPER = 36


class Template:
    """The parent's end of a process that runs `template.py`."""

    def __init__(self, channel):
        self._channel = channel

    def fork(self, request, descriptors):
        """Return the PID of a new child of this process."""
        reading, writing = os.pipe()
        with open(reading, "rb") as answer, _adopting_orphans():
            with open(writing, "wb"):
                socket.send_fds(self._channel, [request], [writing, *descriptors])
            pid = answer.read()
        assert pid, "the fork has failed; REAL_STARTS=1 turns forking off"
        return int(pid)


class StartedTemplate(Template):
    """A template in a new interpreter."""

    def __init__(self, code, modules, variables):
        padding = " " * template.REQUEST_BYTES_MAX
        ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        super().__init__(ours)
        with theirs:
            # Children keep `sys.stdout` and the others. Streams that were opened on a pipe work on any file.
            self._process = subprocess.Popen(
                [sys.executable, "-P", template.__file__, padding, *modules],
                stdin=theirs,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                cwd=ROOT,
                env=variables | {"PYTHONPATH": str(code), "PADDING": padding},
            )
        with self._process.stdout as output:
            self.is_ready = output.readline() == template.READY
        if not self.is_ready:
            self.close()

    def close(self):
        self._channel.close()
        self._process.kill()
        self._process.wait()


@contextmanager
def _adopting_orphans():
    """Only for a moment, because the orphans of other processes would remain as zombies."""
    prctl = ctypes.CDLL(None).prctl
    assert prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
    try:
        yield
    finally:
        prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


class Forks:
    """Forks the children of this process from the templates that `template_for` returns."""

    def __init__(self, template_for):
        self._template_for = template_for
        self._pid = os.getpid()
        self._python = sys.executable
        self._read_at_start = _read_at_start(os.environ)
        self._lock = threading.Lock()
        self.is_wanted = True

    def around(self, execute):
        """Return a replacement of `Popen._execute_child`."""
        signature = inspect.signature(execute)

        def fork_or_execute(process, *arguments):
            options = signature.bind(process, *arguments).arguments
            process.pid = self._start(options)
            if process.pid is None:
                execute(process, *arguments)
            else:
                process._child_created = True
                process._close_pipe_fds(*(options[name] for name in PIPES))

        return fork_or_execute

    def _start(self, options):
        """Return the child's PID, or None if it must be executed."""
        is_usual = isinstance(options["args"], list | tuple) and USUAL_OPTIONS.items() <= options.items()
        if not (self.is_wanted and is_usual and os.getpid() == self._pid and sys.executable == self._python):
            return None
        directory = Path(options["cwd"] or ".").absolute()
        command = forkable(options["args"], os.environ if options["env"] is None else options["env"], directory)
        if command is None or _read_at_start(command.variables) != self._read_at_start:
            return None
        given = (options["p2cread"], options["c2pwrite"], options["errwrite"])
        streams = [number if descriptor == -1 else descriptor for number, descriptor in enumerate(given)]
        passed = sorted(set(options["pass_fds"]) - {0, 1, 2})
        place = {
            "directory": str(directory),
            "has_own_session": options["start_new_session"],
            "group": _group_of(options["process_group"]),
            "network": command.network,
        }
        process = {"words": command.words, "variables": command.variables, "numbers": [0, 1, 2, *passed]}
        request = marshal.dumps({"place": place, "process": process, "is_starter": command.is_starter})
        fits = len(request) < template.REQUEST_BYTES_MAX and len(streams + passed) < template.DESCRIPTORS_MAX
        if not fits or not directory.is_dir() or any(map(os.isatty, streams)):
            return None
        with self._lock:
            chosen = self._template_for(command)
            return None if chosen is None else chosen.fork(request, streams + passed)


class Templates:
    """The templates of one process of pytest. Each starts at its first use."""

    def __init__(self):
        self._variables = dict(os.environ)
        self._templates = {}
        self._starts = Counter()

    def next_for(self, command):
        """Return None if an import fails or prints, so that the real command shows that."""
        code, modules = command.code, command.modules
        self._starts[code, modules] += 1
        turn = self._starts[code, modules] % HASH_SEEDS if (code, modules) == (ROOT, NODE) else 0
        buffering = _buffering(command.variables)
        key = (code, modules, turn, buffering, _inherited_state())
        if key not in self._templates:
            self._templates[key] = StartedTemplate(code, modules, self._variables | {"PYTHONUNBUFFERED": buffering})
        return self._templates[key] if self._templates[key].is_ready else None

    def close(self):
        for one in self._templates.values():
            one.close()


def fork_children_from(channel):
    """Let a forked process fork its own children, from the copy of its template at the other end of the channel."""
    own, state = Template(channel), (ROOT, _buffering(os.environ), _inherited_state())

    def template_for(command):
        return own if (command.code, _buffering(command.variables), _inherited_state()) == state else None

    forks = Forks(template_for)
    subprocess.Popen._execute_child = forks.around(subprocess.Popen._execute_child)


def _group_of(wanted):
    """Return the argument for `setpgid`, or None if this process's group has no ID in its PID namespace."""
    return (os.getpgrp() or None) if wanted == -1 else wanted


def _read_at_start(variables):
    return {name: value for name, value in variables.items() if READ_AT_START.match(name)}


def _buffering(variables):
    return variables.get("PYTHONUNBUFFERED", "")


def _inherited_state():
    """A child inherits this from its template, so each state needs its own."""
    thread = Path("/proc/thread-self")
    status = re.findall(r"^(?:Umask|[UG]id|SigBlk|SigIgn|Cpus_allowed):.*", (thread / "status").read_text(), re.M)
    namespaces = ((thread / "ns" / name).readlink() for name in ("net", "mnt"))
    return (*status, (thread / "limits").read_text(), *namespaces, os.getsid(0))
