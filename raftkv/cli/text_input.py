"""Text that users have saved or typed: UTF-8, with or without a byte-order mark, and with any line ending."""

from __future__ import annotations

import io
import re
from typing import BinaryIO, Final

NOT_UTF8: Final = "is not UTF-8 text; save it as UTF-8 (Windows PowerShell redirects as UTF-16)"
NO_BREAK_SPACE: Final = "replace the no-break space (U+00A0) with a space"

_NOT_TEXT: Final = re.compile("[\0\udc80-\udcff]")
"""UTF-16 without a byte-order mark is valid UTF-8, but full of NUL bytes."""
_LIKELY_CAUSES: Final = {
    "\0": f"the file {NOT_UTF8}",
    "^```": "remove the ``` of Markdown",
    "[:=]\xa0|\xa0[:=]|^ *\xa0": NO_BREAK_SPACE,
}


def as_text(stream: BinaryIO) -> io.TextIOWrapper:
    """Decode a stream. Bytes that are not UTF-8 are kept, so that `bad_line` can name their line."""
    return io.TextIOWrapper(stream, "utf-8-sig", errors="surrogateescape")


def bad_line(text: str) -> int:
    """Return the first line of a decoded text that was not UTF-8; 0 if there is none."""
    found = _NOT_TEXT.search(text)
    return 0 if found is None else text.count("\n", 0, found.start()) + 1


def likely_cause(text: str, line: int) -> str:
    """Name a character in or just before the line of an error, which is easy to overlook. The result can be appended."""
    lines = text.split("\n", line)[max(0, line - 2) : line]
    causes = (cause for pattern, cause in _LIKELY_CAUSES.items() if any(re.search(pattern, one) for one in lines))
    return next((f"; {cause}" for cause in causes), "")
