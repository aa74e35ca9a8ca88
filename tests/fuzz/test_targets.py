"""A short run of each fuzzing target, without coverage guidance."""

import random

import pytest

from tests.fuzz.targets import TARGETS

MUTATIONS = 300


def mutated(example, draw):
    data = bytearray(example)
    for _ in range(draw.randint(1, 3)):
        at, size = draw.randrange(1, len(data) + 1), draw.randint(1, 8)
        old = data[at : at + size]
        data[at : at + size] = draw.choice([b"", old * 2, draw.randbytes(1) + old[1:], draw.randbytes(size)])
    return bytes(data)


@pytest.mark.parametrize("name", TARGETS)
def test_parsers_accept_or_refuse_mutated_input_as_documented(name):
    target, draw = TARGETS[name], random.Random(name)
    examples = target.examples

    for data in [*examples, *(mutated(draw.choice(examples), draw) for _ in range(MUTATIONS))]:
        target.run(data)
