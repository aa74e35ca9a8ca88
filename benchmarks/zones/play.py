"""One trial on a new cluster. The process gets its `Trial` as JSON, and prints the figures as JSON.

It enters the clients' zone before grpcio starts any thread. With the environment of a release, it uses that release's
server and client.
"""

from __future__ import annotations

import asyncio
import json
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.harness.systems import COMMANDS
from benchmarks.zones import latency, outage
from benchmarks.zones.layouts import LAYOUTS
from tests.rigs.distant_zones import Zones, distant_zones
from tests.rigs.hosted_members import Member, start_all
from tests.rigs.scratch import scratch_directory


@dataclass(frozen=True)
class Trial:
    """`kind` is "outage" or "latency". The members' IDs follow from `seed`, and decide who campaigns first."""

    kind: str
    layout: str
    system: str
    seed: int
    events: list[str]
    settle_s: float
    measure_s: float


def _start_tie_breaker(zones: Zones, directory: Path, stack: ExitStack) -> str:
    host = zones.client_host("c")
    node = Member(COMMANDS["raftkv"], "record", host, directory / "record", f"record=http://{host.address}:2380")
    stack.callback(node.kill)
    start_all([node])
    return f"http://{node.endpoint}"


def play(trial: Trial) -> dict[str, Any]:
    layout, command = LAYOUTS[trial.layout], COMMANDS["etcd" if trial.system == "etcd" else "raftkv"]
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch_directory())))
        domain = "zones.test" if layout.name_servers else ""
        zones = stack.enter_context(
            distant_zones(layout.round_trips_ms, layout.members, directory, command, domain=domain)
        )
        if layout.name_servers:
            stack.enter_context(zones.name_servers(layout.name_servers))
        stack.enter_context(zones.inside("b" if trial.kind == "outage" else "a"))
        flags = ["--initial-cluster-token", f"zones-{trial.seed}"]
        if layout.has_tie_breaker:
            flags += ["--tie-breaker", _start_tie_breaker(zones, directory, stack)]
        for member in zones.members.values():
            member.flags += flags
            member.has_own_session = True
        zones.start()
        zones.elect("a1")
        if trial.kind == "outage":
            return asyncio.run(outage.measure(zones, layout, trial.measure_s))
        return {"phases": asyncio.run(latency.measure(zones, trial.events, trial.settle_s, trial.measure_s))}


if __name__ == "__main__":
    print(json.dumps(play(Trial(**json.loads(sys.argv[1])))))
