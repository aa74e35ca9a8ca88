"""Controls the traffic between the nodes of a test cluster, by sending rules to the proxy between the nodes.

A rule applies to the data that flows from one node to another, no matter which of the two nodes opened the connection.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any

from raftkv.lab.cluster.ports import LOOPBACK
from raftkv.lab.errors import LabError

PROXY_READY_TEXT = "proxy is ready"
"""The text that the proxy logs when it is ready."""
_ANSWER_DEADLINE_S = 30.0


class Mode(Enum):
    """The mode OPEN forwards data, CUT holds data back until the link is healed, and RESET resets connections."""

    OPEN = "open"
    CUT = "cut"
    RESET = "reset"


@dataclass(frozen=True, kw_only=True)
class Rule:
    """How the proxy treats the data that one node sends to another."""

    mode: Mode = Mode.OPEN
    delay_s: float = 0.0


OPEN = Rule()
Rules = Mapping[tuple[str, str], Rule]  # Rules by source and target node; links without a rule are open.


def parse_groups(text: str, names: Sequence[str]) -> list[list[str]]:
    """Parse groups of nodes such as ``n1|n2,n3``. Nodes that are not listed in any group form one additional group.

    Raises:
        LabError: a name is unknown or repeated, or there are fewer than two groups.
    """
    groups = [[name.strip() for name in group.split(",") if name.strip()] for group in text.split("|")]
    named = [name for group in groups for name in group]
    for name in named:
        if name not in names:
            raise LabError(f"no node {name!r} in this cluster; it has {', '.join(names)}")
        if named.count(name) > 1:
            raise LabError(f"node {name} appears twice in {text!r}")
    groups = [group for group in groups if group]
    rest = [name for name in names if name not in named]
    if rest and named:
        groups.append(rest)
    if len(groups) < 2:
        raise LabError(f"a partition needs at least two groups, as in 'n1|n2,n3'; got {text!r}")
    return groups


def partition_rules(groups: Sequence[Sequence[str]], *, mode: Mode = Mode.CUT) -> dict[tuple[str, str], Rule]:
    """Return rules that cut the links between nodes of different groups in both directions."""
    side = {name: number for number, group in enumerate(groups) for name in group}
    return {(a, b): Rule(mode=mode) for a in side for b in side if side[a] != side[b]}


def one_way_rules(sources: Iterable[str], targets: Iterable[str]) -> dict[tuple[str, str], Rule]:
    """Return rules that hold back the data from the sources to the targets, but not the data in the other direction."""
    to = list(targets)
    return {(a, b): Rule(mode=Mode.CUT) for a in sources for b in to if a != b}


def rules_to_wire(rules: Rules) -> list[dict[str, Any]]:
    return [
        {"from": a, "to": b, "mode": rule.mode.value, "delay_s": rule.delay_s}
        for (a, b), rule in sorted(rules.items())
        if rule != OPEN
    ]


def rules_from_wire(raw: Iterable[Mapping[str, Any]]) -> dict[tuple[str, str], Rule]:
    return {(r["from"], r["to"]): Rule(mode=Mode(r["mode"]), delay_s=float(r["delay_s"])) for r in raw}


class ProxyControl:
    """Client of the proxy's control port. A request and its response are one line of JSON each."""

    def __init__(self, port: int, token: str) -> None:
        self.port = port
        self._token = token

    def set_rules(self, rules: Rules) -> None:
        """Replace the rules of all links. The new rules are in effect when this method returns.

        Raises:
            LabError: the proxy does not respond, or does not know a node.
        """
        self._ask({"rules": rules_to_wire(rules)})

    def rules(self) -> dict[tuple[str, str], Rule]:
        """Return the rules by pair of nodes. Pairs without a rule communicate normally.

        Raises:
            LabError: the proxy does not respond.
        """
        return rules_from_wire(self._ask({})["rules"])

    def _ask(self, request: dict[str, Any]) -> dict[str, Any]:
        try:
            with socket.create_connection((LOOPBACK, self.port), timeout=_ANSWER_DEADLINE_S) as connection:
                connection.sendall(json.dumps(request | {"token": self._token}).encode() + b"\n")
                with connection.makefile("rb") as answers:
                    answer: dict[str, Any] = json.loads(answers.readline())
        except (OSError, ValueError) as error:
            raise LabError(f"the proxy between the nodes does not answer on port {self.port}: {error}") from error
        if "error" in answer:
            raise LabError(str(answer["error"]))
        return answer
