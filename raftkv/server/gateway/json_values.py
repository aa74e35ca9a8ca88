"""Reads a sequence of JSON values from a text that may still be incomplete.

The scanner of Python's json module parses the values. Numbers are kept as text (`Number`), because a float cannot hold
every integer of 64 bits.

The text must be decoded with `surrogateescape`, which keeps invalid UTF-8 bytes. They are replaced only when they are
stored in a string field.
"""

from __future__ import annotations

import json
import re
from json.scanner import py_make_scanner  # type: ignore[attr-defined]
from typing import Any

TRUNCATED = "unexpected EOF"
"""The text ends in the middle of a value."""
TOO_DEEP = "exceeded max depth"
ITEMS_IN_C_MAX = 20_000
"""Texts with more items are read by the slower scanner in Python. The one in C holds the GIL until it ends, which takes
half a second for 4 MiB of empty arrays: long enough for followers to elect another leader.
"""

_SPACE = re.compile(r"[ \t\n\r]*")
_CUT_WORD = re.compile(r"t(?:ru?)?|f(?:a(?:ls?)?)?|n(?:ul?)?|-|[.eE][-+0-9.eE]*|")
_CUT_ESCAPE = re.compile(r"\\?(?:u[0-9a-fA-F]{0,4})?|[0-9a-fA-F]{0,3}")
"""Both patterns match at the position of Python's syntax error if the text ends within a value."""
_NUMBER_REST = re.compile(r"[.eE]")


class Malformed(ValueError):
    """The text is not valid JSON, or does not fit the request's message."""


class Number(str):
    """A number in a JSON text, which is not yet converted to a Python number."""

    __slots__ = ()


class _NotANumber(Exception):
    """NaN, infinity, or digits of another script, which Python reads and JSON does not allow."""


def _constant(name: str) -> Any:
    raise _NotANumber(name)


def _number(text: str) -> Number:
    if not text.isascii():
        raise _NotANumber(text[:20])
    return Number(text)


_decoder = json.JSONDecoder(parse_int=_number, parse_float=_number, parse_constant=_constant)
_scan_in_c = _decoder.scan_once  # type: ignore[attr-defined]
_scan_in_python = py_make_scanner(_decoder)


def item_count(text: str | bytearray) -> int:
    """Estimate the number of values in a JSON text, which determines how long it takes to read."""
    if isinstance(text, str):
        return text.count(",") + text.count("{") + text.count("[")
    return text.count(b",") + text.count(b"{") + text.count(b"[")


def next_value(text: str, start: int) -> tuple[Any, int] | None:
    """Return the next JSON value at or after `start`, and the position where it ends; None if only white space follows.

    Raises:
        Malformed: the error's text is `TRUNCATED` if the JSON ends within the value.
    """
    begin = _skip_space(text, start)
    if begin == len(text):
        return None
    scan = _scan_in_python if item_count(text) > ITEMS_IN_C_MAX else _scan_in_c
    try:
        value, end = scan(text, begin)
    except StopIteration as stopped:
        raise Malformed(_reason(text, json.JSONDecodeError("Expecting value", text, stopped.value))) from None
    except json.JSONDecodeError as error:
        raise Malformed(_reason(text, error)) from None
    except _NotANumber as constant:
        raise Malformed(f"invalid JSON: {constant} is not a number") from None
    except RecursionError:
        raise Malformed(TOO_DEEP) from None
    if isinstance(value, Number) and _NUMBER_REST.match(text, end):  # Python reads `1.x` as 1, followed by other text.
        raise Malformed(_reason(text, json.JSONDecodeError("Invalid number", text, end)))
    return value, end


def _skip_space(text: str, start: int) -> int:
    found = _SPACE.match(text, start)
    assert found is not None, "the whitespace pattern must match the empty string"
    return found.end()


def _reason(text: str, error: json.JSONDecodeError) -> str:
    """Return `TRUNCATED` if more text could complete the JSON value; otherwise Python's description of the error."""
    is_cut = _CUT_ESCAPE if "escape" in error.msg else _CUT_WORD
    if error.msg.startswith("Unterminated string") or is_cut.fullmatch(text, _skip_space(text, error.pos)):
        return TRUNCATED
    return f"invalid JSON: {error.msg} at character {error.pos}"
