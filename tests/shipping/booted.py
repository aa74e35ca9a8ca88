"""A Debian system that a real systemd boots, under systemd-nspawn. It needs root.

It has a cgroup and namespaces of its own, and no network but loopback. Its changes go to an overlay.
"""

import re
import shutil
import subprocess
import sys
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raftkv.system.process import family_of
from tests.compat.packages import HOME, create_once, run
from tests.shipping.base_image import bootstrap_debian
from tests.support import wait_for
from tests.wheels import ROOT

PACKAGES = "dbus,python3,python3-venv,systemd,systemd-sysv"
PINS = re.findall(r"^\S+==\S+", (ROOT / "raftkv/install/server.lock").read_text(), re.MULTILINE)
COMMAND_S = 300
BOOT = """
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t tmpfs tmpfs /run
mkdir upper work root
mount -t overlay -o "lowerdir=$1,upperdir=upper,workdir=work" overlay root
exec systemd-nspawn --boot --keep-unit --register=no --private-network --link-journal=no --console=pipe \
    --directory=root --bind-ro="$2:/mnt"
"""


class System:
    """Runs commands as root, in the namespaces of systemd."""

    def __init__(self, pid: int) -> None:
        path = "PATH=/usr/local/bin:/usr/sbin:/usr/bin"
        self._enter = ["nsenter", f"--target={pid}", "--all", "--root", "--wd", "env", "-i", path]

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        command = [*self._enter, "bash", "-ec", script]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_S)

    def run(self, script: str) -> str:
        done = self.attempt(script)
        assert done.returncode == 0, f"{script}: {done.stdout}{done.stderr}{self.attempt('journalctl -n 40').stdout}"
        return done.stdout


def debian() -> Path:
    """Return the files of a system with Python, whose pip finds the dependencies of a node without an index."""
    folder = HOME / "systemd"
    create_once(folder, (PACKAGES, PINS), lambda: _build(folder / "root"))
    return folder / "root"


def _build(root: Path) -> None:
    shutil.rmtree(root, ignore_errors=True)
    bootstrap_debian(root, PACKAGES)
    version = (root / "usr/bin/python3").readlink().name.removeprefix("python")
    download = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--only-binary=:all:"]
    run([*download, f"--python-version={version}", "--dest=opt/wheels", *PINS], root)
    (root / "etc/pip.conf").write_text("[global]\nno-index=true\nfind-links=/opt/wheels\n")


@contextmanager
def booted(folder: Path, shared: Path) -> Iterator[System]:
    """Boot the system, with its changes in `folder`, and with the directory `shared` as /mnt."""
    namespaces = ["unshare", "--cgroup", "--mount", "--net", "--ipc", "--uts", "--pid", "--fork", "--kill-child"]
    boot = [*namespaces, "--mount-proc", "sh", "-ec", BOOT, "sh", debian(), shared]
    log = folder / "console.log"
    with _cgroup() as cgroup, log.open("w") as console:
        command = ["sh", "-ec", 'echo $$ > "$0/cgroup.procs"; exec "$@"', cgroup, *boot]
        with subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=console, stderr=console) as holder:
            try:
                wait_for(lambda: holder.poll() is not None or _systemd_below(holder.pid), "the start of systemd")
                assert holder.poll() is None, log.read_text()
                system = System(_systemd_below(holder.pid))
                wait_for(lambda: system.attempt("systemctl is-active multi-user.target").returncode == 0, "the boot")
                yield system
            finally:
                holder.kill()


def _systemd_below(pid: int) -> int:
    """Return the process ID of systemd; 0 until it runs."""
    for process in family_of(pid):
        try:
            if Path(f"/proc/{process.pid}/comm").read_text() == "systemd\n":
                return process.pid
        except (FileNotFoundError, ProcessLookupError):
            continue  # A helper has ended.
    return 0


@contextmanager
def _cgroup() -> Iterator[Path]:
    """A new cgroup of version 2 below that of this process, whose limits therefore still apply."""
    mount = re.search(r"^\S+ (\S+) cgroup2 ", Path("/proc/self/mounts").read_text(), re.MULTILINE)[1]
    own = re.search(r"^0::/(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)[1]
    cgroup = Path(mount, own, f"raftkv-{uuid.uuid4().hex}")
    cgroup.mkdir()
    try:
        yield cgroup
    finally:
        wait_for(lambda: "populated 0" in (cgroup / "cgroup.events").read_text(), "the end of all processes")
        for events in sorted(cgroup.rglob("cgroup.events"), key=lambda path: -len(path.parts)):
            events.parent.rmdir()
