"""Collects the facts for `decision.decide` from the data directory, the tie-breaker and the other members.

The *tie-breaker* is a record outside the cluster (`raftkv.node.tie_breaker`). A `Roster` is the member table with which
another member answers or calls. `decision.Facts` describes each fact.
"""

from __future__ import annotations

import asyncio
import math
import os
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Final

from raftkv.config import ServerConfig
from raftkv.errors import DataLostError, FailedPrecondition, PeerError
from raftkv.offline.restoring import refuse_unfinished_restore
from raftkv.pb import peer_pb2
from raftkv.server.certificates import open_peer_tls
from raftkv.startup.bootstrap import ask_members, peer_addresses, serves_another_cluster
from raftkv.startup.decision import WAS_CALLED, Create, Facts, Step, Wait, decide, is_relevant_call
from raftkv.startup.earlier_cluster import OTHER_HOSTS_S, reason_to_wait, set_aside_error
from raftkv.startup.exposure import check_exposure
from raftkv.startup.own_address import moved_urls
from raftkv.startup.waiting import answering_probes
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.storage import DataDir
from raftkv.transport.discovery import without_data

ASK_AGAIN_S: Final = 0.2
READ_AGAIN_S: Final = 2.0
TELL_AGAIN_S: Final = 2.0
"""Minimum time between two reasons for a wait, because the error of an unreachable host can alternate."""
CALL_VALID_S: Final = 5.0
"""A member that has not called for this long counts as stopped. It calls every second. With `auto`, a call
counts for ever, because a recovery begins by stopping the members that have the data.
"""
LISTENS: Final = "it has just started without data, and listens for a running cluster"
ONLY_JOINS: Final = "it has no data, and waits for an existing cluster"

Answers = Sequence[peer_pb2.Roster | PeerError]


def has_data(data_dir: Path) -> bool:
    """Whether a directory has a member's data, which might be damaged. Raises DataDirError if it is unreadable."""
    try:
        return (data_dir / "state" / DATA_FILE).exists() and DataDir.identity_in(data_dir) is not None
    except DataLostError:
        return True


def check_start(config: ServerConfig, *, is_joining: bool = False) -> None:
    """Check what needs no other host.

    Raises:
        DataDirError: a restore of the directory has not finished.
        ConfigError: the node has no data, and its flags do not describe a new member; or a port would be open.
    """
    check_exposure(config)
    refuse_unfinished_restore(config.data_dir)
    if not has_data(config.data_dir):
        may_have_moved = not is_joining and config.initial_cluster_state != "new" and len(config.initial_cluster) > 1
        config.check_first_start(is_joining=is_joining, may_have_moved=may_have_moved)


async def next_step(config: ServerConfig, known: Facts, waits_for: Callable[[str], object]) -> Step:
    """Complete the `known` facts, and return the first decision that is not `Wait`.

    `waits_for` is called with each new reason for a wait.

    Raises:
        ConfigError: a certificate or a file with credentials cannot be used.
        DataDirError: the data directory cannot be read.
        ListenError: the peer port or the metrics port is in use.
    """
    if config.list_mismatch:  # Only a cluster that has moved this member can show that this is no mistake.
        config = replace(config, initial_cluster_state="existing")
    facts = known if known.damage else _with_directory(config, known)
    if facts.damage or facts.has_data or facts.must_be_added or facts.set_aside:
        return decide(config, facts)  # No answer of another host could change this.
    now, tls = asyncio.get_running_loop().time, open_peer_tls(config)
    began, calls = now(), _Calls(config, known.caller)
    told, told_at, read_at = "", -math.inf, -math.inf

    async def with_answers(earlier: Facts) -> Facts:
        latest = await ask_members(peer_addresses(config), None if tls is None else tls.client_context)
        answers = _with_earlier(config, latest, earlier.answers)
        await calls.examine()
        rosters = [one for one in (*answers, calls.latest()) if isinstance(one, peer_pb2.Roster)]
        listened = await moved_urls(config, rosters) if config.initial_cluster_state != "new" else ()
        return replace(
            earlier,
            answers=answers,
            caller=calls.latest(),
            listened_urls=listened,
            is_listening=calls.is_listening(),
            waited_s=now() - began,
        )

    async with AsyncExitStack() as listening:
        while True:
            facts = await with_answers(facts)
            is_record_due = not facts.record or now() >= read_at + READ_AGAIN_S
            if is_record_due and _depends_on_record(config, facts):
                facts = replace(facts, record=await reason_to_wait(config, known=facts.record))
                read_at = now()
                facts = await with_answers(facts)  # A member might have started during the read.
            step = decide(config, facts)
            if not isinstance(step, Wait):
                return step
            if (step.reason or facts.is_listening or config.initial_cluster_state == "existing") and not calls.is_open:
                peer_port = without_data(config.listen_peer_urls, tls, calls.note, sender=config.member_id)
                await listening.enter_async_context(peer_port)
                await listening.enter_async_context(answering_probes(config, lambda: told or LISTENS))  # noqa: B023
                calls.opened()
            if step.reason and step.reason != told and now() >= told_at + TELL_AGAIN_S:
                told, told_at = step.reason, now()
                waits_for(told)
            await asyncio.sleep(ASK_AGAIN_S)


class _Calls:
    """The last call from a member of this node's cluster. A running member calls those to which it is not connected."""

    def __init__(self, config: ServerConfig, earlier: peer_pb2.Roster | None) -> None:
        self._config = config
        self._now = asyncio.get_running_loop().time
        self._roster = earlier
        self._unexamined: peer_pb2.Roster | None = None
        self._valid_until = math.inf
        self._opened_at = math.inf

    @property
    def is_open(self) -> bool:
        return self._opened_at < math.inf

    def opened(self) -> None:
        self._opened_at = self._now()

    def is_listening(self) -> bool:
        return self._config.asks_all_members and self._now() < self._opened_at + OTHER_HOSTS_S

    def note(self, roster: peer_pb2.Roster) -> None:
        """Raises FailedPrecondition if the caller has no data, and must not conclude that the cluster has never run."""
        if is_relevant_call(self._config, roster):
            self._keep(roster)
        elif roster.cluster_id and self._config.initial_cluster_state != "new":
            self._unexamined = roster
        if not roster.cluster_id and self._config.initial_cluster_state == "existing":
            raise FailedPrecondition(ONLY_JOINS)
        if roster.cluster_id or not self._config.asks_all_members:
            return
        if self._roster is not None:
            raise FailedPrecondition(f"{WAS_CALLED} {self._roster.cluster_id:x}")
        if self.is_listening():
            raise FailedPrecondition(LISTENS)

    async def examine(self) -> None:
        """Keep a call for a member that was added at this node's real address. This can need a name server."""
        roster, self._unexamined = self._unexamined, None
        if roster is not None and is_relevant_call(self._config, roster, await moved_urls(self._config, [roster])):
            self._keep(roster)

    def _keep(self, roster: peer_pb2.Roster) -> None:
        self._roster = roster
        self._valid_until = math.inf if self._config.asks_all_members else self._now() + CALL_VALID_S

    def latest(self) -> peer_pb2.Roster | None:
        return self._roster if self._now() < self._valid_until else None


def _depends_on_record(config: ServerConfig, facts: Facts) -> bool:
    """Whether only a record of the tie-breaker could keep the node from creating its cluster."""
    if not config.tie_breaker:
        return False
    with_record, without = (decide(config, replace(facts, record=record)) for record in ("exists", ""))
    return isinstance(with_record, Wait) and isinstance(without, Create)


def _with_earlier(config: ServerConfig, answers: Answers, earlier: Answers) -> Answers:
    """Keep the earlier answer of a member that no longer answers, if it has served another cluster. It might only be
    restarting.
    """
    if not earlier or config.initial_cluster_state != "new":
        return answers
    return [
        old if isinstance(new, PeerError) and serves_another_cluster(config, old) else new
        for new, old in zip(answers, earlier, strict=True)
    ]


def _with_directory(config: ServerConfig, facts: Facts) -> Facts:
    if not os.path.isdir(config.data_dir):  # Opening it creates it, or says why it cannot.
        return facts
    try:
        facts = replace(facts, owner=DataDir.identity_in(config.data_dir), has_data=has_data(config.data_dir))
    except DataLostError as damage:
        return replace(facts, damage=damage)
    if facts.has_data or facts.must_be_added or config.initial_cluster_state == "existing":
        return facts
    if config.asks_all_members and DataDir.first_term_in(config.data_dir) is not None:
        # The node must not answer as one without data, because the others would then create the cluster again.
        return replace(facts, damage=DataLostError(f"{config.data_dir} has lost its database"))
    return replace(facts, set_aside=set_aside_error(config))
