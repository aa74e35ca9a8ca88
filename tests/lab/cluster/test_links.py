"""The rules with which the proxy of a local test cluster cuts links between nodes."""

from __future__ import annotations

import pytest

from raftkv.lab.cluster.links import (
    Mode,
    Rule,
    one_way_rules,
    parse_groups,
    partition_rules,
    rules_from_wire,
    rules_to_wire,
)
from raftkv.lab.errors import LabError

NAMES = ["n1", "n2", "n3"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("text", "groups"),
    [
        ("n1|n2,n3", [["n1"], ["n2", "n3"]]),
        (" n1 | n2 , n3 ", [["n1"], ["n2", "n3"]]),
        ("n2", [["n2"], ["n1", "n3"]]),
        ("n1|n3", [["n1"], ["n3"], ["n2"]]),
        ("n1|n2|n3", [["n1"], ["n2"], ["n3"]]),
    ],
)
def test_nodes_not_named_in_a_partition_form_a_group(text: str, groups: list[list[str]]) -> None:
    assert parse_groups(text, NAMES) == groups


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("n1|n4", "no node 'n4' in this cluster; it has n1, n2, n3"),
        ("n1|n1,n2", "appears twice"),
        ("n1,n2,n3", "at least two groups"),
        ("", "at least two groups"),
        ("|", "at least two groups"),
    ],
)
def test_an_invalid_partition_is_refused_with_the_reason(text: str, complaint: str) -> None:
    with pytest.raises(LabError, match=complaint):
        parse_groups(text, NAMES)


def test_a_partition_cuts_no_link_within_a_group() -> None:
    rules = partition_rules([["n1"], ["n2", "n3"]])

    assert set(rules) == {("n1", "n2"), ("n2", "n1"), ("n1", "n3"), ("n3", "n1")}
    assert set(rules.values()) == {Rule(mode=Mode.CUT)}


@pytest.mark.long
def test_a_one_way_cut_blocks_one_direction_only() -> None:
    assert set(one_way_rules(["n1"], ["n2", "n3"])) == {("n1", "n2"), ("n1", "n3")}


def test_link_rules_survive_encoding_and_open_links_are_omitted() -> None:
    rules = {("n1", "n2"): Rule(mode=Mode.RESET), ("n2", "n1"): Rule(delay_s=0.25), ("n1", "n3"): Rule()}

    assert rules_from_wire(rules_to_wire(rules)) == {
        ("n1", "n2"): Rule(mode=Mode.RESET),
        ("n2", "n1"): Rule(delay_s=0.25),
    }
