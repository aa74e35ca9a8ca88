"""A plugin of pytest that makes `subprocess.Popen` fork raftkv's programs from templates. Anything unusual is executed."""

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

import pytest

from tests.forking import template

ROOT = Path(__file__).parents[2]

REAL_STARTS = (
    # Starts, and what a process reads from /proc.
    "tests/cli/serve/test_health_check.py",
    "tests/server/startup/test_node_process.py",
    "tests/server/test_tls_start.py",
    # Signals and standard streams.
    "tests/cli/etcdctl/test_protections.py",
    "tests/cli/keys/test_import.py",
    "tests/cli/test_main.py",
    "tests/server/test_stopping.py",
    # Memory and CPU time.
    "tests/benchmarks/",
    "tests/growth/",
    "tests/server/calls/test_bursts.py",
    "tests/server/calls/test_grpc_clients.py",
    "tests/year/",
    # Installation and the reaper.
    "tests/docs/test_production.py",
    "tests/lab/cluster/test_local_script.py",
    "tests/system/",
    "tests/test_cluster_files.py",
    "tests/test_install_script.py",
)
"""These files and folders have the effect of the marker `real_starts`."""

NODE = ("raftkv.cli.main", "raftkv.cli.serve.command")
IMPORTS = {
    ("raftkv", "serve"): NODE,
    ("raftkv",): ("raftkv.cli.main", "raftkv.net.caller", "asyncio"),
    ("raftkv.lab.cluster.proxy",): ("raftkv.lab.cluster.gate",),
    ("raftkv.lab.cluster.reaper",): ("raftkv.lab.cluster.gate",),
}
"""The modules of a template, by the first words after `python -m`. The first match counts."""
HASH_SEEDS = 3
"""Nodes take turns among this many templates, so that replicas still diverge if they depend on the order of a set."""

READ_AT_START = re.compile(
    "PYTHON(?!PATH)|LD_|LC_|LANG|TZ|MALLOC|GLIBC|OPENSSL|PROTOCOL_BUFFERS|PROMETHEUS|LMDB|COVERAGE"
)
"""Variables that take effect before or during the imports."""
USUAL_OPTIONS = dict.fromkeys(("executable", "preexec_fn", "gid", "gids", "uid")) | {
    "shell": False,
    "close_fds": True,
    "restore_signals": True,
    "umask": -1,
    "process_group": -1,
}
PIPES = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
PR_SET_CHILD_SUBREAPER = 36


class Template:
    """The parent's end of a process that runs `template.py`."""

    def __init__(self, code, modules, variables):
        padding = " " * template.REQUEST_BYTES_MAX
        self._channel, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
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

    def fork(self, request, descriptors):
        """Return the PID of a new child of this process."""
        reading, writing = os.pipe()
        with open(reading, "rb") as answer, _adopting_orphans():
            with open(writing, "wb"):
                socket.send_fds(self._channel, [request], [writing, *descriptors])
            pid = answer.read()
        assert pid, "the fork has failed; REAL_STARTS=1 turns forking off"
        return int(pid)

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
    """The templates of one process of pytest. Each starts at its first use."""

    def __init__(self):
        self._pid = os.getpid()
        self._python = sys.executable
        self._variables = dict(os.environ)
        self._templates = {}
        self._starts = Counter()
        self._lock = threading.Lock()
        self._is_wanted = False

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        self._is_wanted = not (item.nodeid.startswith(REAL_STARTS) or item.get_closest_marker("real_starts"))

    def pytest_unconfigure(self):
        for one in self._templates.values():
            one.close()

    def start(self, options):
        """Take the arguments of `Popen._execute_child`. Return the child's PID, or None if it must be executed."""
        is_usual = isinstance(options["args"], list | tuple) and USUAL_OPTIONS.items() <= options.items()
        if not (self._is_wanted and is_usual and os.getpid() == self._pid and sys.executable == self._python):
            return None
        words, variables = _without_env(options["args"], os.environ if options["env"] is None else options["env"])
        modules = _imports_of(words)
        if modules is None or _read_at_start(variables) != _read_at_start(self._variables):
            return None
        directory = Path(options["cwd"] or ".").absolute()
        code = _code_of(words, variables, directory)
        given = (options["p2cread"], options["c2pwrite"], options["errwrite"])
        streams = [number if descriptor == -1 else descriptor for number, descriptor in enumerate(given)]
        passed = sorted(set(options["pass_fds"]) - {0, 1, 2})
        request = marshal.dumps(
            {
                "words": words,
                "variables": variables,
                "directory": str(directory),
                "numbers": [0, 1, 2, *passed],
                "has_own_session": options["start_new_session"],
            }
        )
        fits = len(request) < template.REQUEST_BYTES_MAX and len(streams + passed) < template.DESCRIPTORS_MAX
        if code is None or not fits or not directory.is_dir() or any(map(os.isatty, streams)):
            return None
        with self._lock:
            chosen = self._next_template(code, modules)
            # If an import fails or prints, the real command shows that.
            return chosen.fork(request, streams + passed) if chosen.is_ready else None

    def _next_template(self, code, modules):
        self._starts[code, modules] += 1
        turn = self._starts[code, modules] % HASH_SEEDS if modules == NODE else 0
        key = (code, modules, turn, _inherited_state())
        if key not in self._templates:
            self._templates[key] = Template(code, modules, self._variables)
        return self._templates[key]


def _without_env(arguments, environment):
    """Return a command's words and variables, after the effect of a leading `env PYTHONPATH=…`."""
    words = list(map(_plain_text, arguments))
    variables = {_plain_text(name): _plain_text(value) for name, value in environment.items()}
    if len(words) > 2 and words[0] == "env" and words[1].startswith("PYTHONPATH="):
        return words[2:], variables | {"PYTHONPATH": words[1].partition("=")[2]}
    return words, variables


def _plain_text(value):
    """Convert a path, bytes or a subclass of `str`."""
    return os.fsdecode(os.fsencode(value))


def _imports_of(words):
    for first, modules in IMPORTS.items():
        for start in ([sys.executable, "-m", *first], [sys.executable, "-P", "-m", *first]):
            if words[: len(start)] == start:
                return modules
    return None


def _code_of(words, variables, directory):
    """Return the folder from which the command imports raftkv, if that is this checkout or a recent release."""
    code = Path(variables.get("PYTHONPATH", ROOT))
    if words[1] != "-P" and directory != code and (directory / "raftkv").exists():
        return None
    is_release = code.name.startswith("release-") and (code / "raftkv/cli/serve/command.py").exists()
    return code if code == ROOT or is_release else None


def _read_at_start(variables):
    return {name: value for name, value in variables.items() if READ_AT_START.match(name)}


def _inherited_state():
    """A child inherits this from its template, so each state needs its own."""
    thread = Path("/proc/thread-self")
    status = re.findall(r"^(?:Umask|[UG]id|SigBlk|SigIgn|Cpus_allowed):.*", (thread / "status").read_text(), re.M)
    return (*status, (thread / "limits").read_text(), (thread / "ns/net").readlink(), (thread / "ns/mnt").readlink())


def is_enabled():
    is_unwanted = os.environ.get("REAL_STARTS") or any(name.startswith("COVERAGE_") for name in os.environ)
    return not is_unwanted and sys.platform == "linux" and all(template.proc_areas())


def pytest_configure(config):
    config.addinivalue_line("markers", "real_starts: executes nodes and commands, instead of forking them")
    if not is_enabled():
        return
    forks, execute = Forks(), subprocess.Popen._execute_child
    signature = inspect.signature(execute)

    def fork_or_execute(process, *arguments):
        options = signature.bind(process, *arguments).arguments
        process.pid = forks.start(options)
        if process.pid is None:
            execute(process, *arguments)
        else:
            process._child_created = True
            process._close_pipe_fds(*(options[name] for name in PIPES))

    patch = pytest.MonkeyPatch()
    patch.setattr(subprocess.Popen, "_execute_child", fork_or_execute)
    config.add_cleanup(patch.undo)
    config.pluginmanager.register(forks)
