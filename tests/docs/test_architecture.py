"""docs/architecture.md has every package, and the layers that `test_layering.py` enforces."""

from __future__ import annotations

import re

import pytest

from tests.docs.page import ROOT, Page
from tests.test_layering import PACKAGE, ROWS

ARCHITECTURE = Page(ROOT / "docs/architecture.md")


@pytest.mark.long
def test_the_documented_layers_equal_the_enforced_ones() -> None:
    held = {str(row): sorted(parts) for row, parts in ROWS.items()}

    rows = [cells for _, cells in ARCHITECTURE.table_rows if len(cells) == 2]
    told = {number: sorted(re.findall(r"`([\w.]+)`", parts)) for number, parts in rows if number in held}

    rows_held = "\n".join(f"| {row} | {', '.join(f'`{part}`' for part in parts)} |" for row, parts in held.items())
    assert told == held, f"it should be\n{rows_held}"


def test_the_architecture_page_describes_every_package() -> None:
    folders = {path.name for path in PACKAGE.iterdir() if (path / "__init__.py").exists()}
    asked = {name for _, cells in ARCHITECTURE.table_rows for name in re.findall(r"`raftkv/(\w+)/`", cells[0])}

    assert folders == asked
