"""Parses a page of the manual. It knows Markdown, but not the contents of the page."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

ROOT = Path(__file__).parents[2]

FENCE = re.compile(r"^( *)```(\w*)\s*$")
HEADING = re.compile(r"^#{1,6} +(.+?) *#*$")
LINK = re.compile(r"\[([^\]]*)\]\(([^)\s]+)\)")
CODE = re.compile(r"`([^`]+)`")


@dataclass(frozen=True, slots=True)
class Block:
    """The text between two fences.

    Attributes:
        line: line number of the first fence.
    """

    language: str
    line: int
    lines: tuple[str, ...]

    @property
    def text(self) -> str:
        return "".join(f"{line}\n" for line in self.lines)


@dataclass(frozen=True)
class Page:
    path: Path

    @property
    def name(self) -> str:
        return str(self.path.relative_to(ROOT)) if self.path.is_relative_to(ROOT) else self.path.name

    @cached_property
    def _parts(self) -> tuple[list[Block], list[tuple[int, str]]]:
        """The blocks, and the numbered lines outside of them."""
        blocks: list[Block] = []
        prose: list[tuple[int, str]] = []
        inside: list[str] | None = None
        opened, indent, language = 0, "", ""
        for number, line in enumerate(self.path.read_text().splitlines(), 1):
            fence = FENCE.match(line)
            if inside is not None and fence:
                blocks.append(Block(language, opened, tuple(inside)))
                inside = None
            elif inside is not None:
                inside.append(line.removeprefix(indent))
            elif fence:
                inside, opened, (indent, language) = [], number, fence.groups()
            else:
                prose.append((number, line))
        assert inside is None, f"{self.name}:{opened}: a block without an end"
        return blocks, prose

    @property
    def blocks(self) -> list[Block]:
        return self._parts[0]

    @property
    def prose(self) -> list[tuple[int, str]]:
        return self._parts[1]

    @cached_property
    def code_spans(self) -> list[tuple[int, str]]:
        """Text in backticks outside of blocks, with its line. It may continue on the next line."""
        text = "\n".join(line for _, line in self.prose)
        numbers = [number for number, _ in self.prose]
        return [
            (numbers[text.count("\n", 0, found.start())], " ".join(found[1].split()).replace("\\|", "|"))
            for found in CODE.finditer(text)
        ]

    @property
    def links(self) -> list[tuple[int, str]]:
        return [(number, target) for number, line in self.prose for _, target in LINK.findall(CODE.sub("", line))]

    @cached_property
    def anchors(self) -> set[str]:
        """The targets of links with `#`, named as GitHub names headings."""
        found: set[str] = set()
        for _, line in self.prose:
            if heading := HEADING.match(line):
                words = re.sub(r"[^\w\- ]", "", LINK.sub(r"\1", heading[1]).lower())
                slug, again = words.replace(" ", "-"), 0
                while (anchor := f"{slug}-{again}" if again else slug) in found:
                    again += 1
                found.add(anchor)
        return found

    @property
    def table_rows(self) -> Iterator[tuple[int, list[str]]]:
        """The cells of every row of every table, including headers."""
        for number, line in self.prose:
            if line.startswith("|") and not re.fullmatch(r"[|\-: ]+", line):
                cells = re.split(r"(?<!\\)\|", line.strip().strip("|"))
                yield number, [cell.strip().replace("\\|", "|") for cell in cells]


PRODUCTION = Page(ROOT / "docs/production.md")
"""Its examples change whole hosts, so only `test_production.py` may run them."""
TUTORIAL = Page(ROOT / "docs/tutorial.md")
"""Its Python examples are separate programs, which `test_tutorial.py` saves as files."""


def pages() -> list[Page]:
    """The pages of the manual."""
    return [Page(path) for path in (ROOT / "README.md", *sorted((ROOT / "docs").glob("*.md")))]
