"""Text input is the same in every encoding."""

from __future__ import annotations

import codecs
import io

import pytest

from raftkv.cli.text_input import lines_of, text_of

TEXT = "name: n1\nto: Zürich\n"
SAVED = {
    "UTF-8": TEXT.encode(),
    "UTF-8 with a mark": codecs.BOM_UTF8 + TEXT.encode(),
    "CR LF": TEXT.replace("\n", "\r\n").encode(),
    "CR": TEXT.replace("\n", "\r").encode(),
    "UTF-16": TEXT.encode("utf-16"),
    "UTF-16, the other way round": codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
    "UTF-16 without a mark": TEXT.encode("utf-16-le"),
    "UTF-16, the other way round, without a mark": TEXT.encode("utf-16-be"),
    "UTF-16, CR LF": TEXT.replace("\n", "\r\n").encode("utf-16"),
    "UTF-32": TEXT.encode("utf-32"),
}


@pytest.mark.long
@pytest.mark.parametrize("saved", SAVED)
def test_text_input_is_read_alike_in_every_encoding(saved: str) -> None:
    assert text_of(SAVED[saved]) == TEXT
    assert "".join(lines_of(io.BytesIO(SAVED[saved]))) == TEXT


@pytest.mark.long
def test_input_bytes_that_are_not_text_are_kept() -> None:
    lines = list(lines_of(io.BytesIO(b'put a "\xff"\n\nb')))

    assert [line.encode(errors="surrogateescape") for line in lines] == [b'put a "\xff"\n', b"\n", b"b"]


def test_empty_input_has_no_lines() -> None:
    assert "".join(lines_of(io.BytesIO(b""))) == ""
