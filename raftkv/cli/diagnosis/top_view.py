"""Formats the members' status reports for `raftkv top`.

`raftkv.diagnosis.doctor.summary` builds the dictionary that is shown. In it, `trouble` is why a member or a link does
not answer, `spare` is the number of voters that may still fail, and `mend` is the fix for a finding. A *flight record*
is a member's log of elections and failures. A *drill* is a failover test by `raftkv drill`.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from raftkv import wording
from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.summary import summary
from raftkv.diagnosis.why import narration
from raftkv.diagnosis.why.explanation import Failover
from raftkv.diagnosis.why.incidents import failovers
from raftkv.diagnosis.why.timeline import Record, merge
from raftkv.raft.zones import canonical_zone

BARS = " ▁▂▃▄▅▆▇█"
BARS_SHOWN = 60
FAILOVERS_SHOWN = 5
FINDINGS_SHOWN = 6
HEADINGS = (
    ("MEMBER", "left"),
    ("ROLE", "left"),
    ("BEHIND", "right"),
    ("READS/S", "right"),
    ("LOG WRITE", "right"),
    ("DATABASE", "right"),
    ("DISK FREE", "right"),
    ("WATCHES", "right"),
    ("CPU", "right"),
    ("HEALTH", "left"),
)


class Screen:
    """Formats the state of the cluster, and keeps the previous reports to calculate rates."""

    def __init__(self) -> None:
        self._now: dict[str, Any] = {}
        self._before: dict[str, Any] = {}
        self._at = self._before_at = 0.0
        self._writes: deque[float] = deque(maxlen=BARS_SHOWN)
        self._events: tuple[int, ...] = ()
        self._failovers: Sequence[Failover] = ()
        self.has_changed = True
        """Whether members have recorded new events since the last call of `add_records`."""

    def add(self, cluster: Cluster) -> None:
        """Store the current reports of the members, which `draw` then shows."""
        self._before, self._before_at = self._now, self._at
        self._now, self._at = summary(cluster), time.monotonic()
        if self._before:
            self._writes.append(max(map(self._write_rate, self._now["members"]), default=0.0))
        events = tuple(report.memories.events for report in cluster.reports)  # Counters of the flight records.
        self.has_changed |= events != self._events
        self._events = events

    def add_records(self, records: Sequence[Record]) -> None:
        """Keep the latest failovers from the members' flight records, for `draw`."""
        self.has_changed = False
        self._failovers = failovers(merge(records))[-FAILOVERS_SHOWN:]

    def draw(self, trouble: str = "") -> RenderableType:
        """Return the screen with the last known state. `trouble` is the error if no member answers."""
        parts: list[RenderableType] = [self._headline(trouble)]
        zones = self._now["zones"]
        if zones and zones["outage"] and not trouble:
            parts.append(Text(zones["outage"], style="bold red"))
        if zones and zones["summary"] and not trouble:
            parts.append(Text(zones["summary"], style="green" if zones["any_may_fail"] else "bold red"))
        parts += [Text(), self._members(), Text(), self._bars()]
        if change := self._now["next_change"]:
            parts.append(Text(change, style="bold yellow"))
        parts += [*self._cuts(), *self._drill()]
        if findings := self._now["findings"][:FINDINGS_SHOWN]:
            parts.append(Text())
        for one in findings:
            style = "bold red" if one["level"] == "critical" else "bold yellow"
            parts.append(Text.assemble((one["what"], style), f": {one['why']}\n    ", (one["mend"], "cyan")))
        if self._failovers:
            parts.append(Text())
        for failover in reversed(self._failovers):
            at = datetime.fromtimestamp(failover.began_at).astimezone().strftime("%Y-%m-%d %H:%M:%S")
            parts.append(Text.assemble((at, "dim"), f"  {narration.headline(failover)}"))
        return Group(*parts)

    def _headline(self, trouble: str) -> Text:
        now = self._now
        if trouble:
            return Text(trouble, style="bold red")
        if not now["has_quorum"]:
            return Text("no quorum: the members that answer accept no writes", style="bold red")
        style = "bold red" if now["level"] == "critical" else "bold green" if now["healthy"] else "bold yellow"
        state = now["headline"] or f"{now['spare']} more may fail"
        lead = f"{now['leader']} leads term {now['term']}"
        if now["leader_since"]:
            lead += f", for {wording.duration(max(0.0, time.time() - now['leader_since']))}"
        return Text.assemble((state, style), f"   {lead}   revision {now['revision']:,}")

    def _members(self) -> Table:
        table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0), header_style="dim")
        members = sorted(self._now["members"], key=lambda one: canonical_zone(one["zone"] or ""))
        shows_zones = any(one["zone"] for one in members)
        if shows_zones:
            table.add_column("ZONE")
        for title, justify in HEADINGS:
            table.add_column(title, justify="right" if justify == "right" else "left")
        for member in members:
            zone = [Text(member["zone"] or "-")] if shows_zones else []
            table.add_row(*zone, *self._row(member))
        return table

    def _row(self, member: Mapping[str, Any]) -> Sequence[Text]:
        role = Text(
            member["role"], style={"leader": "bold green", "silent": "red", "no leader": "red"}.get(member["role"], "")
        )
        behind = "-" if member["entries_behind"] is None else f"{member['entries_behind']:,}"
        if member["trouble"]:
            blank = [Text("-")] * 6
            return [Text(member["name"]), role, Text(behind), *blank, Text(member["trouble"], style="red")]
        syncs = self._rate(member, "log_syncs")
        is_well = member["health"] == "well" and not member["symptoms"]
        return [
            Text(member["name"]),
            role,
            Text(behind),
            Text(f"{self._rate(member, 'reads'):,.0f}"),
            Text(f"{self._rate(member, 'log_sync_ms') / syncs:.1f} ms" if syncs else "-"),
            Text(wording.size_text(member["database_bytes"])),
            Text(wording.size_text(member["disk_free_bytes"])),
            Text(f"{member['watches']:,}"),
            Text(f"{self._rate(member, 'processor_ms') / 10:.0f} %"),
            Text(
                "; ".join(member["symptoms"]) or ("healthy" if is_well else member["health"]),
                style="" if is_well else "red",
            ),
        ]

    def _bars(self) -> Text:
        highest = max(self._writes, default=0.0) or 1.0
        bars = "".join(BARS[round(rate / highest * (len(BARS) - 1))] for rate in self._writes)
        last = self._writes[-1] if self._writes else 0.0
        return Text.assemble((bars, "green"), f"  {last:,.0f} writes/s")

    def _cuts(self) -> Iterator[Text]:
        """Yield a line for each broken link that a member reports."""
        answering = [member for member in self._now["members"] if not member["trouble"]]
        names = {member["name"] for member in answering}
        for member in answering:
            for other, link in member["links"].items():
                if link["trouble"] and other in names:
                    yield Text(f"{member['name']} and {other} cannot reach each other: {link['trouble']}", style="red")

    def _drill(self) -> Iterator[Text]:
        drill = self._now["drill"]
        while drill is not None:
            age = wording.duration(max(0.0, time.time() - drill["at"]))
            title = "last drill of zones " if drill["hits_zones"] else "last drill "
            verdict = ("passed", "green") if drill["passed"] else ("failed", "bold red")
            outage = "the outage was not measured"
            if drill["outage_ms"]:
                outage = f"at most {wording.duration(drill['outage_ms'] / 1000)} without a write or a read"
            yield Text.assemble(title, verdict, f" {age} ago: {outage}")
            drill = drill["other"]

    def _write_rate(self, member: Mapping[str, Any]) -> float:
        """Return a member's puts and deletes per second. This is the cluster's rate: every member applies all writes."""
        return self._rate(member, "puts") + self._rate(member, "deletes")

    def _rate(self, member: Mapping[str, Any], name: str) -> float:
        """Return the increase of a counter per second, or 0 for a member that is new or has restarted."""
        before = next((one for one in self._before.get("members", ()) if one["id"] == member["id"]), None)
        if before is None or member["trouble"] or before.get("started_at") != member["started_at"]:
            return 0.0
        return float(member[name] - before[name]) / max(0.001, self._at - self._before_at)
