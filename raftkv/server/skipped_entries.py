"""Applies `--skip-entry` to the entries that a member receives from its leader (`raftkv.state.machine.skipping`)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from raftkv.raft.messages import AppendRequest, Message
from raftkv.state.machine.skipping import Skips
from raftkv.transport.events import Received, TransportEvent

Report = Callable[[TransportEvent], None]


def skipping(skips: Skips, report: Report) -> Report:
    """Wrap `report`, so that the node gets placeholders for the skipped entries."""
    if not skips.names:
        return report

    def emptied(message: Message) -> Message:
        if isinstance(message, AppendRequest):
            return replace(message, entries=tuple(skips.emptied(message.entries)))
        return message

    def report_emptied(event: TransportEvent) -> None:
        report(Received([*map(emptied, event.messages)]) if isinstance(event, Received) else event)

    return report_emptied
