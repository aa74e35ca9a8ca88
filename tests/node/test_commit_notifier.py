"""A message with only a new commit index waits for the next append, unless the follower's clients wait for it."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest

from raftkv.node import commit_notifier as commit_news
from raftkv.node.commit_notifier import CommitNotifier
from raftkv.raft import AppendRequest, HeartbeatRequest, Message
from tests.support import eventually


class Sent:
    """A transport that remembers."""

    def __init__(self) -> None:
        self.messages: list[Message] = []

    def send(self, messages: Sequence[Message]) -> None:
        self.messages += messages

    def send_snapshot(self, *_: Any) -> Any:
        raise AssertionError("no snapshot is sent here")

    def set_peers(self, *_: Any) -> None:
        raise AssertionError("no peers are named here")


def commit_notice(receiver: int, commit_index: int, *, is_notice: bool = True) -> AppendRequest:
    return AppendRequest(
        sender=1, receiver=receiver, term=1, prev_index=9, prev_term=1, commit_index=commit_index, is_notice=is_notice
    )


async def test_only_the_last_commit_index_is_sent() -> None:
    sent = Sent()
    way = CommitNotifier(sent)

    way.send([commit_notice(2, 5), commit_notice(3, 5)])
    way.send([commit_notice(2, 6)])
    assert sent.messages == []

    await eventually(lambda: sent.messages)
    assert sent.messages == [commit_notice(2, 6), commit_notice(3, 5)]


async def test_a_follower_that_requests_a_read_gets_its_delayed_commit_index_at_once() -> None:
    sent = Sent()
    way = CommitNotifier(sent)
    way.send([commit_notice(2, 5), commit_notice(3, 5)])

    way.forwarded_by(3)

    assert sent.messages == [commit_notice(3, 5)]


@pytest.mark.long
async def test_an_append_replaces_a_waiting_commit_index(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commit_news, "WAIT_S", 0.01)
    sent = Sent()
    way = CommitNotifier(sent)

    way.send([commit_notice(2, 5)])
    way.send([commit_notice(2, 6, is_notice=False)])
    await asyncio.sleep(0.03)

    assert sent.messages == [commit_notice(2, 6, is_notice=False)]


async def test_other_messages_are_sent_at_once() -> None:
    sent = Sent()
    beat = HeartbeatRequest(sender=1, receiver=2, term=1, commit_index=5)

    CommitNotifier(sent).send([beat])

    assert sent.messages == [beat]


async def test_a_follower_with_clients_gets_commit_indexes_without_a_timer(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commit_news, "WAIT_S", 3600.0)
    monkeypatch.setattr(commit_news, "RECENT_REQUEST_S", 3600.0)
    sent = Sent()
    way = CommitNotifier(sent)
    way.forwarded_by(3)

    way.send([commit_notice(2, 5), commit_notice(3, 5)])
    await asyncio.sleep(0)

    assert sent.messages == [commit_notice(3, 5)]
    way.stop()


async def test_a_follower_gets_commit_indexes_at_once_until_its_proposal_is_committed():
    sent = Sent()
    way = CommitNotifier(sent)
    way.forwarded_by(3, proposed_index=6)

    for index in (5, 6, 7):
        way.send([commit_notice(2, index), commit_notice(3, index)])

    assert sent.messages == [commit_notice(3, 5), commit_notice(3, 6)]
    way.stop()
