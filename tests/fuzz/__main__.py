"""Runs one target under atheris: `python -m tests.fuzz TARGET [SECONDS]`.

The inputs that reach new code, and the one that fails, are kept in `.raftkv/fuzz/TARGET/`.
"""

import sys
from pathlib import Path

import atheris

with atheris.instrument_imports(include=["raftkv"]):
    from tests.fuzz.targets import TARGETS

INPUT_BYTES_MAX = 4096
HANG_S = 60


def main(name, seconds="600"):
    target = TARGETS[name]
    folder = Path(".raftkv/fuzz") / name
    corpus = folder / "corpus"
    corpus.mkdir(parents=True, exist_ok=True)
    for number, example in enumerate(target.examples):
        (corpus / f"example-{number}").write_bytes(example)
    options = {
        "max_total_time": seconds,
        "max_len": INPUT_BYTES_MAX,
        "timeout": HANG_S,
        "artifact_prefix": f"{folder}/",
        "print_final_stats": 1,
    }
    atheris.Setup([sys.argv[0], str(corpus), *(f"-{key}={value}" for key, value in options.items())], target.run)
    atheris.Fuzz()


if len(sys.argv) not in (2, 3) or sys.argv[1] not in TARGETS:
    sys.exit(f"usage: python -m tests.fuzz {'|'.join(TARGETS)} [SECONDS]")
main(*sys.argv[1:])
