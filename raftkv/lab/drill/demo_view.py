"""Renders the state of the demo's cluster and writes, and its verdict."""

from __future__ import annotations

from collections.abc import Sequence

from rich.console import Group, RenderableType
from rich.markup import escape
from rich.table import Table
from rich.text import Text

from raftkv.lab.cluster import LocalCluster, NodeStatus
from raftkv.lab.cluster.probe import NodeAnswer
from raftkv.lab.drill.traffic import Traffic, Verdict
from raftkv.lab.drill.view import sparkline


def board(cluster: LocalCluster, traffic: Traffic) -> RenderableType:
    """Return the current state of the nodes and of the writes."""
    return Group(Text(), node_table(cluster.status(deadline_s=0.2)), Text(), traffic_line(traffic))


def node_table(nodes: Sequence[NodeStatus]) -> RenderableType:
    """Return a table of the nodes and their roles."""
    table = Table(box=None, pad_edge=False, padding=(0, 3, 0, 0))
    for title in ("  node", "process", "role", "term", "applied", "endpoint"):
        table.add_column(title, header_style="dim", min_width=8)
    for node in nodes:
        style = "" if node.state == "running" else "red" if node.state in ("killed", "crashed") else "yellow"
        table.add_row(f"  {node.name}", Text(node.state, style=style), *_says(node.answer), node.endpoint)
    return table


def traffic_line(traffic: Traffic) -> RenderableType:
    """Return the number of writes per second, a bar chart of the last seconds, and the outcomes of all writes."""
    bars, counts = sparkline(traffic.rates(bins=60, bin_s=0.1)), traffic.counts
    return Text.from_markup(
        f"  [green]{bars}[/]  {traffic.rate():,.0f} writes/s\n"
        f"  [bold]{counts.acknowledged:,}[/] acknowledged   {counts.unknown:,} of unknown outcome   "
        f"{counts.refused:,} refused"
    )


def in_words(verdict: Verdict) -> list[str]:
    """Describe in one or two lines whether all acknowledged writes can still be read."""
    unknown = verdict.unknown_applied + verdict.unknown_absent
    lines = (
        [
            f"{verdict.unknown_applied:,} of {unknown:,} writes of unknown outcome were applied (either outcome is correct)"
        ]
        if unknown
        else []
    )
    if verdict.good:
        return [f"[bold green]all {verdict.acknowledged:,} acknowledged writes are there[/]", *lines]
    return [
        (
            f"[bold red]{len(verdict.lost):,} of {verdict.acknowledged:,} acknowledged writes are lost[/] "
            f"{escape(', '.join(verdict.lost[:3]))}; {len(verdict.intruders):,} unexpected keys are there"
        ),
        *lines,
    ]


def _says(answer: NodeAnswer | str) -> tuple[Text, str, str]:
    if isinstance(answer, str):
        return Text("-" if answer == "no process" else answer, style="dim"), "", ""
    role = Text("leader", style="bold green") if answer.leads else Text("follower" if answer.leader_id else "no leader")
    return role, str(answer.term), f"{answer.applied_index:,}"
