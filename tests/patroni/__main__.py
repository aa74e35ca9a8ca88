"""`make patroni`: runs two PostgreSQL servers under Patroni on a store whose nodes are killed, paused and restarted.
On raftkv, a snapshot is then restored.

    make patroni                                       on raftkv, then on etcd if it is installed
    make patroni ARGS="--on raftkv --fault kill"       one of them; --help lists the faults
    make patroni ARGS="--on raftkv --secret"           with a secret and a login

Needs PostgreSQL (Debian: postgresql). Patroni is installed from PyPI below .raftkv/downloads. If this runs as root,
PostgreSQL runs as the user postgres.
"""

from __future__ import annotations

import os
import re
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

import yaml

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.ports import hold_ports, port_of
from raftkv.lab.drill.measuring import longest_outage
from tests.compat.stores import run, say
from tests.compat.systems import COMMANDS
from tests.docs.page import ROOT, Page
from tests.patroni.servers import USER, Program, Server, find_programs, install
from tests.rigs import restoring
from tests.rigs.logins import create_login
from tests.support import wait_for

MANUAL = "docs/patroni.md"
NAMES = ("pg1", "pg2")
AWAY_S = 10.0
"""Time until a killed node is started again."""
PAUSED_S = 5.0
LOOP_S = 10.0
"""Time between two checks of Patroni."""
TTL_S = 30.0
"""As in patroni.yml. The leases of a snapshot have expired by then."""
ROUND_S = 22.0
"""Patroni checks every 10 s, and waits 10 s for the store, so a fault has had its effect by then."""


@dataclass(frozen=True)
class Outcome:
    """The effect of a fault on PostgreSQL.

    Attributes:
        overlaps: the times at which both servers accepted writes.
    """

    demotions: int
    pause_s: float
    has_moved: bool
    overlaps: list[float]

    @property
    def is_good(self) -> bool:
        return not (self.demotions or self.has_moved)


class Show:
    """A store of three nodes, and two PostgreSQL servers that depend on it."""

    def __init__(self, store: LocalCluster, servers: list[Server], writer: Program, primaries: Program) -> None:
        self.store = store
        self._servers = servers
        self._writer = writer
        self._primaries = primaries

    @property
    def primary(self) -> Server:
        found: list[Server] = []
        wait_for(lambda: found.extend(one for one in self._servers if one.is_primary()) or found, "primary")
        return found[0]

    def after(self, fault: Callable[[Show], None]) -> Outcome:
        """Inject the fault, wait until Patroni must have noticed, and return the effect."""
        before, demotions, began = self.primary, self._demotions(), time.monotonic()
        fault(self)
        time.sleep(ROUND_S)
        return Outcome(
            demotions=self._demotions() - demotions,
            pause_s=longest_outage(list(self.acknowledged().values()), since=began, until=time.monotonic()).seconds,
            has_moved=self.primary is not before,
            overlaps=[at for at in map(float, self._primaries.lines) if at > began],
        )

    def _demotions(self) -> int:
        return sum(server.demotions() for server in self._servers)

    def leader_of_patroni(self) -> str:
        """The leader, after leadership was moved to the node that the primary's Patroni uses: losing it has the
        strongest effect.
        """
        chosen = re.findall(r"Selected new etcd server (\S+)", self.primary.log)[-1:]
        chosen = [url.removeprefix("http://") for url in chosen]
        leader = self.store.wait_for_leader()
        wanted = next((name for name, endpoint in self.store.endpoints.items() if [endpoint] == chosen), leader)
        if wanted != leader:
            files = self.store.certificates
            tls = {"ca_cert": files.ca, "cert": files.client[0], "key": files.client[1]} if files else {}
            with raftkv.connect(self.store.endpoint(leader), **tls) as kv:
                member = next(one.id for one in kv.members() if one.name == wanted)
                kv.move_leader(member, endpoint=self.store.endpoint(leader))
        return wanted

    def lost_rows(self) -> int:
        """Acknowledged rows that are missing."""
        self._writer.end()
        self._primaries.end()
        return len(self.acknowledged().keys() - self.primary.rows())

    def acknowledged(self) -> dict[int, float]:
        """The rows that were committed, with their times."""
        return {int(row): float(at) for row, at in map(str.split, self._writer.lines)}


def kill(show: Show) -> None:
    """Kill the leader, and start it again ten seconds later."""
    leader = show.leader_of_patroni()
    show.store.kill(leader)
    time.sleep(AWAY_S)
    show.store.start([leader])


def pause(show: Show) -> None:
    """Pause the leader for five seconds."""
    leader = show.leader_of_patroni()
    show.store.pause(leader)
    time.sleep(PAUSED_S)
    show.store.resume(leader)


def restart(show: Show) -> None:
    """Restart all nodes, one by one."""
    for name in show.store.names:
        show.store.restart(name)


def both(show: Show) -> None:
    """Kill PostgreSQL's primary, and ten seconds later the leader of the store. Wait until the standby has taken
    over.
    """
    old = show.primary
    # Otherwise PostgreSQL itself may lose rows that the standby does not have yet.
    old.control("edit-config", "--force", "--set", "synchronous_mode=true")
    wait_for(lambda: "Sync Standby" in old.control("list"), "synchronous standby")
    old.kill()
    time.sleep(AWAY_S)
    leader = show.store.wait_for_leader()
    show.store.kill(leader)
    wait_for(lambda: show.primary is not old, "primary")
    show.store.start([leader])
    old.start()
    wait_for(old.is_standby, "standby again")


def restore(show: Show) -> None:
    """Restore a snapshot."""
    snapshot = show.store.directory / "snapshot.db"
    restoring.save(show.store, snapshot)
    restoring.restore(show.store, snapshot)
    time.sleep(TTL_S)


def undo(show: Show) -> None:
    """Restore a snapshot in which the standby is still the primary."""
    old, snapshot = show.primary, show.store.directory / "snapshot.db"
    restoring.save(show.store, snapshot)
    old.control("switchover", "--force")
    wait_for(old.is_standby, "switchover")
    with show.primary.asleep():  # The worst order: the standby reads the restored lock first.
        restoring.restore(show.store, snapshot)
        time.sleep(LOOP_S)
    time.sleep(TTL_S)


FAULTS = {fault.__name__: fault for fault in (kill, pause, restart, restore, undo, both)}
HARMLESS = [fault.__name__ for fault in (kill, pause, restart)]
"""PostgreSQL must not be affected by these."""
RESTORES = [fault.__name__ for fault in (restore, undo)]
"""Only on raftkv. The primary may change."""


def store_section(store: LocalCluster, directory: Path) -> dict[str, object]:
    """Return the section etcd3 of patroni.yml. With a secret, it and its login are those of the manual."""
    hosts = {"hosts": [endpoint.removeprefix("https://") for endpoint in store.endpoints.values()]}
    if store.certificates is None:
        return hosts
    create_login(store, MANUAL, directory)
    if os.geteuid() == 0:
        shutil.chown(directory / "patroni.login", USER)
    (text,) = (block.text for block in Page(ROOT / MANUAL).blocks if block.language == "yaml")
    return yaml.safe_load(text.replace("/etc/patroni", str(directory)))["etcd3"] | hosts


@contextmanager
def running(system: str, python: Path, has_secret: bool) -> Iterator[Show]:
    """Start everything, and delete everything at the end."""
    with ExitStack() as stack:
        directory = Path(tempfile.mkdtemp(prefix="raftkv-patroni-"))
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        directory.chmod(0o755)  # PostgreSQL's user needs access.
        store = stack.enter_context(LocalCluster.temporary(proxy=False, secret=has_secret, command=COMMANDS[system]))
        store.up()
        section = store_section(store, directory)
        holders = hold_ports(2 * len(NAMES))
        for holder in holders:
            stack.callback(holder.close)
        ports, programs = [port_of(holder) for holder in holders], find_programs()
        servers = []
        for number, name in enumerate(NAMES):
            its_ports = ports[2 * number : 2 * number + 2]
            server = Server(name, directory / name, its_ports, section, python, programs)
            stack.callback(server.kill)
            servers.append(server)
            server.start()
        wait_for(lambda: any(server.is_primary() for server in servers), "primary")
        wait_for(lambda: any(server.is_standby() for server in servers), "standby that follows it")
        writer = Program("writer.py", python, (server.port for server in servers))
        stack.callback(writer.kill)
        primaries = Program("primaries.py", python, (server.port for server in servers))
        stack.callback(primaries.kill)
        wait_for(lambda: writer.lines, "row written")
        yield Show(store, servers, writer, primaries)


def check(system: str, faults: list[str], python: Path, has_secret: bool) -> bool:
    """Whether PostgreSQL continued through all faults. Prints the effects."""
    say(f"\n{system}: three nodes, PostgreSQL {' and '.join(NAMES)}")
    faults = [name for name in faults if system == "raftkv" or name not in RESTORES]
    with running(system, python, has_secret) as show:
        outcomes = []
        for name in faults:
            outcome = show.after(FAULTS[name])
            outcomes.append(outcome)
            moved = ", the primary is another" if outcome.has_moved else ""
            about = (FAULTS[name].__doc__ or "").rstrip(".")
            say(f"  {about}: {outcome.demotions} demotions{moved}, longest pause {1000 * outcome.pause_s:.0f} ms")
            if outcome.overlaps:
                say(f"    two primaries for {outcome.overlaps[-1] - outcome.overlaps[0]:.1f} s")
        lost = show.lost_rows()
        say(f"  {len(show.acknowledged()):,} committed rows, {lost} of them lost")
    is_unharmed = all(outcome.is_good for outcome, name in zip(outcomes, faults, strict=True) if name in HARMLESS)
    return is_unharmed and not lost and not any(outcome.overlaps for outcome in outcomes)


if __name__ == "__main__":
    sys.exit(run("tests.patroni", __doc__, install=install, check=check, faults=FAULTS, usual=HARMLESS + RESTORES))
