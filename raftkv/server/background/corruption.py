"""The leader regularly compares the data of all members, and raises the alarm CORRUPT for members whose data differs.

    leader ── a revision that every member has or will have soon ──► each member: CheckData at that revision
           ◄── hash and compact revision, or: a stored value is damaged ──
                     │
                     ▼
             members that differ from the majority get the alarm.

Before that, `revision_check.py` finds the members with another revision. They get the alarm without a hash.

If the hashes differ, the round is repeated with HashKV. That is slower, but also finds a member whose index does not
match its values.

A hash counts as correct if a quorum of the voters has it. If the hashes differ and none has a quorum, every compared
member gets the alarm. It ends when the member is replaced, has the correct hash in a later round, or is disarmed.

While the voters without an alarm form a quorum, they go on serving, and only the members with an alarm refuse requests
(`outvoted.py`). Otherwise, all members refuse writes, as in etcd.

A member is left out of a round if it does not respond, does not apply the revision in time, or has compacted further
than the leader. The leader then logs a warning.

An alarm has `by_itself` if a member has raised it, and not an operator.
"""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass

from raftkv.errors import CORRUPT, CorruptionError, DataLoss, FutureRevision, RequestError
from raftkv.node import Node
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft import RoleName
from raftkv.raft.quorum import has_quorum
from raftkv.raft.types import Membership, NodeId
from raftkv.server.background.revision_check import AskRevision, find_drifted
from raftkv.server.calls.context import Context
from raftkv.server.calls.responses import header, submit_command
from raftkv.state.auth import THE_NODE
from raftkv.state.machine import Alarms
from raftkv.transport.peer_calls import HashMethod

log = logging.getLogger("raftkv.server")

ANSWER_S = 120.0
"""Time limit for a member to compute the hash of its data. HashKV takes about 4 s for a million versions."""
ASK_AGAIN_S = 0.2
CATCH_UP_S = 10.0
"""Time for a slow member to reach the revision at which the members' data is compared."""
CHANGE_S = 5.0
"""Timeout for raising or clearing an alarm."""
POLL_INTERVAL_S = 1.0


@dataclass(frozen=True, slots=True)
class Hash:
    """The hash of a member's data."""

    number: int
    at: tuple[int, int]
    """The revision and the compact revision. Two hashes can be compared only if both are the same."""


@dataclass(frozen=True, slots=True)
class Damaged:
    """A member has reported that its stored data is damaged, or has a wrong revision."""


@dataclass(frozen=True, slots=True)
class LeftOut:
    """The reason why a member has given no hash."""

    reason: str


Finding = Hash | Damaged | LeftOut
Ask = Callable[[NodeId, int, float, HashMethod], Awaitable[rpc_pb2.HashKVResponse]]
"""Asks a member for the hash of its data at a revision, with a time limit in seconds."""


async def check_data(node: Node, request: rpc_pb2.HashKVRequest, timeout_s: float) -> rpc_pb2.HashKVResponse:
    """Serve the method CheckData. Raises DataLoss if this member's data is damaged."""
    try:
        found = await node.check_data(request.revision, timeout_s=timeout_s)
    except CorruptionError:
        raise DataLoss(CORRUPT) from None
    return rpc_pb2.HashKVResponse(
        header=header(node, found.revision),
        hash=found.hash,
        compact_revision=found.compact_revision,
        hash_revision=found.revision,
    )


def outvoted(alarms: Alarms, membership: Membership, *, by: Collection[NodeId] | None = None) -> set[NodeId]:
    """Return the members whose data was found to differ, if the others, or those of them in `by`, form a quorum."""
    found = {one.member for one in alarms if one.kind == rpc_pb2.CORRUPT and one.by_itself}
    others = set(membership.members if by is None else by) - found
    return found if found and membership.voters and has_quorum(membership, others) else set()


def alarms_to_obey(alarms: Alarms, node: Node) -> Alarms:
    """Return the alarms that this node obeys: all except the CORRUPT alarms of other members that are outvoted."""
    if not alarms:
        return alarms
    others = outvoted(alarms, node.raft.membership) - {node.raft.node_id}
    return tuple(one for one in alarms if one.kind != rpc_pb2.CORRUPT or one.member not in others)


def confirmed(findings: Mapping[NodeId, Finding], membership: Membership) -> set[NodeId]:
    """Return the members that have the same hash as a quorum."""
    hashes = (one for one in findings.values() if isinstance(one, Hash))
    groups = ({node for node, finding in findings.items() if finding == one} for one in hashes)
    return next((group for group in groups if has_quorum(membership, group)), set())


def suspects(findings: Mapping[NodeId, Finding], membership: Membership) -> set[NodeId]:
    """Return the members whose data might be wrong."""
    damaged = {node for node, finding in findings.items() if isinstance(finding, Damaged)}
    compared = _comparable(findings)
    if len(set(compared.values())) <= 1:
        return damaged
    return damaged | (compared.keys() - confirmed(findings, membership))


def _comparable(findings: Mapping[NodeId, Finding]) -> dict[NodeId, Hash]:
    """Return the largest group of hashes with the same revision and compact revision; of several, the latest."""
    hashes = {node: finding for node, finding in findings.items() if isinstance(finding, Hash)}
    sizes = Counter(found.at for found in hashes.values())
    place = max(sizes, key=lambda at: (sizes[at], at), default=None)
    return {node: found for node, found in hashes.items() if found.at == place}


def _is_conclusive(findings: Mapping[NodeId, Finding]) -> bool:
    """Return whether a round of CheckData needs no round of HashKV."""
    return len(set(_comparable(findings).values())) <= 1


class CorruptionCheck:
    """Compares the members' data while this node is the leader. `interval_s` returns infinity for no comparison."""

    def __init__(self, node: Node, *, interval_s: Callable[[], float], ask: Ask, ask_revision: AskRevision) -> None:
        self._node = node
        self._interval_s = interval_s
        self._ask = ask
        self._ask_revision = ask_revision

    async def run(self) -> None:
        """Compare the members' data regularly until the node stops."""
        now = asyncio.get_running_loop().time
        while not self._node.stopped.done():
            began = now()
            while (left_s := began + self._interval_s() - now()) > 0:  # noqa: ASYNC110 - the interval can change
                await asyncio.sleep(min(POLL_INTERVAL_S, left_s))
            if self._node.raft.role is RoleName.LEADER:
                try:
                    await self.check()
                except RequestError as error:
                    # If this node is no longer the leader, the next leader will compare the members' data.
                    log.info("the members' data could not be compared: %s", error)

    async def check(self) -> set[NodeId]:
        """Compare the members' data now, and raise the CORRUPT alarm for members whose data might be wrong.

        Raises:
            RequestError: the current revision is unknown, or the alarm cannot be raised.
        """
        alarms = await self._node.read(lambda machine: machine.records.alarms, timeout_s=CATCH_UP_S)
        drifted = await find_drifted(self._node, self._ask_revision)
        findings = await self._round("CheckData", drifted)
        if not _is_conclusive(findings):
            damaged = {member: one for member, one in findings.items() if isinstance(one, Damaged)}
            findings = await self._round("HashKV", drifted) | damaged
        self._warn_of_left_out(findings)
        found = suspects(findings, self._node.raft.membership)
        for member in sorted(found):
            log.critical("the data of %s differs from that of the other members", self._node.name_of(member))
            await self._change_alarm(member, rpc_pb2.AlarmRequest.ACTIVATE)
        right = confirmed(findings, self._node.raft.membership)
        for alarm in alarms:
            if alarm.kind == rpc_pb2.CORRUPT and alarm.by_itself and alarm.member in right:
                log.info("the data of %s matches that of a quorum", self._node.name_of(alarm.member))
                await self._change_alarm(alarm.member, rpc_pb2.AlarmRequest.DEACTIVATE)
        return found

    async def _round(self, method: HashMethod, drifted: set[NodeId]) -> dict[NodeId, Finding]:
        revision = await self._node.read(lambda machine: machine.revision, timeout_s=CATCH_UP_S)
        if self._node.raft.node_id in drifted:
            revision = 0  # The others might never reach this node's revision.
        members = [member.ID for member in self._node.members if member.ID not in drifted]
        answers = await asyncio.gather(*(self._find(member, revision, method) for member in members))
        return dict(zip(members, answers, strict=True)) | dict.fromkeys(drifted, Damaged())

    def _warn_of_left_out(self, findings: Mapping[NodeId, Finding]) -> None:
        compared = _comparable(findings)
        for member, found in findings.items():
            if member not in compared and not isinstance(found, Damaged):
                reason = found.reason if isinstance(found, LeftOut) else "it is at another revision or compact revision"
                log.warning("the data of %s was not compared: %s", self._node.name_of(member), reason)

    async def _change_alarm(self, member: NodeId, action: rpc_pb2.AlarmRequest.AlarmAction) -> None:
        request = rpc_pb2.AlarmRequest(action=action, memberID=member, alarm=rpc_pb2.CORRUPT)
        command = store_pb2.Command(alarm=store_pb2.AlarmChange(request=request, by_itself=True))
        await submit_command(self._node, command, Context(THE_NODE, CHANGE_S))

    async def _find(self, member: NodeId, revision: int, method: HashMethod) -> Finding:
        loop = asyncio.get_running_loop()
        give_up_at = loop.time() + CATCH_UP_S
        while True:
            try:
                response = await self._ask(member, revision, ANSWER_S, method)
            except DataLoss:
                return Damaged()
            except FutureRevision:
                if loop.time() > give_up_at:
                    return LeftOut(f"it has not reached revision {revision} within {CATCH_UP_S:g} s")
                await asyncio.sleep(ASK_AGAIN_S)
            except RequestError as error:
                return LeftOut(str(error))
            else:
                if (response.header.member_id, response.header.cluster_id) != (member, self._node.cluster_id):
                    return LeftOut("another node has responded at its address")
                return Hash(response.hash, (response.hash_revision, response.compact_revision))
