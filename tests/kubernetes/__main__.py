"""`make kubernetes`: runs Kubernetes' API server, controllers and scheduler on a store whose nodes are killed, paused
and restarted. On raftkv, the whole store is then destroyed twice: a snapshot is restored, and a second site takes over.

    make kubernetes                                       on raftkv, then on etcd if it is installed
    make kubernetes ARGS="--on raftkv --fault kill"       one of them; --help lists the faults
    make kubernetes ARGS="--on raftkv --secret"           with a secret and a login, instead of own certificates

Kubernetes' programs on the PATH are used. Otherwise they are installed from conda-forge (needs micromamba) below
.raftkv/downloads.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.measuring import longest_outage
from tests.compat.stores import run, say
from tests.compat.systems import COMMANDS
from tests.kubernetes.control_plane import ApiError, ControlPlane, install
from tests.kubernetes.going_back import check_restore, check_take_over
from tests.kubernetes.load import Load, add_machine, deploy, placed
from tests.rigs.logins import create_login
from tests.support import wait_for

AWAY_S = 10.0
"""Time until a killed node is started again."""
PAUSED_S = 5.0
ROUND_S = 20.0
"""The controllers give up their lock after ten seconds without a response, so a fault has had its effect by then."""
PODS = 50


@dataclass(frozen=True)
class Outcome:
    """The effect of a fault on Kubernetes."""

    pause_s: float
    refused: int
    pods_s: float
    ended: list[str]

    @property
    def is_good(self) -> bool:
        return not self.ended


def kill(store: LocalCluster) -> None:
    """Kill the leader, and start it again ten seconds later."""
    leader = store.wait_for_leader()
    store.kill(leader)
    time.sleep(AWAY_S)
    store.start([leader])


def pause(store: LocalCluster) -> None:
    """Pause the leader for five seconds."""
    leader = store.wait_for_leader()
    store.pause(leader)
    time.sleep(PAUSED_S)
    store.resume(leader)


def restart(store: LocalCluster) -> None:
    """Restart all nodes, one by one."""
    for name in store.names:
        store.restart(name)


FAULTS = {fault.__name__: fault for fault in (kill, pause, restart)}


class Show:
    """A store of three nodes, and a Kubernetes that uses it."""

    def __init__(self, store: LocalCluster, plane: ControlPlane, load: Load) -> None:
        self.store = store
        self.plane = plane
        self.load = load

    def after(self, name: str, fault: Callable[[LocalCluster], None], *, round_s: float = ROUND_S) -> Outcome:
        """Inject the fault while pods are being created, wait until Kubernetes must have noticed, and return the
        effect.
        """
        connection, refused, began = self.plane.connect(), len(self.load.refused), time.monotonic()
        ended: list[str] = []

        def are_placed() -> bool:
            ended.extend(self.plane.restart_ended())
            try:
                return placed(connection, name) == PODS
            except ApiError as error:
                self.load.refused.append(error)
                return False

        deploy(connection, name, PODS)
        with ThreadPoolExecutor(1) as pool:
            done = pool.submit(fault, self.store)
            wait_for(are_placed, "machine for each pod")
            placed_at = time.monotonic()
            done.result()
        time.sleep(max(0.0, began + round_s - time.monotonic()))
        return Outcome(
            pause_s=longest_outage(list(self.load.acknowledged.values()), since=began, until=time.monotonic()).seconds,
            refused=len(self.load.refused) - refused,
            pods_s=placed_at - began,
            ended=[*ended, *self.plane.restart_ended()],
        )


def client_files(store: LocalCluster, directory: Path) -> tuple[Path, Path, Path]:
    """Return the API server's CA, certificate and key. With a secret, they are created as in the manual."""
    assert store.certificates is not None, "it was made with TLS"
    if not store.certificates.secret.exists():
        return store.certificates.ca, *store.certificates.client
    create_login(store, "docs/kubernetes.md", directory)
    return directory / "ca.pem", directory / "kubernetes.login", directory / "kubernetes.login"


@contextmanager
def running(system: str, programs: Path, has_secret: bool = False) -> Iterator[Show]:
    """Start everything, and delete everything at the end."""
    directory = Path(tempfile.mkdtemp(prefix="raftkv-kubernetes-"))
    try:
        with LocalCluster.temporary(
            proxy=False, tls=True, secret=has_secret, command=COMMANDS[system], parent=directory
        ) as store:
            store.up()
            files = client_files(store, directory)
            with ControlPlane(directory / "kubernetes", programs, store.endpoints.values(), files) as plane:
                connection = plane.connect()
                add_machine(connection)
                deploy(connection, "first", 1)
                wait_for(lambda: placed(connection, "first"), "scheduler at work")
                yield Show(store, plane, Load(plane))
    finally:
        shutil.rmtree(directory, ignore_errors=True)


def check(system: str, faults: list[str], programs: Path, has_secret: bool) -> bool:
    """Whether Kubernetes continued through all faults. Prints the effects."""
    say(f"\n{system}: three nodes below an API server, controllers and a scheduler")
    with running(system, programs, has_secret) as show:
        outcomes = []
        for name in faults:
            outcome = show.after(name, FAULTS[name])
            outcomes.append(outcome)
            about = (FAULTS[name].__doc__ or "").rstrip(".")
            ended = f", ended: {', '.join(outcome.ended)}" if outcome.ended else ""
            say(
                f"  {about}: longest pause {1000 * outcome.pause_s:.0f} ms, {outcome.refused} requests refused, "
                f"{PODS} pods placed after {outcome.pods_s:.1f} s{ended}"
            )
        show.load.end()
        say(f"  {len(show.load.acknowledged):,} changes acknowledged, each of them seen by a watch")
        if system == "raftkv":
            say(f"  Destroy all nodes, and restore a snapshot: {check_restore(show.store, show.plane)}")
            say(f"  Destroy all nodes, and take over from a backup: {check_take_over(show.store, show.plane)}")
    return all(outcome.is_good for outcome in outcomes)


if __name__ == "__main__":
    sys.exit(run("tests.kubernetes", __doc__, install=install, check=check, faults=FAULTS, usual=list(FAULTS)))
