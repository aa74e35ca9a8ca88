"""The layouts of the benchmark. At first, a1 leads."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class Layout:
    """Zones a and b are `near_ms` apart, and zone c is `far_ms` from both. A tie-breaker is in c.

    With `name_servers`, which lists their hosts, members and clients use host names.
    """

    title: str
    members: str
    near_ms: float
    far_ms: float
    has_tie_breaker: bool = False
    name_servers: str = ""

    @property
    def round_trips_ms(self) -> dict[str, float]:
        return {"ab": self.near_ms, "ac": self.far_ms, "bc": self.far_ms}

    def has_trial(self, kind: str, system: str) -> bool:
        if self.has_tie_breaker:
            return kind == "outage" and system != "etcd"
        return kind == "outage" or not self.name_servers

    def is_distant(self, member: str) -> bool:
        return member.startswith("c") and self.far_ms > self.near_ms


LAYOUTS: Final = {
    "near": Layout("three near zones", "a1 b1 c1", 2, 2),
    "distant": Layout("one distant zone", "a1 b1 c1", 2, 30),
    "names": Layout("the name servers fail, too", "a1 b1 c1", 2, 30, name_servers="a0 a1"),
    "five": Layout("2 + 2 + 1", "a1 a2 b1 b2 c1", 2, 30),
    "tie-breaker": Layout("2 + 2 and a tie-breaker", "a1 a2 b1 b2", 10, 45, has_tie_breaker=True),
}
