"""Phrases that a node's log and the reports for operators share."""

from __future__ import annotations

from collections.abc import Iterable


def listed(names: list[str]) -> str:
    """Join names to a text such as `n1, n2 and n3`."""
    return " and ".join([", ".join(names[:-1]), names[-1]] if len(names) > 1 else names)


def names(nodes: Iterable[str]) -> str:
    """Join names to a text such as `n1, n2 and n3`."""
    return listed(sorted(set(nodes)))


def duration(seconds: float) -> str:
    """Format a duration, such as `31 ms`, `1.14 s`, `3 min 12 s` or `5 h 2 min`."""
    if seconds < 0.9995:
        return f"{seconds * 1000:.0f} ms" if seconds >= 0.0095 or seconds == 0 else f"{seconds * 1000:.1f} ms"
    if seconds < 59.95:
        return f"{seconds:.2f} s" if seconds < 10 else f"{seconds:.1f} s"
    minutes, rest = divmod(round(seconds), 60)
    if minutes < 60:
        return f"{minutes} min {rest} s"
    hours, minutes = divmod(minutes, 60)
    return f"{hours} h {minutes} min"


def size_text(size_bytes: float) -> str:
    """Format a size as flags take it, such as `272KiB` or `1.5MiB`."""
    units = ["B", "KiB", "MiB", "GiB", "TiB"]
    while size_bytes >= 1024 and len(units) > 1:
        size_bytes /= 1024
        units.pop(0)
    has_tenths = size_bytes < 100 and units[0] not in ("B", "KiB")
    return f"{size_bytes:.{int(has_tenths)}f}{units[0]}"


def change_of_voters(new: Iterable[str], former: Iterable[str], gone_s: float, *, is_for_zones: bool) -> str:
    """Return a sentence about a change of the voters that the leader has made without an operator.

    A spare is a learner that can replace a lost voter. `gone_s` is how long the former voters have not answered.
    `is_for_zones` means that the change spreads the voters over failure domains.
    """
    promoted, demoted = names(new), names(former)
    if is_for_zones:
        change = f"{promoted} replaced the voter {demoted}" if promoted else f"{demoted} became a spare"
        return f"{change}, so that the cluster survives the loss of any one zone"
    if promoted and demoted:
        return f"{promoted} replaced the voter {demoted}, which had been gone for {duration(gone_s)}"
    if promoted:
        return f"{promoted} became a voter, because voters were missing"
    if gone_s:
        return f"{demoted} became a spare after {duration(gone_s)} without an answer, and no other spare was ready"
    return f"{demoted} became a spare, because there were too many voters in the cluster or in its zone"
