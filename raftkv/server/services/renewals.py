"""Renews the leases of all clients with few log entries.

    stream ──┐
    stream ──┼──► waiting ──► one entry, each lease once ──► a response to each renewal
    stream ──┘       ▲ later renewals wait for the next entry

The log entry that renews a lease is always proposed after the renewal has arrived. A renewed lease therefore lasts at
least for its whole TTL, counted from the arrival of the renewal.

While many committed entries wait to be applied, the node answers most renewals of an entry before it is applied
(`raftkv.node.requests.early_renewals`). The next entry then begins, although some renewals of this one might still
wait.

The renewals of many clients arrive evenly, so nearly each would still get a synced entry of its own. *Routine* renewals
(`Routine`) are therefore held until just before the next advance of the replicated clock. The leader advances that
clock with log entries. A lease's deadline depends only on it, so it is the same as without the wait.

    clock      ──┬─────────────────────┬─────────────────────┬──►   an advance every 250 ms
    renewals      r   r  r    r   r  ▲    r    r  r   r    ▲        ▲ one entry for all that are held
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from raftkv.errors import RequestError, as_result
from raftkv.net.timelines import add_branches
from raftkv.node import Node
from raftkv.node.health.waits import TOLERATED_WAIT_S
from raftkv.node.requests.write_queue import Renewal
from raftkv.pb import rpc_pb2
from raftkv.raft import RoleName
from raftkv.raft.types import NO_NODE
from raftkv.server.calls import validation
from raftkv.server.calls.responses import serialized
from raftkv.state.auth import Caller
from raftkv.state.lease.clock import ADVANCE_EVERY_MS

RENEWALS_MAX: Final = 1024
"""Maximum number of renewals per log entry, because every member applies an entry in one step."""
POLL_INTERVAL_S: Final = 0.25
LEFT_OUT_S: Final = 2.0
"""A follower that reaches a quorum, but knows no leader for this long, has probably missed the end of an election. During
a slow election, it would campaign. Its clients must then stay, because etcd's client loses half a second by leaving.
"""
ROUTINE_PAUSE_S: Final = 1.0
"""A stream that renews more often is never held. Its client might wait for each response before its next renewal."""
ROUTINE_LEFT_S: Final = 5.0
"""A lease with less time left, or less than half of its TTL, needs that time to survive a failure of this member."""
ROUTINE_LEASES_MAX: Final = 16
"""Maximum number of leases that are tracked for one stream. The renewals of more leases share entries anyway."""
ADVANCE_MARGIN_S: Final = 0.015
"""Held renewals leave this long before the next advance, plus the time that the last entry has taken."""

Respond = Callable[[list[bytes | RequestError | None]], None]
"""Gets a serialized LeaseKeepAliveResponse, or an error, for each requested lease. It is called again for those that get
None, but never with nothing else.
"""
Waiter = tuple[Sequence[int], Respond]


class Routine:
    """Decides which renewals of one stream can wait. All times are those of the event loop."""

    def __init__(self) -> None:
        self._asked_at = self._answered_at = -math.inf
        self._has_paused = False
        self._late_at: dict[int, float] = {}
        """For each lease that the stream has renewed, the time from which its next renewal is late."""

    def begin(self, leases: Sequence[int], now: float) -> bool:
        """Record that renewals have arrived, and return whether all of them are routine."""
        self._asked_at = now
        self._has_paused = now - self._answered_at >= ROUTINE_PAUSE_S
        return self._has_paused and all(now < self._late_at.get(lease_id, -math.inf) for lease_id in leases)

    def record(self, response: bytes, now: float) -> None:
        """Record a serialized LeaseKeepAliveResponse to one of these renewals."""
        self._answered_at = now
        if not self._has_paused:
            return  # A busy stream is never held, so its responses need not be parsed.
        if len(self._late_at) > ROUTINE_LEASES_MAX:
            self._late_at.clear()
        renewed = rpc_pb2.LeaseKeepAliveResponse.FromString(response)
        self._late_at[renewed.ID] = self._asked_at + renewed.TTL - max(ROUTINE_LEFT_S, renewed.TTL / 2)


class Renewals:
    """Collects renewals for the next log entry. Use it only on the event loop.

    Args:
        timeout_s: how long a renewal waits for a leader.
        on_late: called repeatedly while a renewal waits that another member would answer much sooner.
    """

    def __init__(self, node: Node, *, timeout_s: float, on_late: Callable[[], None]) -> None:
        self._on_late = on_late
        self._node = node
        self._timeout_s = timeout_s
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[Caller, deque[Waiter]] = {}
        """The renewals for the next entry of each caller that has one in progress. Their streams bound their number."""
        self._timers: dict[Caller, asyncio.TimerHandle] = {}
        self._held: list[tuple[int, Caller, Respond]] = []
        """Routine renewals. Their streams bound their number."""
        self._release_timer: asyncio.TimerHandle | None = None
        self._last_routine_at = -math.inf
        self._last_entry_s = 0.0

    def renew(self, lease_id: int, caller: Caller, *, is_held: bool = False) -> asyncio.Future[bytes | RequestError]:
        """Like `renew_all`, for one lease. `is_held` is the result of `hold`."""
        answer: asyncio.Future[bytes | RequestError] = self._loop.create_future()

        def respond(found: list[bytes | RequestError | None]) -> None:
            if found[0] is not None and not answer.done():
                answer.set_result(found[0])

        if is_held:
            self._held.append((lease_id, caller, respond))
        else:
            self.renew_all((lease_id,), caller, respond)
        return answer

    def hold(self) -> bool:
        """Return whether the routine renewals that a stream has just received should wait for those of others."""
        now = self._loop.time()
        is_alone = now - self._last_routine_at > ADVANCE_EVERY_MS / 1000
        self._last_routine_at = now
        if self._release_timer is None and not is_alone:
            wait_s = self._node.lease_clock.next_advance_s - self._last_entry_s - ADVANCE_MARGIN_S
            if wait_s > 0:
                self._release_timer = self._loop.call_later(wait_s, self.release)
        return self._release_timer is not None

    def release(self) -> None:
        """Renew the leases that are held."""
        if self._release_timer is not None:
            self._release_timer.cancel()
            self._release_timer = None
        held, self._held = self._held, []
        for lease_id, caller, respond in held:
            self.renew_all((lease_id,), caller, respond)

    def renew_all(self, leases: Sequence[int], caller: Caller, respond: Respond) -> None:
        assert len(leases) <= RENEWALS_MAX, f"{len(leases)} renewals at once"
        if caller not in self._waiting:
            self._waiting[caller] = deque()
            self._loop.call_soon(self._submit, caller)
        self._waiting[caller].append((leases, respond))

    def _submit(self, caller: Caller) -> None:
        """Renew the waiting leases of one caller with one log entry."""
        waiting, taken, leases = self._waiting[caller], [], dict[int, None]()
        while waiting and len(leases) + len(waiting[0][0]) <= RENEWALS_MAX:
            leases |= dict.fromkeys(waiting[0][0])
            taken.append(waiting.popleft())
        began, is_first_result = self._loop.time(), True

        def respond_to(answers: Mapping[int, Any]) -> None:
            nonlocal taken, is_first_result
            if is_first_result:
                is_first_result = False
                self._end_entry(caller, began)
            if branches := self._node.branches:  # The cluster's restores (`raftkv.net.timelines`).
                for answer in answers.values():
                    if not isinstance(answer, RequestError):
                        add_branches(answer.header, branches)
            found = dict(zip(answers, serialized(self._node, list(answers.values())), strict=True))
            taken = _respond(taken, found)

        def complete(answers: Sequence[Any] | RequestError) -> None:
            if isinstance(answers, RequestError):
                answers = [as_result(answers)] * len(leases)
            respond_to(dict(zip(leases, answers, strict=True)))

        self._timers[caller] = self._loop.call_later(POLL_INTERVAL_S, self._check_late, caller, began, POLL_INTERVAL_S)
        checked = validation.renewals(leases)
        renewal = Renewal(list(leases), respond_to)
        validation.submit_then(self._node, checked, complete, caller=caller, timeout_s=self._timeout_s, renewal=renewal)

    def _end_entry(self, caller: Caller, began: float) -> None:
        """Let the next entry of a caller begin."""
        self._timers.pop(caller).cancel()
        self._last_entry_s = self._loop.time() - began
        if self._waiting[caller]:
            self._loop.call_soon(self._submit, caller)
        else:
            del self._waiting[caller]

    def _check_late(self, caller: Caller, began: float, waited_s: float, leaderless_s: float = 0.0) -> None:
        """Call `on_late` if an entry takes too long. A renewal can wait behind large writes, which do not impair this
        member, and etcd's client leaves a stream only after an error.
        """
        node, raft = self._node, self._node.raft
        # The longest normal wait at this member; infinite if no other member would answer sooner.
        tolerated_wait_s = node.load.waits.tolerated_wait_s
        later_s = waited_s + POLL_INTERVAL_S if tolerated_wait_s < math.inf else 0.0
        awaits_leader = raft.leader == NO_NODE and raft.role is RoleName.FOLLOWER and not raft.is_cut_off
        leaderless_s = leaderless_s + POLL_INTERVAL_S if awaits_leader else 0.0
        self._timers[caller] = self._loop.call_later(
            POLL_INTERVAL_S, self._check_late, caller, began, later_s, leaderless_s
        )
        # A member that has had no leader since its start cannot know whether the others have one.
        is_left_out = leaderless_s > LEFT_OUT_S if node.leader_changes else self._loop.time() - began > TOLERATED_WAIT_S
        if waited_s > tolerated_wait_s or is_left_out:
            self._on_late()


def _respond(waiters: list[Waiter], found: Mapping[int, bytes | RequestError]) -> list[Waiter]:
    """Pass on the responses that were found, and return the renewals that still wait."""
    left: list[Waiter] = []
    for wanted, respond in waiters:
        missing = [lease_id for lease_id in wanted if lease_id not in found]
        if len(missing) < len(wanted):
            respond([found.get(lease_id) for lease_id in wanted])
        if missing:
            left.append((missing, respond))
    return left
