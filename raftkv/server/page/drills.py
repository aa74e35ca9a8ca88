"""The web page's buttons that make a member fail on purpose (a *drill*), if all members have `--enable-drills`."""

from __future__ import annotations

import json
from typing import Any, Final

from raftkv.pb import drill_pb2, paths
from raftkv.pb.drill_pb2 import Fault
from raftkv.server import Sources
from raftkv.server.page.member_calls import Members, NoAnswer

FAULTS: Final[dict[str, tuple[Any, float, str]]] = {
    "crash": (Fault.CRASH, 1.0, "{} is killed"),
    "hang": (Fault.HANG, 5.0, "{} hangs for 5 seconds"),
    "cut": (Fault.CUT, 8.0, "{} is cut off from the other members for 8 seconds"),
}
"""The faults that a user of the page can start, each with its duration in seconds and its description."""
ANSWER_S: Final = 2.0


class NotDone(Exception):
    """A drill could not be started from the page. The message says why."""


class Drills:
    """Starts a fault when a user presses a button on the page."""

    def __init__(self, sources: Sources) -> None:
        self._sources = sources
        self._members = Members(sources)

    async def make(self, body: bytes) -> str:
        """Start the fault in a request such as `{"member": "n1", "fault": "crash"}`, and describe it, or raise NotDone."""
        if not self._sources.config.enable_drills:
            raise NotDone("this node was not started with --enable-drills")
        try:
            asked = json.loads(body)
            name, fault = str(asked["member"]), str(asked["fault"])
        except (ValueError, TypeError, KeyError, RecursionError):
            raise NotDone('invalid request; expected: {"member": NAME, "fault": NAME}') from None
        if fault not in FAULTS:
            raise NotDone(f"no fault {fault!r}; allowed: {', '.join(FAULTS)}")
        members = {member.name: member.ID for member in self._sources.node.members}
        if name not in members:
            raise NotDone(f"no member {name!r}; allowed: {', '.join(sorted(members))}")
        kind, duration_s, words = FAULTS[fault]
        request = drill_pb2.BreakRequest(fault=kind, duration_ms=round(duration_s * 1000))
        try:
            await self._members.ask(members[name], paths.BREAK, request, timeout_s=ANSWER_S)
        except NoAnswer as error:
            raise NotDone(f"the drill did not start on {name}: {error}") from None
        return words.format(name)
