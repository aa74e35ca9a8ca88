"""Assigns the nodes of a local cluster to zones (failure domains), and finds the nodes of a zone."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import cycle, islice

from raftkv.lab.errors import LabError
from raftkv.raft.zones import canonical_zone, named_zones


def assign_zones(zones: Sequence[str], nodes: int) -> list[str]:
    """Return the zone of each node, round-robin. Raises LabError if a zone would get no node."""
    if len(zones) > nodes:
        raise LabError(f"{len(zones)} zones need at least {len(zones)} nodes, not {nodes}")
    return list(islice(cycle(zones or [""]), nodes))


def nodes_in(zone: str, zone_by_node: Mapping[str, str]) -> list[str]:
    """Return the names of a zone's nodes. Raises LabError, with the known zones, if it has none."""
    known = named_zones(zone_by_node.values())
    if canonical_zone(zone) not in known:
        raise LabError(f"no zone {zone!r} in this cluster; it has {', '.join(known) or 'no zones'}")
    return [name for name, own in zone_by_node.items() if canonical_zone(own) == canonical_zone(zone)]
