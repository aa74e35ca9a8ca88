"""Implements `raftkv demo`, which kills the leader of three nodes under load, and checks that no write is lost.

A ``View`` shows the progress, and ``Traffic`` records the writes. The demo leaves no processes and no files behind. If
the demo is killed with SIGKILL, a helper process cleans up (`raftkv.lab.cluster.reaper`).
"""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from types import FrameType
from typing import Self

from rich.console import Console
from rich.text import Text

from raftkv.lab.cluster import SERVE, LocalCluster
from raftkv.lab.cluster.probe import KvHash, NodeAnswer
from raftkv.lab.drill.demo_view import board, in_words
from raftkv.lab.drill.fire import burn
from raftkv.lab.drill.target import common_hash
from raftkv.lab.drill.traffic import Traffic
from raftkv.lab.drill.view import View, open_view
from raftkv.lab.errors import LabError

_NODES = 3
_BEFORE_S = 2.0
_AFTER_S = 1.5
_RECOVERY_DEADLINE_S = 60.0
_CATCH_UP_DEADLINE_S = 60.0
_POLL_INTERVAL_S = 0.1

_REVIVED_AFTER_S = 4.0
"""Time before a crashed node is restarted. The delay lets users see the failover and the missing member."""
_REVIVER_POLL_INTERVAL_S = 0.5


def run(
    console: Console,
    *,
    prompt: Callable[[LocalCluster, Traffic], None] | None = None,
    command: Sequence[str] = SERVE,
    proxy: bool = True,
    fire: bool = False,
) -> int:
    """Run the demo, and then call ``prompt`` if it is given. Without a prompt, the demo prints plain lines.
    With ``fire``, it then destroys the cluster and recovers from a backup (``fire.py``), so there must be no prompt.

    Returns:
        The exit status, which is 0 if no acknowledged write was lost and all nodes have the same data, and otherwise 1.

    Raises:
        RaftkvError: the demo could not run.
    """
    # The buttons that inject faults on the status page need this flag.
    flags = ("--enable-drills",) if command == SERVE else ()
    with _signals_end_us(), ExitStack() as stack:
        cluster = stack.enter_context(LocalCluster.temporary(nodes=_NODES, command=command, proxy=proxy, flags=flags))
        with open_view(console, is_live=prompt is not None) as view:
            view.step(Text(f"starting {_NODES} nodes in {cluster.directory}"))
            cluster.up()
            traffic = stack.enter_context(Traffic(list(cluster.endpoints.values()), tls=cluster.tls))
            good = Story(cluster, traffic, view).tell()
            if fire and good:
                good = burn(cluster, traffic, lambda markup: view.step(Text.from_markup(markup)))
        if prompt:
            with Reviver(cluster):
                prompt(cluster, traffic)
    return 0 if good else 1


@dataclass
class Story:
    """The steps of the demo, in which a leader is killed."""

    cluster: LocalCluster
    traffic: Traffic
    view: View

    def tell(self) -> bool:
        """Run the demo. Returns whether no acknowledged write was lost and all nodes have the same data."""
        self._say(f"{self.cluster.wait_for_leader()} is the leader; 8 writers put new keys with the Python client")
        self.traffic.start()
        self._watch(until=lambda: False, deadline_s=_BEFORE_S)
        self._say(f"{self.traffic.counts.acknowledged:,} writes acknowledged, {self.traffic.rate():,.0f} a second")
        leader = self.cluster.wait_for_leader()  # Leadership might have moved after the start of the writes.
        successor = self._kill_leader(leader)
        if successor is None:
            return False
        caught_up = self._bring_back(leader)
        self.traffic.stop()
        return self._judge() and caught_up

    def _kill_leader(self, leader: str) -> str | None:
        """Kill the leader, and return its successor once writes succeed again, or None if they do not in time."""
        pid = self.cluster.pid(leader)
        moment = time.monotonic()
        self.cluster.kill(leader)
        dead = time.monotonic()
        self._say(f"[bold red]kill -9[/] {pid}: killed the leader, {leader}")
        back = self._watch(until=lambda: self._goes_on(dead), deadline_s=_RECOVERY_DEADLINE_S)
        if not back:
            self._say(f"[bold red]writes did not continue within {_RECOVERY_DEADLINE_S:g} s[/]")
            return None
        self._watch(until=lambda: False, deadline_s=_AFTER_S)
        outage_ms = self.traffic.longest_gap_s(moment) * 1000
        successor = self.cluster.wait_for_leader(other_than=leader)
        self._say(
            f"{successor} is the new leader; the longest time without an acknowledged write was [bold]{outage_ms:,.0f} ms[/], "
            f"{self._unknown_in_words()}"
        )
        return successor

    def _goes_on(self, moment: float) -> bool:
        return self.traffic.acknowledged_since(moment) > 20 and self.cluster.leader() is not None

    def _bring_back(self, name: str) -> bool:
        """Restart the killed node under load, and wait until it has caught up."""
        start = time.monotonic()
        self.cluster.start([name])
        missed = max(self._applied().values(), default=0)
        done = self._watch(until=lambda: self._applied().get(name, 0) >= missed, deadline_s=_CATCH_UP_DEADLINE_S)
        if not done:
            self._say(f"[bold red]{name} did not catch up within {_CATCH_UP_DEADLINE_S:g} s[/]")
            return False
        self._say(f"{name} was restarted and caught up within {time.monotonic() - start:.1f} s while writes continued")
        return True

    def _judge(self) -> bool:
        """Check that every acknowledged write can be read, and that all nodes have the same hash."""
        verdict = self.traffic.read_back()
        for line in in_words(verdict):
            self._say(line)
        return self._hashes_agree() and verdict.good

    def _hashes_agree(self) -> bool:
        answers = [node.answer for node in self.cluster.status()]
        latest = max((answer.revision for answer in answers if isinstance(answer, NodeAnswer)), default=0)
        hashes = common_hash(
            self.cluster.endpoints, self.cluster.tls, revision_min=latest, deadline_s=_CATCH_UP_DEADLINE_S
        )
        agreed = len(set(hashes.values())) == 1 and all(isinstance(value, KvHash) for value in hashes.values())
        if agreed:
            value = next(value for value in hashes.values() if isinstance(value, KvHash))
            self._say(f"all nodes have the same hash {value.value:08x} at revision {value.revision:,}")
        else:
            self._say(f"[bold red]the nodes have different data[/]: {hashes}")
        return agreed

    def _applied(self) -> dict[str, int]:
        answers = {node.name: node.answer for node in self.cluster.status()}
        return {name: answer.applied_index for name, answer in answers.items() if isinstance(answer, NodeAnswer)}

    def _say(self, markup: str) -> None:
        self.view.step(Text.from_markup(markup))

    def _unknown_in_words(self) -> str:
        unknown = self.traffic.counts.unknown
        return f"{unknown} writes have an unknown outcome" if unknown else "no write has an unknown outcome"

    def _watch(self, *, until: Callable[[], bool], deadline_s: float) -> bool:
        """Update the display until a condition is true. Returns False at the deadline."""
        end = time.monotonic() + deadline_s
        while time.monotonic() < end:
            self.traffic.check()
            if until():
                return True
            self.view.state(lambda: board(self.cluster, self.traffic))
            time.sleep(_POLL_INTERVAL_S)
        return False


class Reviver:
    """Restarts crashed nodes during a `with` block, like systemd, but not those that `LocalCluster` has ended."""

    def __init__(self, cluster: LocalCluster, *, after_s: float = _REVIVED_AFTER_S) -> None:
        self._cluster = cluster
        self._after_s = after_s
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="reviver", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()

    def _run(self) -> None:
        dead_since: dict[str, float] = {}
        while not self._is_over.wait(_REVIVER_POLL_INTERVAL_S):
            now = time.monotonic()
            crashed = [name for name in self._cluster.names if self._cluster.process_state(name) == "crashed"]
            dead_since = {name: dead_since.get(name, now) for name in crashed}
            for name, since in dead_since.items():
                if now - since >= self._after_s:
                    with suppress(LabError):  # Try again later, because the node's port might still be in use.
                        self._cluster.start([name])


@contextmanager
def _signals_end_us() -> Iterator[None]:
    """Raise SystemExit on SIGTERM and SIGHUP, so that all processes and files are cleaned up."""

    def end(number: int, _frame: FrameType | None) -> None:
        raise SystemExit(128 + number)

    before = {number: signal.signal(number, end) for number in (signal.SIGTERM, signal.SIGHUP)}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
