"""Collects the facts for `decision.decide` from the data directory, the tie-breaker and the other members."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path
from typing import Final

from raftkv.config import ServerConfig
from raftkv.errors import DataLostError, PeerError
from raftkv.offline.restoring import refuse_unfinished_restore
from raftkv.pb import peer_pb2
from raftkv.server.certificates import open_peer_tls
from raftkv.startup.bootstrap import ask_members, is_own_cluster, peer_addresses, serves_another_cluster
from raftkv.startup.decision import Facts, Step, Wait, decide
from raftkv.startup.earlier_cluster import reason_to_wait, set_aside_error
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.storage import DataDir
from raftkv.transport.discovery import without_data

ASK_AGAIN_S: Final = 0.2
READ_AGAIN_S: Final = 2.0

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
        ConfigError: the node has no data, and its flags do not describe a new member.
    """
    refuse_unfinished_restore(config.data_dir)
    if not has_data(config.data_dir):
        config.check_first_start(is_joining=is_joining)


async def next_step(config: ServerConfig, known: Facts, waits_for: Callable[[str], object]) -> Step:
    """Complete the `known` facts, and return the first decision that is not `Wait`.

    `waits_for` is called with each new reason for a wait.

    Raises:
        ConfigError: a certificate or a file with credentials cannot be used.
        DataDirError: the data directory cannot be read.
        ListenError: the peer port is in use.
    """
    facts = known if known.damage else _with_directory(config, known)
    if facts.damage or facts.has_data or facts.must_be_added or facts.set_aside:
        return decide(config, facts)  # No answer of another host could change this.
    loop, tls = asyncio.get_running_loop(), open_peer_tls(config)
    began, told = loop.time(), ""
    called: asyncio.Future[peer_pb2.Roster] = loop.create_future()

    def on_call(roster: peer_pb2.Roster) -> None:
        """A running member calls all members to which it is not connected."""
        if is_own_cluster(config, roster) and not called.done():
            called.set_result(roster)

    async with AsyncExitStack() as listening:
        while True:
            if config.tie_breaker and config.initial_cluster_state == "new" and not called.done():
                facts = replace(facts, record=await reason_to_wait(config, known=facts.record))
            answers = await ask_members(peer_addresses(config), None if tls is None else tls.client_context)
            facts = replace(facts, answers=_with_earlier(config, answers, facts.answers))
            caller = called.result() if called.done() else None
            step = decide(config, replace(facts, caller=caller, waited_s=loop.time() - began))
            if not isinstance(step, Wait):
                return step
            if step.reason != told:
                if not told:
                    await listening.enter_async_context(without_data(config.listen_peer_urls, tls, on_call))
                waits_for(told := step.reason)
            if called.done():
                await asyncio.sleep(ASK_AGAIN_S)
            else:
                await asyncio.wait([called], timeout=READ_AGAIN_S if told else ASK_AGAIN_S)


def _with_earlier(config: ServerConfig, answers: Answers, earlier: Answers) -> Answers:
    """Keep the earlier answer of a silent member that has served another cluster. It might only be restarting."""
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
    if facts.has_data or facts.must_be_added or config.initial_cluster_state != "new":
        return facts
    return replace(facts, set_aside=set_aside_error(config))
