"""Opens or creates the tie-breaker: a record outside the cluster that lets half of the voters continue.

`raftkv.node.tie_breaker` explains the record, and uses it in elections. Here, `named` is its address and ID, as the
member table has them.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from raftkv.errors import ConfigError, DataLostError, FailedPrecondition, InvalidArgument, RequestError, Unavailable
from raftkv.net.listeners.call import Call
from raftkv.node import Node
from raftkv.node.membership.members import Authorizer, Members, by_this_node
from raftkv.node.tie_breaker import TieBreakerPort, TieBreakerRecord
from raftkv.pb import peer_pb2, store_pb2
from raftkv.raft import RoleName
from raftkv.server.tie_breakers import Credentials, Record, open_record, record_name
from raftkv.state.machine import MemberTable
from raftkv.transport.peer_calls import remaining_s

log = logging.getLogger("raftkv.server")

POLL_INTERVAL_S: Final = 0.2
RETRY_S: Final = 2.0
"""Delay between two attempts to create the record. It is long, because each might leave an unused record behind."""
SET_S: Final = 10.0
ANSWER_SHARE: Final = 0.7
"""Share of the caller's timeout for reading a new record. The rest is reserved for sending an error."""

Check = Callable[[store_pb2.TieBreaker, float], Awaitable[str]]
"""Asks the other voters to try a new record, within a timeout in seconds. Returns the reason if a voter cannot use
it, and otherwise an empty string.
"""


class TieBreakerKeeper:
    """Opens the cluster's tie-breaker record, and replaces it.

    Args:
        table: returns the member table, which names the record.
        is_ready: whether the cluster version and the number of voters are decided, so that a record can be set up.
        wanted: address in `--tie-breaker`, for the first record of a cluster that never had one.
        is_cut_off: whether a failover test (`raftkv drill`) has cut this node off. It must then leave the record to the
            other members.
    """

    def __init__(
        self,
        *,
        cluster_id: int,
        table: Callable[[], MemberTable],
        is_ready: Callable[[], bool],
        wanted: str = "",
        credentials: Credentials = Credentials(),  # noqa: B008 - it is frozen
        is_cut_off: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_cut_off = is_cut_off
        self._cluster_id = cluster_id
        self._table = table
        self._is_ready = is_ready
        self._wanted = wanted
        self._credentials = credentials
        self._named: store_pb2.TieBreaker | None = None
        self._record: Record | None = None
        self._closing: set[asyncio.Task[None]] = set()
        self.refusal = ""
        """Why the last attempt to create the record in `--tie-breaker` failed; empty if none has."""

    def port(self) -> TieBreakerPort | None:
        """Return the record that the member table names; None if there is none, or if it cannot be opened."""
        named = self._table().tie_breaker
        if named is not self._named and named != self._named:
            self._close_record()
            self._named, self._record = named, self._try_open(named)
            if self._record is not None:
                self._record.is_cut_off = self._is_cut_off
        return self._record

    @contextmanager
    def opened(self, named: store_pb2.TieBreaker | None) -> Iterator[TieBreakerPort | None]:
        """Like `port`, for a record that the applied member table might not name yet."""
        record = self._try_open(named)
        try:
            yield record
        finally:
            if record is not None:
                self._close_later(record)

    def _try_open(self, named: store_pb2.TieBreaker | None) -> Record | None:
        if named is not None and named.address:
            try:
                return self._open(named)
            except ConfigError as error:
                log.error("the tie-breaker record cannot be used: %s", error)
        return None

    async def run(self, node: Node, members: Members) -> None:
        """As the leader, create the record in `--tie-breaker` if the cluster never had one."""
        while self._wanted and self._table().tie_breaker is None and not node.stopped.done():
            if node.raft.role is RoleName.LEADER and self._is_ready():
                await self._set_wanted(node, members)
            await asyncio.sleep(RETRY_S if self.refusal else POLL_INTERVAL_S)

    async def keep_current(self, node: Node, members: Members, *, may_renew: Callable[[], bool]) -> None:
        """As the leader, handle a record whose term is later than this node's. It shows that members have older data.

        No member could take over with such a record. It is therefore replaced by a new one if `may_renew` returns True,
        which means that no other member can have continued the cluster in that later term.

        Raises:
            DataLostError: this member is the only voter, and another member might have taken over.
        """
        raft = node.raft
        while not node.stopped.done():
            await asyncio.sleep(RETRY_S)
            record, named, term = node.tie_breaker.content, self._table().tie_breaker, raft.term
            if record is None or named is None or raft.role is not RoleName.LEADER or record.term <= term:
                continue
            try:
                await node.read(lambda _: None, timeout_s=SET_S)  # A leader that was replaced fails here.
                if raft.term != term:
                    continue
                if may_renew():
                    await self.set(named.address, node, members, timeout_s=SET_S)
                    log.warning("created a new tie-breaker record, because the old one has term %d", record.term)
                elif raft.membership.voters == {raft.node_id}:
                    why = f"another member has taken over: the tie-breaker record has term {record.term}, not {term}"
                    raise DataLostError(why, is_final=True)
            except RequestError as error:
                log.debug("the tie-breaker record of a later term cannot be replaced yet: %s", error)

    async def set(
        self,
        address: str,
        node: Node,
        members: Members,
        *,
        timeout_s: float,
        check: Check | None = None,
        authorize: Authorizer = by_this_node,
    ) -> None:
        """Create a new tie-breaker record at an address, and make the cluster use it. If the address is empty, the
        cluster stops using a tie-breaker record. `check` returns why the other voters cannot use the new record.
        `authorize` is that of `Members.change`.

        Raises:
            InvalidArgument: the address is malformed.
            FailedPrecondition: the record cannot be created, or `check` has returned a reason.
            Unavailable: there is no leader.
        """
        named = store_pb2.TieBreaker()
        if address:
            named = store_pb2.TieBreaker(address=address, id=secrets.randbits(63) + 1)
            # A linearizable read makes sure that this node knows the current term.
            await node.read(lambda _: None, timeout_s=timeout_s)
            authorize()
            await self._create(named, node.raft.term, timeout_s)
            if check is not None and (trouble := await check(named, timeout_s / 2)):
                raise FailedPrecondition(f"raftkv: the tie-breaker was not changed: {trouble}")
        await members.change(store_pb2.MemberChange(tie_breaker=named), timeout_s=timeout_s, authorize=authorize)

    async def try_record(self, named: store_pb2.TieBreaker, call: Call) -> peer_pb2.TieBreakerTrial:
        """Tell another member whether this node can read and write a new tie-breaker record."""
        record = None
        try:
            record = self._open(named)
            async with asyncio.timeout(remaining_s(call, SET_S) * ANSWER_SHARE) as limit:
                await record.read()
            # The test write must connect, too. A slow one is no reason to refuse the record.
            with suppress(TimeoutError):
                async with asyncio.timeout_at(limit.when()):
                    await record.check_writable()
        except (ConfigError, Unavailable, TimeoutError) as error:
            return peer_pb2.TieBreakerTrial(trouble=str(error) or "no answer in time")
        finally:
            if record is not None:
                self._close_later(record)
        return peer_pb2.TieBreakerTrial()

    async def close(self) -> None:
        self._close_record()
        await asyncio.gather(*self._closing)

    async def _create(self, named: store_pb2.TieBreaker, term: int, timeout_s: float) -> None:
        try:
            record = self._open(named)
        except ConfigError as error:
            raise InvalidArgument(f"raftkv: {error}") from None
        try:
            async with asyncio.timeout(timeout_s / 2):
                await record.create(TieBreakerRecord(term))
        except (Unavailable, TimeoutError) as error:
            # Remove the record's random name from the error text, so that repeated attempts report the same error.
            reason = str(error).replace(f"/{record_name(self._cluster_id, named.id)}", "") or "no answer in time"
            text = f"raftkv: the tie-breaker record cannot be created: {reason}"
            raise FailedPrecondition(text) from None  # Clients do not repeat a request that fails with this exception.
        finally:
            await record.close()

    async def _set_wanted(self, node: Node, members: Members) -> None:
        try:
            # A new leader might not have applied the log entry that names a record.
            if await node.read(lambda machine: machine.records.table.tie_breaker, timeout_s=SET_S) is not None:
                return
            await self.set(self._wanted, node, members, timeout_s=SET_S)
        except RequestError as error:
            refusal = f"--tie-breaker {self._wanted} is not in use: {str(error).removeprefix('raftkv: ')}"
            if refusal != self.refusal:
                log.warning("%s", refusal)
            self.refusal = refusal
        else:
            self.refusal = ""
            log.info("the tie-breaker record is at %s", self._wanted)

    def _open(self, named: store_pb2.TieBreaker) -> Record:
        return open_record(
            named.address, cluster_id=self._cluster_id, record_id=named.id, credentials=self._credentials
        )

    def _close_record(self) -> None:
        if self._record is not None:
            self._close_later(self._record)
            self._record = None

    def _close_later(self, record: Record) -> None:
        """Close the connection to a tie-breaker record in the background, because a request in progress might hang."""
        task = asyncio.get_running_loop().create_task(record.close())
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)
