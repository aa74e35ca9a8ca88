"""The measurements of one round of a failure drill, and the rules that decide whether the round has passed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from raftkv.lab.cluster import probe
from raftkv.lab.drill.lasting import LEASE_TTL_S, SILENCE_MAX_S
from raftkv.lab.drill.measuring import BIN_S, Bin

INTERRUPTED = "the round was interrupted"


@dataclass(frozen=True, kw_only=True)
class Mark:
    """An event of a round, with its time in seconds after the fault. ``kind`` is "fault", "healed" or "leader"."""

    at_s: float
    kind: str
    text: str


@dataclass(kw_only=True)
class Round:
    """One round of a drill: a fault and its measurements.

    Attributes:
        zone: the failure domain that the fault hits; empty if it hits the leader.
        did: description of the injected fault.
        leader_before, leader_after: names of the leaders before the fault and after the recovery.
        terms: number by which the Raft term has increased.
        write_outage_s, read_outage_s: longest time without a successful write or read, from the fault to the end of the
            round, in seconds; None if not measured.
        write_gap, read_gap: start and end of these outages, in seconds after the fault.
        watch_silence_s: seconds until a watch got a new event, after it had resumed from the oldest kept revision; None
            if not measured.
        has_lease_survived: whether a lease was kept through the fault; None if not checked.
        has_taken_over: whether the other members acknowledged writes during the fault; None if it hit all members, or
            was too short for an election.
        fault_s: seconds for which the fault lasted at least.
        leader_known_s: seconds from the fault until a node first reported to be the leader of a later term; None if
            there was no such report.
        not_before_s: seconds after the fault that do not count as an outage, because all nodes were still starting.
        errors: number of errors of each kind.
        operations, unknown: number of all operations by the test clients, and of those with an unknown outcome.
        lost: acknowledged writes that are missing.
        linearizable: result of the linearizability check; empty before it has run.
        explanation: why the history is not linearizable.
        hashes: hash of each node's data at the same revision.
        bins, bin_s: the operations in each interval of `bin_s` seconds, for the charts.
        problems: reasons why the round failed; empty if it passed.
    """

    fault: str
    number: int
    zone: str = ""
    did: str = ""
    leader_before: str = ""
    leader_after: str = ""
    terms: int = 0
    write_outage_s: float | None = None
    read_outage_s: float | None = None
    write_gap: tuple[float, float] = (0.0, 0.0)
    read_gap: tuple[float, float] = (0.0, 0.0)
    watch_silence_s: float | None = None
    has_lease_survived: bool | None = None
    has_taken_over: bool | None = None
    fault_s: float = 0.0
    leader_known_s: float | None = None
    not_before_s: float = 0.0
    errors: dict[str, int] = field(default_factory=dict)
    operations: int = 0
    unknown: int = 0
    lost: list[str] = field(default_factory=list)
    linearizable: str = ""
    explanation: str = ""
    hashes: dict[str, str] = field(default_factory=dict)
    bin_s: float = BIN_S
    bins: list[Bin] = field(default_factory=list)
    marks: list[Mark] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)

    @property
    def ok(self) -> bool:
        return not self.problems

    @property
    def title(self) -> str:
        """Such as `crash`, or `crash (zone a)`."""
        return f"{self.fault} (zone {self.zone})" if self.zone else self.fault

    def to_json(self) -> dict[str, Any]:
        """Return the round as a JSON object, with durations in milliseconds."""
        raw = asdict(self)
        for name in ("write_outage", "read_outage", "watch_silence", "leader_known", "not_before", "fault", "bin"):
            seconds = raw.pop(f"{name}_s")
            raw[f"{name}_ms"] = None if seconds is None else round(seconds * 1000, 1)
        raw["lease_survived"] = raw.pop("has_lease_survived")
        raw["taken_over"] = raw.pop("has_taken_over")
        return raw | {"ok": self.ok}


def judge(found: Round, *, max_outage_s: float) -> list[str]:
    """Return the problems of a completed round. The list is empty if the round has passed."""
    problems = []
    if found.has_taken_over is False:
        problems.append(f"the others did not take over in the {found.fault_s:.1f} s of the fault")
    for what, outage_s in (("write", found.write_outage_s), ("read", found.read_outage_s)):
        if outage_s is None:
            problems.append(f"no {what} outage was measured")
        elif outage_s - found.not_before_s > max_outage_s:
            problems.append(
                f"no {what} succeeded for {outage_s - found.not_before_s:.3f} s; the limit is {max_outage_s:g} s"
            )
    problems += _lasting_problems(found, max_outage_s)
    if found.lost:
        problems.append(f"{len(found.lost)} acknowledged writes are lost, among them {found.lost[0]}")
    if found.linearizable != "linearizable":
        problems.append(f"the history is {found.linearizable or 'not judged'}")
    if len(set(found.hashes.values())) != 1:
        hashes = ", ".join(f"{name} {value}" for name, value in sorted(found.hashes.items()))
        problems.append(f"the nodes have different data: {hashes or 'no hashes'}")
    return problems


def _lasting_problems(found: Round, max_outage_s: float) -> list[str]:
    problems = []
    silence_s = found.watch_silence_s
    if silence_s is None:
        problems.append("the silence of the watch was not measured")
    elif round(silence_s, 2) >= SILENCE_MAX_S:
        problems.append(f"a watch that resumed from the oldest kept revision got no event in {SILENCE_MAX_S:g} s")
    elif silence_s > max_outage_s:
        problems.append(
            f"a watch that resumed from the oldest kept revision was silent for {silence_s:.3f} s; "
            f"the limit is {max_outage_s:g} s"
        )
    # No lease is safe in an outage of half its TTL. `max_outage_s` decides whether such an outage is allowed.
    is_outage_short = (found.write_outage_s or 0.0) < LEASE_TTL_S / 2
    if found.has_lease_survived is None:
        problems.append("the lease was not checked")
    elif not found.has_lease_survived and is_outage_short:
        problems.append(f"a lease of {LEASE_TTL_S} s was lost")
    return problems


def hashes_in_words(answers: Mapping[str, probe.KvHash | str]) -> dict[str, str]:
    """Return the hash of each node as eight hexadecimal digits, or the reason why a node has no hash."""
    return {name: answer if isinstance(answer, str) else f"{answer.value:08x}" for name, answer in answers.items()}


def is_passed(rounds: Sequence[Round], planned: int) -> bool:
    """Return whether all planned rounds have been completed and passed."""
    return len(rounds) == planned and all(found.ok for found in rounds)
