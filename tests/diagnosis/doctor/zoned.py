"""A model of a cluster in zones. It has the leader's real rule, writes reports, and follows the doctor's advice."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from raftkv.node.membership.spares import SETTLE_S, Exchange, MemberState, next_exchange
from raftkv.pb.report_pb2 import Gone, Spares, TieBreaker
from raftkv.raft.types import Membership
from tests.diagnosis.doctor.reports import NOW, cluster_of, healthy, without


@dataclass
class ZonedClusterModel:
    """A member's zone is its first letter, which it reports unless `labels` has another. The first member leads."""

    names: list[str]
    voters: set[str]
    down: set[str] = field(default_factory=set)
    labels: dict[str, str] = field(default_factory=dict)
    wanted: int = 3
    replace_after_s: int = 300
    has_tie_breaker: bool = False

    @classmethod
    def of(cls, voters, spares="", **more):
        return cls([*voters.split(), *spares.split()], set(voters.split()), **more)

    def ids(self, names):
        return frozenset(self.names.index(name) + 1 for name in names)

    def label(self, node):
        name = self.names[node - 1]
        return self.labels.get(name, name[0])

    def plan(self):
        voters, everyone, down = self.ids(self.voters), self.ids(self.names), self.ids(self.down)
        return next_exchange(
            1,
            Membership(voters, learners=everyone - voters),
            {
                one: MemberState(gone_s=60 * (one in down), is_current=one not in down, zone=self.label(one))
                for one in everyone
            },
            voters=self.wanted,
            replace_after_s=self.replace_after_s,
            recent_voters={},
            quiet_s=SETTLE_S - 50,
            has_tie_breaker=self.has_tie_breaker,
        )

    def reports(self):
        reports, plan, down = healthy(" ".join(self.names)), self.plan() or Exchange(), self.ids(self.down)
        for report in reports.values():
            report.voters[:] = self.ids(self.voters)
            report.settings.zone = self.label(report.header.member_id)
            report.last_term = 3
            for link in report.links:
                link.zone = self.label(link.member)
            if self.has_tie_breaker:
                report.tie_breaker.CopyFrom(TieBreaker(address="file:///record", read_at=NOW, term=3))
        relieved = plan.demoted - down if plan.promoted else frozenset()
        spares = Spares(
            voters=self.wanted,
            replace_after=self.replace_after_s,
            ready=self.ids(set(self.names) - self.voters - self.down),
            gone=[Gone(member=one, seconds=60) for one in down],
            promoted=plan.promoted,
            demoted=plan.demoted - relieved,
            relieved=relieved,
            wait=plan.wait_s,
        )
        reports[self.names[0]].spares.CopyFrom(spares)
        for name in self.down:
            without(name, reports)
        return reports

    def cluster(self):
        return cluster_of(self.reports())

    def follow(self, advice):
        """Take each step of an advice without alternatives, and let the leader make its changes."""
        for step in advice.split(", then "):
            self._take(step)
        while plan := self.plan():
            self.voters ^= {self.names[node - 1] for node in plan.promoted | plan.demoted}

    def _take(self, step):
        named = set(re.findall(r"\b[a-z]\d\b", step))
        if step.startswith("start "):
            self.down = self.down - named
        elif step.startswith("raftkv member promote "):
            self.voters |= named
        elif step.endswith("raftkv tie-breaker set URL"):
            self.has_tie_breaker = True
        elif step.startswith("add a member in "):
            added = ["y1", "z1"] if "two more zones" in step else ["z1"]
            self.names += added
            self.voters.update(() if self.wanted else added)
        elif size := re.fullmatch(r"raftkv cluster-size( \d)?( --replace-after 5m)?", step):
            self.wanted = int(size[1] or self.wanted)
            self.replace_after_s = 300 if size[2] else self.replace_after_s
        else:
            assert step.startswith("wait: "), step

    def survives_each_zone(self):
        """Count the votes without the product's help."""
        left = min(sum(one[0] != name[0] for one in self.voters - self.down) for name in self.names)
        return 2 * left > len(self.voters) or (self.has_tie_breaker and 2 * left == len(self.voters) <= 4)
