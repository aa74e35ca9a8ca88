"""The Python examples of the manual pass mypy, and a typed program can name what the client takes and returns."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.page import ROOT, Page, pages

pytestmark = pytest.mark.long

SETTINGS = """
[mypy]
check_untyped_defs = True
# A page reuses names such as `result`, and awaits outside of functions.
allow_redefinition = True
disable_error_code = top-level-await
# As for an installed package, errors within raftkv are not shown.
follow_imports = silent

[mypy-program_strict]
disallow_any_expr = True
disallow_any_generics = True
disallow_untyped_defs = True
"""
OUTSIDE_OF_A_FUNCTION = re.compile(r'error: "async (with|for)" outside async function')
"""`top-level-await` does not cover these. mypy checks the statement nevertheless."""
STRICT_PROGRAM = """
from typing import assert_type
import raftkv, raftkv.aio

def credit(kv: raftkv.Client, who: raftkv.Key) -> raftkv.TxnOperation:
    return kv.op.increment(who)

def unchanged(kv: raftkv.Client, item: raftkv.KeyValue) -> raftkv.Condition:
    return kv[item.key].mod_revision == item.mod_revision

def pay(kv: raftkv.Client, item: raftkv.KeyValue, timeout: raftkv.Duration) -> None:
    txn: raftkv.Txn = kv.txn().when(unchanged(kv, item))
    done = txn.then(credit(kv, "ann"), kv.op.get("ann")).commit(timeout=timeout)
    assert_type(done.increments[0].number, int)
    assert_type(done.reads[0].first, raftkv.KeyValue | None)

def report(run: raftkv.Run, other: raftkv.aio.AsyncRun) -> None:
    assert_type(run.lost, raftkv.LeaseLostEvent)
    assert_type(other.lost, raftkv.aio.AsyncLost)
"""
WRONG_PAGE = """# A page

```python
import raftkv.aio
```

```python
async with raftkv.aio.connect() as kv:
    print((await kv.get("a")).text)
```
"""


def program_of(page: Page) -> str:
    """Return the examples of a page as one program, each on the lines that it has in the page."""
    lines: list[str] = []
    for block in page.blocks:
        if block.language == "python":
            lines += [""] * (block.line - len(lines)) + list(block.lines)
    return "".join(f"{line}\n" for line in lines)


@pytest.fixture(scope="module")
def errors(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    """The errors of each program, by its name. One run of mypy checks all of them, because it must read raftkv first."""
    directory = tmp_path_factory.mktemp("types")
    (directory / "mypy.ini").write_text(SETTINGS)
    (directory / "wrong.md").write_text(WRONG_PAGE)
    programs = {page.name: program_of(page) for page in (*pages(), Page(directory / "wrong.md"))}
    programs["strict"] = STRICT_PROGRAM
    files = {name: directory / f"program_{re.sub('[^a-zA-Z0-9]', '_', name)}.py" for name in programs}
    for name, text in programs.items():
        files[name].write_text(text)

    lines = [line for line in mypy(directory, *files.values()) if not OUTSIDE_OF_A_FUNCTION.search(line)]

    return {
        name: [f"{name}:{line.partition(':')[2]}" for line in lines if Path(line.partition(":")[0]).name == file.name]
        for name, file in files.items()
    }


def mypy(directory: Path, *files: Path) -> list[str]:
    options = ["--config-file", directory / "mypy.ini", "--cache-dir", directory / "cache"]
    done = subprocess.run([sys.executable, "-m", "mypy", *options, *files], cwd=ROOT, capture_output=True, text=True)
    assert f"checked {len(files)} source files" in done.stdout, done.stdout + done.stderr
    return [line for line in done.stdout.splitlines() if ": error: " in line]


def test_the_python_examples_of_all_pages_pass_mypy(errors: dict[str, list[str]]) -> None:
    found = [line for page in pages() for line in errors[page.name]]

    assert not found, "\n".join(found)


def test_a_typed_program_can_name_and_read_transactions_without_any(errors: dict[str, list[str]]) -> None:
    assert errors["strict"] == []


def test_a_type_error_in_an_example_is_found_with_its_page_and_line(errors: dict[str, list[str]]) -> None:
    (found,) = errors["wrong.md"]

    assert found.startswith('wrong.md:9: error: Item "None" of "KeyValue | None" has no attribute "text"')
