"""The rules by which a drill round passes.

A drill (`raftkv drill`) injects faults into a running cluster, one in each round.
"""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.lab.cluster.probe import KvHash
from raftkv.lab.drill.verdict import hashes_in_words, is_passed, judge
from tests.lab.drill.rounds import good_round


def test_a_drill_round_without_findings_passes() -> None:
    assert judge(good_round(), max_outage_s=0.05) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("changes", "says"),
    [
        ({"write_outage_s": 0.051}, "no write succeeded for 0.051 s; the limit is 0.05 s"),
        ({"read_outage_s": 0.2}, "no read succeeded for 0.200 s"),
        ({"write_outage_s": None}, "no write outage was measured"),
        ({"watch_silence_s": 24.7}, "from the oldest kept revision was silent for 24.700 s; the limit is 0.05 s"),
        ({"watch_silence_s": 60.001}, "got no event in 60 s"),
        ({"watch_silence_s": None}, "the silence of the watch was not measured"),
        ({"has_lease_survived": False}, "a lease of 10 s was lost"),
        ({"has_lease_survived": None}, "the lease was not checked"),
        ({"lost": ["#7 put k=v"]}, "1 acknowledged writes are lost, among them #7 put k=v"),
        ({"linearizable": "not linearizable"}, "the history is not linearizable"),
        ({"linearizable": "undecided"}, "the history is undecided"),
        ({"linearizable": ""}, "the history is not judged"),
        ({"hashes": {"n1": "1", "n2": "2"}}, "the nodes have different data: n1 1, n2 2"),
        ({"hashes": {}}, "the nodes have different data: no hashes"),
        ({"hashes": {"n1": "1", "n2": "cannot be reached"}}, "n2 cannot be reached"),
    ],
    ids=[
        "write outage",
        "read outage",
        "not measured",
        "silent watch",
        "dead watch",
        "no watch",
        "lost lease",
        "no lease",
        "lost",
        "violation",
        "undecided",
        "unjudged",
        "hashes",
        "none",
        "silent",
    ],
)
def test_each_finding_fails_a_drill_round(changes: dict[str, Any], says: str) -> None:
    (problem,) = judge(good_round(**changes), max_outage_s=0.05)

    assert says in problem


def test_the_outage_limit_counts_from_when_a_node_can_answer() -> None:
    found = good_round(write_outage_s=2.04, read_outage_s=2.03, not_before_s=2.0)

    assert judge(found, max_outage_s=0.05) == []


def test_a_drill_that_was_interrupted_has_not_passed() -> None:
    assert is_passed([good_round()], planned=1)
    assert not is_passed([good_round()], planned=2)
    assert not is_passed([good_round(problems=["n2 does not start again"])], planned=1)


def test_a_node_without_a_hash_is_shown_with_the_reason() -> None:
    answers = {"n1": KvHash(value=0xB8966FD9, revision=7, compact_revision=0), "n2": "cannot be reached"}

    assert hashes_in_words(answers) == {"n1": "b8966fd9", "n2": "cannot be reached"}


def test_a_lease_may_be_lost_in_a_long_outage_that_is_allowed() -> None:
    found = good_round(write_outage_s=12.0, has_lease_survived=False)

    assert judge(found, max_outage_s=20) == []
    assert (found.to_json()["lease_survived"], found.to_json()["watch_silence_ms"]) == (False, 45.0)
