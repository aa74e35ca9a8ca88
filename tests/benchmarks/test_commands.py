"""The command lines of the benchmarks."""

import importlib
import re
import subprocess
import sys
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

ROOT = Path(__file__).parents[2]
NAMES = sorted(
    ".".join(path.relative_to(ROOT).with_suffix("").parts[1:])
    for path in (ROOT / "benchmarks").rglob("*.py")
    if "\n@benchmark(" in path.read_text()
)


def command(name):
    return importlib.import_module(f"benchmarks.{name}").main


@pytest.mark.long
@pytest.mark.parametrize("name", NAMES)
def test_the_help_of_a_benchmark_has_examples_with_existing_flags(name):
    lines = CliRunner().invoke(command(name), ["--help"]).output.splitlines()

    start = f"python -m benchmarks.{name.removesuffix('.__main__')}"
    examples = [line.split() for line in lines if line.strip().startswith(start)]

    assert examples
    flags = {flag for option in command(name).params for flag in option.opts}
    assert {word for example in examples for word in example if word.startswith("--")} <= flags


@pytest.mark.parametrize("text", ["nan", "inf"])
def test_benchmarks_refuse_numbers_that_are_not_finite(text):
    options = [option for name in NAMES for option in command(name).params if "float" in option.type.name]

    assert options
    for option in options:
        with pytest.raises(click.BadParameter):
            option.type.convert(text, option, None)


@pytest.mark.long
def test_a_benchmark_without_its_packages_says_how_to_install_them():
    ended = subprocess.run(
        [sys.executable, "-S", "-m", "benchmarks.throughput"], cwd=ROOT, capture_output=True, text=True, check=False
    )

    assert ended.returncode == 1
    assert ended.stderr.endswith("numpy, uvloop: pip install '.[server,dev]'\n")


@pytest.mark.long
def test_only_the_tests_of_benchmarks_import_benchmarks():
    importing = re.compile(r"^\s*(from|import) benchmarks\b", re.MULTILINE)
    files = (path for top in ("raftkv", "cluster", "tests") for path in (ROOT / top).rglob("*.py"))

    assert {path.parent for path in files if importing.search(path.read_text())} == {Path(__file__).parent}
