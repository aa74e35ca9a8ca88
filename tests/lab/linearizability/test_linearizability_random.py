"""The linearizability checker on random histories, compared with real executions and with trying every order."""

from __future__ import annotations

import random
import time
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.lab.linearizability import Judgement, check
from raftkv.lab.linearizability.history import Operation, dump, load
from tests.lab.linearizability.histories import any_order_fits, execution, mutated

SEEDS = st.integers(min_value=0, max_value=2**32)


@pytest.mark.long
@settings(max_examples=150, deadline=None)
@given(seed=SEEDS, count=st.integers(1, 60), spread=st.sampled_from([0.0, 1.0, 4.0]), lost=st.sampled_from([0.0, 0.2]))
def test_histories_of_real_executions_are_accepted(seed: int, count: int, spread: float, lost: float) -> None:
    operations = execution(random.Random(seed), count, spread=spread, unknown=lost)

    verdict = check(operations, sole_writer=True)

    assert verdict.ok, str(verdict)


@pytest.mark.long
@settings(max_examples=250, deadline=None)
@given(seed=SEEDS, count=st.integers(2, 6))
def test_the_search_agrees_with_trying_every_order(seed: int, count: int) -> None:
    rng = random.Random(seed)
    operations = execution(rng, count, unknown=0.25)
    if not any(operation.known for operation in operations):
        return
    changed = mutated(rng, operations)

    verdict = check(changed)

    wanted = Judgement.LINEARIZABLE if any_order_fits(changed) else Judgement.VIOLATION
    assert verdict.by_search is wanted, str(verdict)


@pytest.mark.long
def test_random_changes_often_make_a_history_invalid() -> None:
    """Otherwise the previous test would prove little."""
    lies = 0
    for seed in range(200):
        rng = random.Random(seed)
        operations = execution(rng, 5, unknown=0.1)
        if any(operation.known for operation in operations):
            lies += not check(mutated(rng, operations)).ok
    assert lies >= 60


@pytest.mark.long
@settings(max_examples=100, deadline=None)
@given(seed=SEEDS)
def test_the_revision_check_rejects_no_history_that_has_a_valid_order(seed: int) -> None:
    """Without revisions in the headers of reads it must accept every history that has a valid order."""
    rng = random.Random(seed)
    operations = execution(rng, 6, unknown=0.3)
    writes = [operation for operation in operations if operation.op != "get"]

    verdict = check(writes)

    assert verdict.by_revisions in (None, Judgement.LINEARIZABLE), str(verdict)


def acknowledged_puts(operations: list[Operation]) -> list[int]:
    return [n for n, operation in enumerate(operations) if operation.known and operation.op == "put"]


@pytest.mark.long
@settings(max_examples=100, deadline=None)
@given(seed=SEEDS)
def test_writes_with_swapped_revisions_are_rejected(seed: int) -> None:
    rng = random.Random(seed)
    operations = execution(rng, 40, spread=0.4, unknown=0.1)
    puts = acknowledged_puts(operations)
    if len(puts) < 2:
        return
    first, second = sorted(rng.sample(puts, 2))
    a, b = operations[first], operations[second]
    assert a.result is not None
    assert b.result is not None
    operations[first] = replace(a, result={**a.result, "revision": b.revision})
    operations[second] = replace(b, result={**b.result, "revision": a.revision})

    assert check(operations).by_revisions is Judgement.VIOLATION


def test_a_history_survives_saving_and_loading(tmp_path: Path) -> None:
    operations = execution(random.Random(7), 50)

    dump(tmp_path / "history.jsonl", operations)

    assert load(tmp_path / "history.jsonl") == operations


def long_history(rng: random.Random) -> list[Operation]:
    """10,000 operations on 100 groups of three keys, about six at once in each group, some of unknown outcome."""
    operations: list[Operation] = []
    for number in range(100):
        for operation in execution(rng, 100, spread=6.0, unknown=0.03):
            renamed = rename(operation, f"k{number:02}/")
            operations.append(replace(renamed, number=len(operations) + 1, client=f"{number}.{operation.client}"))
    return operations


def rename(operation: Operation, prefix: str) -> Operation:
    """Change the keys and values of an operation to unique ones. Its revisions no longer mean anything."""

    def moved(value: object, name: str = "") -> object:
        if isinstance(value, dict):
            return {key: moved(inner, key) for key, inner in value.items() if key != "revision"}
        if isinstance(value, list):
            return [moved(inner, "item") for inner in value if not isinstance(inner, int)]
        return prefix + value if isinstance(value, str) and name not in ("op", "error") else value

    args, result = moved(operation.args), moved(operation.result)
    return replace(operation, args=args, result=result)  # type: ignore[arg-type]


@pytest.mark.long
def test_checking_ten_thousand_operations_takes_seconds() -> None:
    operations = long_history(random.Random(1))
    assert len(operations) == 10_000

    began = time.process_time()
    verdict = check(operations)

    assert verdict.ok, str(verdict)
    assert time.process_time() - began < 15.0
