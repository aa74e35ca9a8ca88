"""Describes which voters are lost, and when a spare replaces them, in a cluster that keeps a fixed number of voters.

Only the leader plans changes, so this module uses the leader's report.
"""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.diagnosis.doctor.finding import Finding
from raftkv.diagnosis.why.explanation import listed
from raftkv.diagnosis.why.narration import duration
from raftkv.diagnosis.why.timeline import Timeline
from raftkv.pb.report_pb2 import Spares
from raftkv.raft.types import NodeId


def findings(cluster: Cluster) -> Iterator[Finding]:
    """Report if the cluster has more members than voters, but no spare is ready to replace a lost voter."""
    known = spares_of(cluster)
    learners = [one.name for one in cluster.members if not one.is_voter]
    has_spares = len(cluster.members) > known.voters
    if known.voters and known.replace_after and learners and has_spares and not known.ready:
        yield Finding(
            check="spares",
            what=f"no spare is left: {listed(learners)} cannot vote now",
            why="a failed voter cannot be replaced automatically",
            mend="start the lost members again, or add one: raftkv serve --name NAME --join URL",
        )


def spares_of(cluster: Cluster) -> Spares:
    """Return the leader's report about spares; empty if there is no leader."""
    return next((one.spares for one in cluster.reports if one.header.member_id == cluster.leader), Spares())


def next_change(cluster: Cluster) -> str:
    """Describe the next change of the voters, such as `n3 has been gone for 3 min; s1 replaces it in 2 min`."""
    known = spares_of(cluster)
    promoted, demoted = (listed(sorted(cluster.names(nodes))) for nodes in (known.promoted, known.demoted))
    when = f"in {_rounded(known.wait)}" if known.wait else "now"
    if promoted and demoted:
        gone_s = max(one.seconds for one in known.gone if one.member in known.demoted)
        return f"{demoted} has been gone for {_rounded(gone_s)}; {promoted} replaces it {when}"
    if promoted:
        return f"{promoted} {'becomes a voter' if len(known.promoted) == 1 else 'become voters'} {when}"
    if demoted:
        return f"{demoted} {'becomes a spare' if len(known.demoted) == 1 else 'become spares'} {when}"
    return ""


def replacements(timeline: Timeline, now: float) -> dict[str, str]:
    """Say why each missing member is no longer a voter, such as `n4 replaced it as a voter 12 min ago`. Members that
    have reconnected are left out. `now` is in seconds since 1970.
    """
    found: dict[str, str] = {}
    for event in timeline.events:
        if event.kind == "voters" and event.get("gone_s"):
            promoted, ago = listed(event.get("promoted", [])), _rounded(max(0.0, now - event.at))
            text = f"{promoted} replaced it as a voter {ago} ago" if promoted else f"it lost its vote {ago} ago"
            found |= dict.fromkeys(event.get("demoted", []), text)
        elif event.kind == "peer" and event.get("state") == "connected":
            found.pop(str(event.get("peer")), None)
    return found


def is_replaced(cluster: Cluster, node: NodeId) -> bool:
    """Return whether a spare will replace this member."""
    known = spares_of(cluster)
    return node in known.demoted and bool(known.promoted)


def _rounded(seconds: float) -> str:
    """Format a rough duration, such as `40 s`, `3 min` or `2 h 5 min`."""
    minutes = round(seconds / 60)
    if seconds < 60:
        return f"{seconds:.0f} s"
    return f"{minutes} min" if minutes < 60 else duration(60 * minutes)
