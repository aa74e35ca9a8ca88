"""Everything that the manual refers to exists: pages, headings, files, make targets, modules."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.docs.page import ROOT, Page, pages

TOP = "raftkv|tests|benchmarks|cluster|proto|docs"
PATH = re.compile(rf"(?<![\w./:-])(?:{TOP})/[\w./*-]*|(?<![\w./:-])(?:Makefile|pyproject\.toml|[A-Z_]+\.md)\b")
MODULE = re.compile(rf"python -m ((?:{TOP})[\w.]*)")
TARGET = re.compile(r"^(?:\$ )?make ([a-z][a-z-]+)")

MADE_BY_RUNNING = ("benchmarks/results", "tests/sim/results")
GUIDES = tuple(Page(ROOT / name) for name in ("tests/README.md", "benchmarks/README.md", "docs/examples/README.md"))
"""Pages outside the manual that it links to."""


def wrong_links(page: Page) -> Iterator[str]:
    for line, target in page.links:
        if re.match(r"[a-z]+:", target):
            continue
        path, _, anchor = target.partition("#")
        there = (page.path.parent / path).resolve() if path else page.path
        if not there.exists():
            yield f"{page.name}:{line}: {target}: there is no {path}"
        elif anchor and there.suffix == ".md" and anchor not in Page(there).anchors:
            yield f"{page.name}:{line}: {target}: no such heading; there are {', '.join(sorted(Page(there).anchors))}"


def commands_and_code(page: Page) -> Iterator[tuple[int, str]]:
    """Text in backticks, and every line of shell."""
    yield from page.code_spans
    for block in page.blocks:
        if block.language in ("sh", "console"):
            yield from enumerate(block.lines, block.line + 1)


def wrong_names(page: Page) -> Iterator[str]:
    """Files, modules and make targets that do not exist."""
    targets = set(re.findall(r"^([a-z-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))
    for line, code in commands_and_code(page):
        for name in PATH.findall(code):
            if not name.startswith(MADE_BY_RUNNING) and not any(ROOT.glob(name.rstrip("/."))):
                yield f"{page.name}:{line}: there is no {name}"
        for name in MODULE.findall(code):
            path = ROOT / name.replace(".", "/")
            if not path.with_suffix(".py").exists() and not (path / "__main__.py").exists():
                yield f"{page.name}:{line}: there is no module {name} to run"
        for name in TARGET.findall(code):
            if name not in targets:
                yield f"{page.name}:{line}: there is no `make {name}`"


@pytest.mark.long
@pytest.mark.parametrize("page", [*pages(), *GUIDES], ids=lambda page: page.name)
def test_links_files_and_make_targets_on_a_page_exist(page: Page) -> None:
    wrong = [*wrong_links(page), *wrong_names(page)]

    assert not wrong, "\n".join(wrong)


@pytest.mark.long
@pytest.mark.parametrize(
    "package", sorted(path.parent for path in (ROOT / "raftkv").glob("*/__init__.py")), ids=lambda path: path.name
)
def test_files_named_in_docstrings_exist(package: Path) -> None:
    there = {path.name for top in ("raftkv", "cluster", "tests") for path in (ROOT / top).rglob("*.py")}
    named = {
        (path.name, name)
        for path in package.rglob("*.py")
        for name in re.findall(r"`[\w/]*?(\w+\.py)`", path.read_text())
    }

    assert not {(path, name) for path, name in named if name not in there}


def test_broken_references_are_found(tmp_path: Path) -> None:
    (tmp_path / "other.md").write_text("## Two words, `code`!\n## Two words, code\n")
    path = tmp_path / "page.md"
    path.write_text(
        "[fine](other.md#two-words-code-1) [gone](gone.md) [renamed](other.md#three) [no anchor](#here)\n"
        "`raftkv/raft/` `raftkv/gone.py` `python -m tests.sim` `python -m tests.gone` `make test` `make gone`\n"
        "```sh\npython cluster/gone.py\n```\n"
    )

    wrong = [*wrong_links(Page(path)), *wrong_names(Page(path))]

    assert [re.sub("^.*?: |;.*", "", line) for line in wrong] == [
        "gone.md: there is no gone.md",
        "other.md#three: no such heading",
        "#here: no such heading",
        "there is no raftkv/gone.py",
        "there is no module tests.gone to run",
        "there is no `make gone`",
        "there is no cluster/gone.py",
    ]


def test_every_row_of_a_table_has_as_many_cells_as_its_header() -> None:
    wrong = []
    for page in *pages(), *GUIDES:
        width, lines = 0, dict(page.prose)
        for line, cells in page.table_rows:
            if not lines.get(line - 1, "").startswith("|"):
                width = len(cells)
            if len(cells) != width:
                wrong.append(f"{page.name}:{line}: {len(cells)} cells instead of {width}")

    assert not wrong
