"""Writes the file of a release into `releases/`.

usage: python -m tests.old_data.make RELEASE CLUSTER_VERSION DIRECTORY. The directory contains the release's package.
"""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import raftkv
from raftkv.embedded.directory import Home
from raftkv.system.process import end_all
from tests.backup import world
from tests.embedded.conftest import member_process_in
from tests.old_data.files import FILES, INITIAL_CLUSTER, PEER_URLS, PROGRAMS, data_at, has
from tests.support import copy_data_dir, free_port, wait_for
from tests.versions.clusters import DEADLINE_S, status_of, wait_for_cluster_version
from tests.versions.contents import write_keys
from tests.versions.releases import Version, wait_until_ready

AUTH_COMMANDS = (
    "user add root:secret",
    "user grant-role root root",
    "role add reader",
    "role grant-permission reader read user/ user0",
    "user add ann:password",
    "user grant-role ann reader",
    "auth enable",
)


@contextmanager
def running(*command: object) -> Iterator[subprocess.Popen[bytes]]:
    """At the end of the block, the process is killed with SIGKILL."""
    with subprocess.Popen([str(word) for word in command]) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def node(version: Version, data_dir: Path, *flags: str) -> Iterator[tuple[subprocess.Popen[bytes], str]]:
    endpoint = f"127.0.0.1:{free_port()}"
    urls = ("--listen-client-urls", f"http://{endpoint}")
    with running(*version.serve, "--data-dir", data_dir, "--log-level", "error", *urls, *flags) as process:
        yield process, endpoint


def start_members(stack: ExitStack, version: Version, directory: Path, *names: str) -> list[Any]:
    flags = ("--initial-cluster", INITIAL_CLUSTER, "--initial-cluster-state", "new")  # `auto` waits for all members.
    members = [
        stack.enter_context(node(version, directory / one, "--name", one, "--listen-peer-urls", PEER_URLS[one], *flags))
        for one in names
    ]
    for _, endpoint in members:
        put(endpoint, "started")
    return members


def stop(member: subprocess.Popen[bytes]) -> None:
    member.terminate()
    member.wait()


def put(endpoint: str, key: str) -> int:
    with raftkv.connect(endpoint, timeout=DEADLINE_S) as kv:
        kv.get(key)
        return kv.put(key, "1").revision


def command(version: Version, endpoint: str, *words: object) -> bytes:
    flags = ("--endpoints", endpoint, f"--command-timeout={DEADLINE_S:g}s")
    return subprocess.check_output([*version.raftkv, *flags, *map(str, words)])


def wait_until_stored(archives: list[list[Any]], revision: int) -> None:
    def stored_revision(archive: list[Any]) -> int:
        status = world.raftkv("backup", "status", *archive, "-w", "json")
        return json.loads(status.out or "{}").get("stored_revision", 0)

    wait_for(lambda: all(stored_revision(one) >= revision for one in archives), f"revision {revision} in the archives")


@contextmanager
def uncommitted(member: subprocess.Popen[bytes], data_dir: Path) -> Iterator[None]:
    """Kill a member at the end of the block, and undo the commits of its database since the beginning."""
    state, earlier = data_dir / "state", data_dir.with_name("earlier")
    member.send_signal(signal.SIGSTOP)
    copy_data_dir(state, earlier)
    member.send_signal(signal.SIGCONT)
    yield
    member.kill()
    member.wait()
    shutil.rmtree(state)
    earlier.rename(state)


def make_cluster(release: str, version: Version, root: Path) -> dict[str, Any]:
    """Leave `lagging/`, its snapshot, and its archives."""
    (root / "key").write_text(bytes(range(32)).hex())
    archives = [[root / "plain"], [root / "encrypted", "--key-file", root / "key"]] if has(release, "archives") else []
    with ExitStack() as stack:
        (n1, endpoint), (n2, second), (n3, _) = start_members(stack, version, root / "lagging", *PEER_URLS)
        wait_for_cluster_version([endpoint, second], version.cluster_version)
        stack.callback(stop, n2)
        stack.enter_context(uncommitted(n1, root / "lagging/n1"))
        with ExitStack() as backups:
            for archive in archives:
                flags = ("--work-dir", f"{archive[0]}-work", "--interval", "100ms")
                backups.enter_context(
                    running(*version.raftkv, "--endpoints", second, "backup", "run", *archive, *flags)
                )
            wait_until_stored(archives, put(endpoint, "in the base"))
            write_keys(version, endpoint)
            stop(n3)
            wait_until_stored(archives, put(endpoint, "unknown to n3"))
        saved = data_at(second)
        command(version, second, "snapshot", "save", root / "snapshot.db")
        put(endpoint, "after the snapshot")
        return {"saved": saved, "lagging": data_at(endpoint)}


def make_unfinished_cluster(version: Version, root: Path) -> dict[str, Any]:
    """Leave `never-run/`, whose absent member n3 holds an old release at cluster version 1."""
    with ExitStack() as stack:
        (n1, endpoint), (n2, _) = start_members(stack, version, root / "never-run", "n1", "n2")
        stack.callback(stop, n2)
        stack.enter_context(uncommitted(n1, root / "never-run/n1"))
        write_keys(replace(version, cluster_version=status_of(endpoint).clusterVersion or 1), endpoint)
        return {"never-run": data_at(endpoint)}


def make_application(release: str, version: Version, root: Path) -> None:
    """Leave `application/` and its export. Authentication is on."""
    flags = ("--listen-peer-urls", f"http://127.0.0.1:{free_port()}")
    with node(version, root / "application", *flags, "--initial-advertise-peer-urls", "http://127.0.0.1:2380") as (
        _,
        at,
    ):
        put(at, "user/1")
        wait_for_cluster_version([at], version.cluster_version)
        for kind, program, *arguments in (
            ("adapters", "django_shop.py", "leave"),
            ("delayed jobs", "leave_delayed_jobs.py"),
            ("jobs", "leave_a_run.py"),
            ("jobs", "leave_jobs.py"),
        ):
            if has(release, kind):
                with version.run(str(PROGRAMS / program), at, *arguments) as process:
                    wait_until_ready(process)
        if has(release, "exports"):
            (root / "export.jsonl").write_bytes(command(version, at, "export", ""))
        for words in AUTH_COMMANDS:
            command(version, at, *words.split())


def make_closed_node(version: Version, root: Path) -> None:
    """Leave `closed/`: a secret, the node that has run with it, a valid login and a revoked one."""
    directory = root / "closed"
    directory.mkdir()
    secret = directory / "cluster.secret"
    subprocess.run([*version.raftkv, "secret", "create", secret], check=True)
    peer = f"--listen-peer-urls=http://127.0.0.1:{free_port()}", "--initial-advertise-peer-urls=http://127.0.0.1:2380"
    with node(version, directory / "node", f"--secret-file={secret}", *peer) as (_, endpoint):
        as_root = partial(command, version, endpoint, "--secret-file", secret, f"--dial-timeout={DEADLINE_S:g}s")
        as_root("put", "shop/mode", "blue")
        for name in ("shop", "revoked"):
            (directory / f"{name}.login").write_bytes(as_root("login", "create", name, "--prefix=shop/"))
        as_root("login", "revoke", "revoked")


def make_member(version: Version, root: Path) -> dict[str, Any]:
    """Leave `member/`, the directory of `raftkv.member`."""
    home = root / "member"
    endpoint = f"unix://{Home(home).socket('kv')}"
    with version.run("application.py", home) as application:
        wait_until_ready(application)
        wait_for_cluster_version([endpoint], version.cluster_version)
        write_keys(version, endpoint)
        expected = {"member": data_at(endpoint)}
        member = member_process_in(home)
        member.send(signal.SIGSTOP)  # It would stop in good order when its application ends.
    end_all([member], grace_s=0)
    return expected


def main(release: str, version: Version) -> None:
    version.check()
    with tempfile.TemporaryDirectory(prefix="raftkv-") as name:
        root = Path(name)
        expected = make_cluster(release, version, root) | make_unfinished_cluster(version, root)
        if has(release, "users"):
            make_application(release, version, root)
        if has(release, "logins"):
            make_closed_node(version, root)
        if has(release, "member"):
            expected |= make_member(version, root)
        (root / "expected.json").write_text(json.dumps(expected, indent=1))
        shutil.rmtree(root / "plain-work", ignore_errors=True)
        options = (
            "--sparse",
            "--owner=0",
            "--group=0",
            "--exclude=flight",
            "--exclude=fingerprint",
            "--exclude=*.log",
            "-I",
            "xz",
        )
        names = sorted(path.name for path in root.iterdir())
        subprocess.run(["tar", *options, "-cf", FILES / f"{release}.tar.xz", *names], cwd=root, check=True)


if __name__ == "__main__":
    main(sys.argv[1], Version(Path(sys.argv[3]).resolve(), int(sys.argv[2])))
