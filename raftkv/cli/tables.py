"""Prints rows with stored text as a table, or as one JSON object per line."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from datetime import datetime
from itertools import islice
from typing import Any, Final

import click

CELL_CHARACTERS_MAX: Final = 60
ROWS_AT_A_TIME: Final = 1000
"""A long list is printed in parts of this size, so that it needs little memory."""


def echo_json(fields: dict[str, Any]) -> None:
    click.echo(json.dumps(fields, default=datetime.isoformat))


def echo_table(headings: Sequence[str], rows: Iterable[Sequence[object]], if_empty: str) -> None:
    """Print rows in aligned columns, or the line `if_empty` on stderr."""
    cells = ([printable(text_of(value)) or "-" for value in row] for row in rows)
    part = [list(headings), *islice(cells, ROWS_AT_A_TIME)]
    if len(part) == 1:
        click.echo(if_empty, err=True)
        return
    widths = [max(map(len, column)) for column in zip(*part, strict=True)]
    while part:
        click.echo("\n".join("  ".join(map(str.ljust, row, widths)).rstrip() for row in part))
        part = list(islice(cells, ROWS_AT_A_TIME))


def text_of(value: object) -> str:
    if isinstance(value, datetime):
        return f"{value:%Y-%m-%dT%H:%M:%SZ}"
    return "" if value is None else str(value)


def cut(text: str) -> str:
    return text if len(text) <= CELL_CHARACTERS_MAX else text[: CELL_CHARACTERS_MAX - 3] + "..."


def printable(text: str) -> str:
    """Escape control characters, so that stored text cannot control the terminal."""
    return text if text.isprintable() else "".join(one if one.isprintable() else repr(one)[1:-1] for one in text)
