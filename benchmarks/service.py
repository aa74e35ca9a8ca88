"""Measure for how long a service has no instance, and for how long two, after each kind of fault.

Two hosts run gunicorn under `raftkv lock --service` on raftkv, or under `etcdctl lock` on etcd. Its workers need a
second to stop. Nothing restarts a wrapper. A figure with `+` was still growing when the observation ended.
"""

from __future__ import annotations

import secrets
import statistics
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass

import click

import raftkv
from benchmarks.harness.runner import Result, against_option, benchmark, option
from benchmarks.harness.systems import note, running, turns
from raftkv.lab.cluster import LocalCluster
from tests.service.faults import OF_HOST, OF_STORE, fault
from tests.service.hosts import seconds_with_none_and_two, service_hosts
from tests.support import PROGRAM_S, memory_directory, wait_for

WRAPPERS = {"raftkv": [sys.executable, "-m", "raftkv", "lock", "--service"], "etcd": ["etcdctl", "lock"]}
FAULTS = (*OF_HOST, "store-killed")
STOP_S = 1.0
OUTAGE_TTLS = 1.5
OBSERVED_TTLS = 2.0
_LAST_BEAT_S = 1.0


@dataclass(frozen=True)
class Round:
    """Seconds with no instance and with two, and the number of instances at the end."""

    none_s: float
    two_s: float
    instances: int


def measure(system: str, cluster: LocalCluster, kind: str, ttl: int) -> Round:
    """Observe new hosts from the beginning of their fault, or from the return of the store."""
    name, endpoints = secrets.token_hex(4), list(cluster.endpoints.values())

    def wrapper(relays: Sequence[str]) -> list[str]:
        return [*WRAPPERS[system], f"--endpoints={','.join(relays)}", f"--ttl={ttl}", name]

    with (
        memory_directory("service") as directory,
        service_hosts(directory, endpoints, wrapper, {"a": STOP_S, "b": STOP_S}) as hosts,
        ExitStack() as lasting,
    ):
        with raftkv.connect(endpoints, timeout=PROGRAM_S) as kv:
            wait_for(lambda: kv.count(prefix=f"{name}/") == 2, "the standby")
        active = hosts.wait_for_work()
        time.sleep(STOP_S)  # Gunicorn starts its second worker.
        start = time.monotonic()
        lasting.enter_context(fault(kind, active, cluster))
        if kind in OF_STORE:
            time.sleep(OUTAGE_TTLS * ttl)
            lasting.close()
            start = time.monotonic()
        end = start + OBSERVED_TTLS * ttl
        time.sleep(end + _LAST_BEAT_S - time.monotonic())
        terms = hosts.terms()
    return Round(*seconds_with_none_and_two(terms, start, end), sum(term.last >= end for term in terms))


def _cells(rounds: Sequence[Round]) -> str:
    instances = statistics.median_low(one.instances for one in rounds)
    none = f"{statistics.median(one.none_s for one in rounds):.1f}{'+' if instances == 0 else ''}"
    two = f"{statistics.median(one.two_s for one in rounds):.1f}{'+' if instances > 1 else ''}"
    return f"{none:>14}{two:>14}"


@benchmark("service")
@against_option
@option("--fault", "kinds", type=click.Choice(FAULTS), multiple=True, default=FAULTS, help="Can be repeated.")
@option("--ttl", type=click.IntRange(2), default=10, help="TTL of the lock, in seconds.")
@option("--repeats", type=click.IntRange(1), default=3, help="Rounds for each fault, whose median is shown.")
def main(systems: list[str], kinds: Sequence[str], ttl: int, repeats: int) -> Result:
    """Measure the seconds with no instance of a service, and with two, after each fault.

    \b
    python -m benchmarks.service --against etcd
    python -m benchmarks.service --fault host-cut --ttl 5 --repeats 1
    """  # noqa: D301 - click reads the \b
    rounds: dict[str, dict[str, list[Round]]] = {system: {kind: [] for kind in kinds} for system in systems}
    for _, system in turns(systems, repeats):
        with running(system) as cluster:
            for kind in kinds:
                rounds[system][kind].append(measure(system, cluster, kind, ttl))
                note(f"{system}, {kind}: {rounds[system][kind][-1]}")
    head = f"{'seconds with':16}" + "".join(f"{f'{system}: none':>14}{f'{system}: two':>14}" for system in systems)
    lines = [f"{kind:16}" + "".join(_cells(rounds[system][kind]) for system in systems) for kind in kinds]
    is_good = all(one.instances == 1 and not one.two_s for of_kind in rounds["raftkv"].values() for one in of_kind)
    return Result({"ttl": ttl, "rounds": rounds}, [head, *lines], is_good)


if __name__ == "__main__":
    main()
