"""Chooses the connection, by one rule: the client keeps its connection until it is broken, or another one has answered.

    current ──silent / rejects──► doubted ──another one answers──► retired ──its last call ends──► closed
       ▲                             │                                ▲
       └──it sends data, or no ──────┘          current ──broken──────┘
          other one answers

A *doubt* is the suspicion that the current server has failed. It only starts attempts to connect, one for each endpoint.
The next endpoint is tried when the previous one has refused, or has had its `_head_start`. The doubted address comes
last, because a load balancer can lead it to another member. `silence.py` decides when to doubt, and `endpoint.py` paces
the attempts and their dials. `cluster_check.py` refuses the servers of other clusters.

After a GOAWAY, a connection is *draining*: it takes no new calls, but its open streams are used until another connection
has answered.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from typing import Any, Final, Protocol
from weakref import WeakSet

from raftkv.client.limits import Limits
from raftkv.client.operation import Operation, T
from raftkv.client.transport.access import Access
from raftkv.client.transport.cluster_check import ClusterCheck
from raftkv.client.transport.connection import Connection
from raftkv.client.transport.endpoint import LIMIT_MAX_S, Endpoint
from raftkv.client.transport.outcomes import CLOSED, CallFailed, deadline_error
from raftkv.client.transport.rights import name_rights_of
from raftkv.client.transport.silence import Silence
from raftkv.errors import Outcome, Unavailable
from raftkv.net.connect_reason import advice_without_credential
from raftkv.net.lookup import REFRESH_S, prefetch_addresses

log = logging.getLogger("raftkv.client")
# Without this handler, Python prints warnings in programs that do not configure logging.
log.addHandler(logging.NullHandler())

STAGGER_S: Final = 0.15
"""If an endpoint has not answered after this time, the client tries the next endpoint in parallel."""
STAGGER_STEPS: Final = 10
"""That time passes in steps of at least two iterations of the event loop. Together, they suffice for a TLS handshake."""
HOLD_S: Final = 0.25
"""Maximum time for which new calls wait for the result of a doubt. A write to a hanging server might stay unknown."""
DIALS_MAX: Final = 3
"""An attempt keeps its first connection and the latest two, so each has at least two seconds to answer."""
LATE_S: Final = 0.1
"""An event loop whose timer is this late is busy, so the delay of a dial might be the client's own."""
GRACE_ITERATIONS: Final = 12
"""Further iterations that a dial gets on a busy event loop, enough for a handshake. A new dial would only add to the work."""

_Dials = dict[asyncio.Task[bool], Connection]
"""The connections of an attempt, oldest first, by the tasks that return whether they have answered."""

_searching: Final[WeakSet[Pool]] = WeakSet()
"""The pools of this process that have attempts to connect."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_searching.clear)


class Expiring(Protocol):
    """The validity of a lease."""

    @property
    def is_over(self) -> bool: ...


class Pool:
    """The connections of a client for one purpose.

    Attributes:
        addresses: "HOST:PORT" or "https://HOST:PORT", in order of preference.
        may_move: whether a working connection may be left for a better one.
        current: the connection in use; None before the first one, and after it has broken.
        draining: the previous connection while there is no current one, if it had open streams when it was left.
        is_reachable: whether there is a connection, or no attempt has failed since the last one.
        has_connected: set whenever one of the client's pools begins to use a connection.
        leases: the leases that the connection has renewed. Some might have ended.
        on_change: called when `usable` might have another result.
        on_replaced: called with a doubted connection when another one has answered, and with whether it was silent.
    """

    def __init__(self, access: Access, limits: Limits, parent: Pool | None = None) -> None:
        self.addresses = access.all_endpoints
        self.may_move = access.prefer_leader and (len(self.addresses) > 1 or access.discover)
        self.current: Connection | None = None
        self.draining: Connection | None = None
        self.is_reachable = False
        self.has_connected: asyncio.Event = parent.has_connected if parent else asyncio.Event()
        self.leases: WeakSet[Expiring] = WeakSet()
        self.silence = Silence(limits.stall_s, len(self.addresses))
        self.on_change: Callable[[], None] = lambda: None
        self.on_replaced: Callable[[Connection, bool], None] = lambda *_: None
        self._limits = limits
        self._access = access
        is_only = len(self.addresses) == 1
        self._parent = parent
        self._endpoints: dict[str, Endpoint] = (
            parent._endpoints if parent else {address: Endpoint(address, is_only=is_only) for address in self.addresses}
        )
        self._children: WeakSet[Pool] = WeakSet()
        self._check: ClusterCheck = parent._check if parent else ClusterCheck(access, self._in_use)
        self._found = ""
        """The endpoint that has answered first in the last search."""
        self._next = self._place_of(parent._found) if parent else 0
        self._attempts: dict[str, asyncio.Task[None]] = {}
        self._has_tried = False
        self._doubted_at = -math.inf
        """Data that arrives later ends the doubt. Infinite if the server has rejected a call."""
        self._hold: asyncio.TimerHandle | None = None
        """The timer until which new calls wait; see `HOLD_S`."""
        self._changed = asyncio.Event()
        self._open: set[Connection] = set()
        self._ending: set[asyncio.Task[Any]] = set()
        self._is_closed = False
        self._next_lookup: asyncio.TimerHandle | None = None
        if parent is None and (access.names or access.discover):
            self._look_ahead()

    @property
    def last_error(self) -> str:
        """The reason why there is no connection, if known."""
        refusals = {address: one.refusal for address, one in self._endpoints.items()}
        text = cannot_connect(self.addresses, refusals)
        return text + advice_without_credential(text, self._access.tls) + self._check.hint

    @property
    def has_leases(self) -> bool:
        """Whether a lease needs the connection. If that is broken, the pools from `another` wait for a new one."""
        return not all(lease.is_over for lease in self.leases)

    def another(self) -> Pool:
        """Return a pool for the same endpoints with its own connections. It begins where this one's last search ended."""
        child = Pool(self._access, self._limits, self)
        self._children.add(child)
        return child

    def update_addresses(self) -> None:
        """Let this pool and those from `another` use the endpoints that the client has learned. No connection ends."""
        addresses = self._access.all_endpoints
        for removed in self._endpoints.keys() - addresses:
            del self._endpoints[removed]
        for address in addresses:
            self._endpoints.setdefault(address, Endpoint(address)).is_only = len(addresses) == 1
        for pool in (self, *self._children):
            pool.addresses = addresses
            pool.silence.count_endpoints(len(addresses))
            pool._next = 0 if pool.current is None else pool._place_of(pool.current.address, 1)
        prefetch_addresses(self._access.names)

    def usable(self) -> Connection | None:
        """Return the connection for new calls. After None, ask again at the next change."""
        current = self.current
        if current is not None and current.is_ready:
            return None if self._hold is not None and self._wants_another else current
        if current is not None:
            self.reject(current)
        self._search()
        return None

    async def connection(self) -> Connection:
        """Wait for the connection for new calls. Raises CallFailed if the pool is closed."""
        parent = self._parent
        if parent is not None and not (self._is_connected or parent._is_connected) and parent.has_leases:
            # Watches notice a broken connection first, but only a late renewal loses anything.
            self._next = self._place_of((await parent.connection()).address)
        while (connection := self.usable()) is None:
            self._require_open()
            self._changed.clear()
            await self._changed.wait()
        return connection

    async def connect(self) -> Connection | None:
        """Return the current connection. If there is none, try each endpoint once. Raises as `connection` does."""
        self._require_open()
        if not self._is_connected:
            self.usable()
        while self.current is None and self._attempts:
            self._changed.clear()
            await self._changed.wait()
        return self.current

    async def connect_to_first(self) -> None:
        """Before the first call, try the first endpoint alone, so that a nearer one cannot overtake it."""
        await self._attempt(self._endpoints[self.addresses[0]], (), asyncio.Lock(), takes_turns=True)

    def doubt(self, connection: Connection, *, holds: bool = True) -> None:
        """Try once to replace a silent connection, unless it sends data first. With `holds`, new calls wait a moment."""
        if connection is self.current:
            self._doubted_at = max(self._doubted_at, time.monotonic())
            self._search()
            if holds:
                self._end_hold()
                self._hold = connection.loop.call_later(HOLD_S, self._release)

    def trust(self, connection: Connection) -> None:
        """End a doubt because of a response that `Connection.answered_at` does not show."""
        if connection is self.current and self._doubted_at < math.inf:
            self._doubted_at = -math.inf

    def reject(self, connection: Connection) -> None:
        """Retire a broken connection, or try once to replace one whose server cannot serve."""
        if connection is self.draining:
            connection.end_batches()  # Refused batches would be repeated without a pause.
        if connection is not self.current:
            return
        if self._doubted_at < math.inf and connection.address in self._endpoints:
            self._endpoints[connection.address].failed()
        if connection.is_ready:
            self._doubted_at = math.inf
            self.doubt(connection)
        else:
            self._lose(connection)

    def move_to(self, better: Connection, *, is_leader: bool) -> None:
        """Replace the current connection, which has not failed, by one to the leader or to a nearer member.

        One to the same endpoint has a new login (`login_follower.py`).
        """
        former = self.current
        if former is not None:
            self.retire(former)
        self._use(better)
        if former is not None and former.address == better.address:
            log.info("connected to %s with the new login", better.address)
            return
        if is_leader:
            self.silence.moved_to_leader()
        else:
            self.silence.moved_nearer()
        log.info("moved to %s at %s", "the leader" if is_leader else "a nearer member", better.address)

    def open(self, address: str) -> Connection:
        """Create a connection for the caller to connect. It is closed with the pool, or when retired and idle.

        Raises:
            CallFailed: the pool is closed.
        """
        self._require_open()
        connection = Connection(address, self._access, self.silence)
        self._open.add(connection)
        return connection

    def retire(self, connection: Connection) -> None:
        """Close a connection after its last call."""
        connection.retired = True
        connection.keep(is_kept=False)
        self.close_if_drained(connection)

    def close_if_drained(self, connection: Connection) -> None:
        """Close a connection if it is retired and has no calls in flight."""
        if connection.retired and not connection.batches_in_flight and not connection.unary_calls_in_flight:
            self._close_later(connection)

    async def close(self) -> None:
        """Close every connection, and cancel its calls."""
        self.current = self.draining = None
        self._is_closed = True
        self.on_change, self.on_replaced = lambda: None, lambda *_: None  # Break the reference cycle with the owner.
        self._end_search()
        if self._next_lookup is not None:
            self._next_lookup.cancel()
        for connection in list(self._open):
            self._close_later(connection)
        while self._ending:  # A cancelled attempt adds its dials.
            await asyncio.gather(*self._ending, return_exceptions=True)
            self._ending = {task for task in self._ending if not task.done()}
        if self._parent is None:
            await self._check.close()

    def _in_use(self) -> list[Connection]:
        return [one for pool in (self, *self._children) for one in (pool.current, pool.draining) if one is not None]

    def _place_of(self, address: str, offset: int = 0) -> int:
        """Return the index of an address or its successor; 0 if its member was removed."""
        return (self.addresses.index(address) + offset) % len(self.addresses) if address in self.addresses else 0

    def _require_open(self) -> None:
        if self._is_closed:
            raise CallFailed(CLOSED)

    def _look_ahead(self) -> None:
        """Keep the addresses of all endpoints current, because a failover might find no name server."""
        prefetch_addresses(self._access.names)
        self._next_lookup = asyncio.get_running_loop().call_later(REFRESH_S, self._look_ahead)

    # Attempts to connect.

    @property
    def _is_connected(self) -> bool:
        return self.current is not None and self.current.is_ready

    @property
    def _wants_another(self) -> bool:
        current = self.current
        return current is None or not current.is_ready or current.answered_at <= self._doubted_at

    def _search(self) -> None:
        """Begin an attempt for each endpoint that has none."""
        if self._is_closed:
            return
        _searching.add(self)
        earlier: list[asyncio.Task[None]] = []
        in_order = asyncio.Lock()
        # A client's first watch does not wait until the connection for its first call is ready.
        takes_turns, self._has_tried = self._has_tried, True
        for address in self.addresses[self._next :] + self.addresses[: self._next]:
            if address not in self._attempts:
                attempt = self._attempt(self._endpoints[address], tuple(earlier), in_order, takes_turns=takes_turns)
                task = self._attempts[address] = asyncio.create_task(attempt)
                task.add_done_callback(self._attempt_ended)
                earlier.append(task)

    async def _attempt(
        self, endpoint: Endpoint, earlier: Sequence[asyncio.Task[None]], in_order: asyncio.Lock, *, takes_turns: bool
    ) -> None:
        async with in_order:
            await _head_start(earlier)
        async with endpoint.turn if takes_turns or not endpoint.turn.locked() else nullcontext():
            await asyncio.sleep(endpoint.pause_s())
            if not self._wants_another:
                return
            dials: _Dials = {}
            try:
                connection = await self._first_to_answer(endpoint, dials)
                if connection is None:
                    if endpoint.refusal:
                        log.debug("cannot connect to %s: %s", endpoint.address, endpoint.refusal)
                    self.is_reachable = self.current is not None
                    return
                for _ in earlier:  # If several have answered at once, the first one wins.
                    await asyncio.sleep(0)
                if self._wants_another:
                    self._replace_by(connection)
            except asyncio.CancelledError:
                endpoint.failed()  # Otherwise, each move between members that cannot serve would dial a silent one.
                raise
            finally:
                for dial in list(dials):
                    self._hang_up(dial, dials)

    async def _first_to_answer(self, endpoint: Endpoint, dials: _Dials) -> Connection | None:
        """Dial until a connection answers. Returns None if the first dial fails, or no connection is needed any more."""
        least_s, stall_s = self._limits.connect_timeout_s, self._limits.stall_s
        if self.current is None:
            limit_s = endpoint.limit_s(least_s)
            waits_s = endpoint.waits_s(limit_s, stall_s=stall_s)
        else:  # All clients of a paused server get here together, so they do not hurry.
            limit_s = endpoint.limit_s(min(least_s, 2 * stall_s))
            waits_s = endpoint.waits_s(limit_s)
        for wait_s in waits_s:
            if not self._wants_another:
                return None
            if len(dials) == DIALS_MAX:
                self._hang_up(list(dials)[1], dials)
            connection = self.open(endpoint.address)
            connection.rotation = endpoint.rotation
            dials[asyncio.create_task(self._answers(connection, limit_s + LIMIT_MAX_S))] = connection
            try:
                decisive = await _decisive(dials, wait_s)
            except Exception:
                endpoint.failed()  # Otherwise, the attempt would be repeated without a pause.
                raise
            if decisive is None:
                endpoint.rotation += 1
                continue
            connection = dials[decisive]
            if decisive.result():
                endpoint.connected(connection.connect_s, connection.rotation)
                return connection
            endpoint.rotation += connection.is_ready  # The name's next address might pass the check.
            endpoint.refusal = connection.refusal
            endpoint.failed()
            return None
        endpoint.timed_out(limit_s)
        return None

    async def _answers(self, connection: Connection, timeout: float) -> bool:
        """Connect. A replacement must also answer a call, because a proxy accepts connections without a server."""
        is_replacement = self.current is not None or (self.draining is not None and self.draining.is_draining)
        return await connection.connect() and await self._check.accepts(connection, timeout, must_answer=is_replacement)

    def _hang_up(self, dial: asyncio.Task[bool], dials: _Dials) -> None:
        connection = dials.pop(dial)
        if dial.cancel():
            self._await_at_close(dial)
        if connection is not self.current:
            self._close_later(connection)

    def _attempt_ended(self, task: asyncio.Task[None]) -> None:
        self._attempts = {address: other for address, other in self._attempts.items() if other is not task}
        if not task.cancelled() and (bug := task.exception()) is not None:
            task.get_loop().call_exception_handler({"message": "raftkv client failed", "exception": bug, "task": task})
        if not self._attempts:
            self._end_search()
        self._announce()

    def _replace_by(self, connection: Connection) -> None:
        former, was_silent = self.current, self._doubted_at < math.inf
        if former is not None:
            self._lose(former)
        self._use(connection)
        self._found = connection.address
        self.silence.connected(connection.connect_s)
        log.info("connected to %s", connection.address)
        if former is not None:
            self.on_replaced(former, was_silent)

    def _lose(self, connection: Connection) -> None:
        log.warning("lost %s", connection.address)
        self.current = None
        self.silence.left()
        self._check.lost(connection)
        if connection.is_draining:
            self.draining = connection
        else:
            self.retire(connection)

    def _use(self, connection: Connection) -> None:
        if self.draining is not None:
            self.retire(self.draining)
            self.draining = None
        self.current, self.is_reachable = connection, True
        connection.keep(is_kept=True)
        self._check.connected()
        self.has_connected.set()
        self._next = self._place_of(connection.address, 1)
        self._end_search()

    def _end_search(self) -> None:
        _searching.discard(self)
        attempts, self._attempts, self._doubted_at = self._attempts, {}, -math.inf
        self._end_hold()
        for task in attempts.values():
            if task is not asyncio.current_task():
                task.cancel()
                self._await_at_close(task)

    def _end_hold(self) -> None:
        if self._hold is not None:
            self._hold.cancel()
            self._hold = None

    def _release(self) -> None:
        self._hold = None
        self._announce()

    def _announce(self) -> None:
        self._changed.set()
        self.on_change()

    def _close_later(self, connection: Connection) -> None:
        if connection in self._open:
            self._open.discard(connection)
            self._await_at_close(asyncio.create_task(connection.close()))

    def _await_at_close(self, task: asyncio.Task[Any]) -> None:
        self._ending.add(task)
        task.add_done_callback(self._ending.discard)


async def _head_start(attempts: Sequence[asyncio.Task[None]]) -> None:
    """Give these attempts time to end before another one begins.

    After the loss of a data centre, many clients connect at once. If each dialed all endpoints, the handshakes would
    delay each other until leases expire. The wait therefore grows on a busy event loop.

    A loop can also be busy with other work, which fewer dials would not reduce. So once the time is over, the wait takes
    only one step for each pool that is connecting.
    """
    loop = asyncio.get_running_loop()
    began = loop.time()
    for step in range(STAGGER_STEPS):
        silent = [attempt for attempt in attempts if not attempt.done()]
        if not silent or (step >= len(_searching) and loop.time() - began >= STAGGER_S):
            return
        await asyncio.wait(silent, timeout=STAGGER_S / STAGGER_STEPS)


async def _decisive(dials: _Dials, wait_s: float) -> asyncio.Task[bool] | None:
    """Wait for a dial that has succeeded, or for the failure of the first one. Returns None after `wait_s`.

    The refusal of a later dial decides nothing: a server that is slow might also have no room for more connections.
    """
    first = next(iter(dials))
    end = time.monotonic() + wait_s
    grace_iterations = GRACE_ITERATIONS
    while True:
        for dial in dials:
            if dial.done() and dial.result():
                return dial
        if first.done():
            return first
        now = time.monotonic()
        if now < end:
            running = [dial for dial in dials if not dial.done()]
            await asyncio.wait(running, timeout=end - now, return_when=asyncio.FIRST_COMPLETED)
        elif now - end > LATE_S and grace_iterations:
            grace_iterations -= 1
            await asyncio.sleep(0)
        else:
            return None


def cannot_connect(addresses: Sequence[str], refusals: Mapping[str, str]) -> str:
    """Return an error text that says for each endpoint why the client cannot connect to it."""
    told = (f"{address}: {refusals[address]}" if refusals.get(address) else address for address in addresses)
    return f"cannot connect to {', '.join(told)}"


async def ask_one(pool: Pool, operation: Operation[T], address: str, timeout: float) -> T:
    """Send a new operation to `address`, on its own connection and without retries. `timeout` includes connecting.

    Raises:
        RequestError: the request failed. Its `outcome` says whether a write might have been applied.
    """
    connection = pool.open(address)
    connection.unary_calls_in_flight += 1
    connection.retired = True  # Close the connection after this call.
    connection.waits_for_password = True
    is_sent = False
    try:
        async with asyncio.timeout(timeout):
            if not await connection.connect():
                why = cannot_connect([address], {address: connection.refusal})
                raise Unavailable(why, outcome=Outcome.NOT_APPLIED)
            is_sent = True
            return operation.convert(await connection.call_unary(operation.kind, operation.request, timeout))
    except (TimeoutError, asyncio.CancelledError) as end:
        operation.in_doubt = is_sent and not operation.kind.reads
        if isinstance(end, asyncio.CancelledError):
            raise
        raise deadline_error(f"no answer from {address}", operation.outcome_unsent) from None
    except CallFailed as failed:
        error = failed.failure.error(operation)
        name_rights_of(operation, error, connection.access)
        raise error from failed
    finally:
        connection.unary_calls_in_flight -= 1
        pool.close_if_drained(connection)
