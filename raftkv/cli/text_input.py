"""Reads text files with or without a byte-order mark, in UTF-8 or UTF-16, with any line ending (LF, CR LF, CR)."""

from __future__ import annotations

import codecs
import io
from collections.abc import Iterator
from itertools import chain
from typing import BinaryIO

_ENCODINGS = (  # UTF-32 comes first, because its byte-order mark begins with the mark of UTF-16.
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (codecs.BOM_UTF8, "utf-8-sig"),
)


def encoding_of(beginning: bytes) -> str:
    """Detect an encoding by its byte-order mark. Without a mark, assume UTF-16 if exactly one of the first two bytes is
    zero, and otherwise UTF-8.
    """
    for mark, name in _ENCODINGS:
        if beginning.startswith(mark):
            return name
    if len(beginning) > 1 and bool(beginning[0]) != bool(beginning[1]):
        return "utf-16-le" if beginning[0] else "utf-16-be"
    return "utf-8"


def text_of(data: bytes) -> str:
    r"""Decode a text, and replace all line endings by `\n`.

    Raises:
        UnicodeDecodeError: the bytes are invalid in the detected encoding.
    """
    return data.decode(encoding_of(data)).replace("\r\n", "\n").replace("\r", "\n")


def lines_of(stream: BinaryIO) -> Iterator[str]:
    """Yield the lines of a stream as they arrive. Bytes that are not UTF-8 are preserved with `surrogateescape`.

    Raises:
        UnicodeDecodeError: the text is in UTF-16 or UTF-32, but contains invalid bytes.
    """
    first = stream.readline()
    encoding = encoding_of(first)
    if not encoding.startswith("utf-8"):  # In UTF-16, a newline byte is not always the end of a line.
        yield from io.StringIO(text_of(first + stream.read()))
        return
    for line in chain([first.removeprefix(codecs.BOM_UTF8)], stream):
        yield from io.StringIO(line.decode(errors="surrogateescape"), newline=None)
