"""One round: traffic, faults, repair, and the checks.

A round counts only with real traffic (100 successful operations in the five seconds before the first fault) and if
every node accepts a write at the end. Then these checks follow:

- the history of all clients is linearizable, by both methods;
- every acknowledged put is in the store's history at its revision, unless that was compacted;
- all nodes have the same hash at the same revision;
- no TTL has ended early or late (`tests.lifetimes`);
- no node has exited by itself;
- each zone can fail, if the members allow that.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from traceback import format_exception_only

from raftkv.errors import RequestError
from raftkv.lab.cluster import LocalCluster, probe
from raftkv.lab.errors import LabError
from raftkv.lab.linearizability import CheckLimits, check
from raftkv.lab.linearizability.history import HistoryError, Operation
from tests.nemesis.clients import Clients
from tests.nemesis.faults import Nemesis, Step, draw_plan
from tests.nemesis.ttls import watched_ttls
from tests.nemesis.zones import lose_each_zone
from tests.support import wait_for

SUCCESSES_BEFORE, BEFORE_S = 100, 5.0
SUCCESSES_AFTER = 100
WAIT_S = 30.0
CHECK_LIMITS = CheckLimits(seconds=60.0)


class Failed(Exception):
    """A round that shows a bug."""


class Void(Failed):
    """A round that does not count, because there was too little traffic before the first fault. The host is
    overloaded.
    """


@dataclass(kw_only=True)
class Round:
    """The result of one round.

    Attributes:
        did: descriptions of the faults.
        outage_s: the longest time without a successful operation, from the first fault to the end.
        problem: why the round failed or does not count, or None.
        is_void: the round does not count.
        history: the operations of all clients.
    """

    seed: str
    did: list[str] = field(default_factory=list)
    outage_s: float = 0.0
    verdict: str = ""
    problem: str | None = None
    is_void: bool = False
    history: Sequence[Operation] = ()
    expired_count: int = 0
    seconds: float = 0.0

    @property
    def unknown(self) -> list[Operation]:
        return [operation for operation in self.history if operation.unknown]


def play(
    cluster: LocalCluster,
    seed: str,
    *,
    faults: list[str] | None = None,
    single: bool = False,
    carried: Sequence[Operation] = (),
    longest_hold_s: float | None = None,
) -> Round:
    """Run a round on a healthy cluster.

    Args:
        cluster: three nodes with a proxy.
        seed: determines the plan and the operations of clients.
        faults: faults to draw from; all by default.
        single: draw one fault, not one to three.
        carried: writes of unknown outcome from earlier rounds, which may still be applied.
        longest_hold_s: maximum duration of a fault.
    """
    rng = random.Random(seed)
    plan = draw_plan(rng, faults=faults, single=single)
    result = Round(seed=seed)
    began = time.monotonic()
    nemesis = Nemesis(cluster, rng)
    with Clients(cluster.endpoints, name=seed, seed=seed) as clients:
        try:
            with watched_ttls(cluster.endpoints, seed) as lifetimes:
                _under_faults(clients, nemesis, plan, result, longest_hold_s)
            result.expired_count = lifetimes.ended_count
            result.history = clients.recorder.operations
            _judge(cluster, clients, result, carried)
            if lifetimes.early or lifetimes.late:
                raise Failed(f"TTLs ended early: {lifetimes.early[:3]}; late: {lifetimes.late[:3]}")
            lose_each_zone(cluster)
        except (
            Failed,
            LabError,
            RequestError,
            HistoryError,
            TimeoutError,
            ExceptionGroup,
        ) as problem:  # An exception group with the exceptions of clients.
            result.problem = "".join(format_exception_only(problem)).strip()
            result.is_void = isinstance(problem, Void)
            result.history = clients.recorder.operations
        finally:
            nemesis.release()
    result.seconds = time.monotonic() - began
    return result


def _under_faults(
    clients: Clients, nemesis: Nemesis, plan: Sequence[Step], result: Round, longest_hold_s: float | None
) -> None:
    clients.start()
    try:
        wait_for(
            lambda: clients.check() or clients.successes_since(time.monotonic() - BEFORE_S) >= SUCCESSES_BEFORE,
            f"{SUCCESSES_BEFORE} successful operations in {BEFORE_S:g} s before the first fault",
            timeout_s=WAIT_S,
        )
    except TimeoutError as error:
        raise Void(str(error)) from None
    began = time.monotonic()
    for number, step in enumerate(plan):
        if step.alone and number:
            nemesis.restore()
        result.did.append(nemesis.do(step.fault))
        hold(min(step.hold_s, longest_hold_s or step.hold_s))
        _nobody_crashed(nemesis)
    nemesis.restore()
    healed = time.monotonic()
    try:
        wait_for(
            lambda: clients.check() or clients.successes_since(healed) >= SUCCESSES_AFTER,
            f"{SUCCESSES_AFTER} successful operations after all faults were healed",
            timeout_s=WAIT_S,
        )
    finally:
        result.outage_s = clients.longest_gap_s(began)
        clients.stop()
    clients.last_write_everywhere()
    clients.read_everything()
    _nobody_crashed(nemesis)


def _judge(cluster: LocalCluster, clients: Clients, result: Round, carried: Sequence[Operation]) -> None:
    verdict = check([*_renumbered(result.history, carried)], limits=CHECK_LIMITS, sole_writer=True)
    result.verdict = str(verdict).splitlines()[0]
    if not verdict.ok:
        raise Failed(str(verdict))
    gone = clients.revisions_gone(result.history)
    if gone:
        raise Failed(f"{len(gone)} acknowledged puts are not in the store's history: {gone[:5]}")
    nodes_agree(cluster)


def _renumbered(history: Sequence[Operation], carried: Sequence[Operation]) -> list[Operation]:
    """Number the carried operations after those of the history."""
    late = [
        Operation(len(history) + number, old.client, old.call, old.returned, old.op, old.args, old.result)
        for number, old in enumerate(carried, 1)
    ]
    return [*history, *late]


def _nobody_crashed(nemesis: Nemesis) -> None:
    crashed = nemesis.crashed()
    if crashed:
        words = "\n".join(nemesis.cluster.log_tail(crashed[0], 30))
        raise Failed(f"{', '.join(crashed)} ended without being told to. {crashed[0]} has logged:\n{words}")


def nodes_agree(cluster: LocalCluster) -> None:
    """Wait until every node has the same state. Raises Failed or TimeoutError."""

    def revisions() -> set[int]:
        answers = probe.statuses(cluster.endpoints).values()
        return {answer.revision if isinstance(answer, probe.NodeAnswer) else -1 for answer in answers}

    wait_for(lambda: len(revisions()) == 1 and -1 not in revisions(), "common revision of all nodes", timeout_s=WAIT_S)
    hashes = probe.hashes(cluster.endpoints, deadline_s=WAIT_S)
    if len(set(hashes.values())) != 1:
        raise Failed(f"the nodes' states differ: {hashes}")


def hold(seconds: float) -> None:
    """Wait while a fault lasts. This is not a wait for a condition."""
    threading.Event().wait(seconds)
