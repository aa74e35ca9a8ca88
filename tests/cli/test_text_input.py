"""Text on stdin is UTF-8 with any line ending. Another encoding is refused with its cause."""

import codecs
import io

import pytest

from raftkv.cli.etcdctl.user import new_password
from raftkv.cli.exits import Failure
from raftkv.cli.text_input import as_text, bad_line

TEXT = "pässword\nsecond\n"
SAVED = {
    "UTF-8": TEXT.encode(),
    "UTF-8 with a mark": codecs.BOM_UTF8 + TEXT.encode(),
    "CR LF": TEXT.replace("\n", "\r\n").encode(),
    "CR": TEXT.replace("\n", "\r").encode(),
}


def password_in(data, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(data)))
    return new_password("bob", interactive=False)


@pytest.mark.parametrize("saved", SAVED)
def test_a_password_is_the_same_however_it_was_saved(saved, monkeypatch):
    assert password_in(SAVED[saved], monkeypatch) == "pässword"


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "cp1252"])
def test_a_password_in_another_encoding_is_refused(encoding, monkeypatch):
    with pytest.raises(Failure, match="the password is not UTF-8 text"):
        password_in(TEXT.encode(encoding), monkeypatch)


def test_input_bytes_that_are_not_text_are_kept_and_found():
    data = b'\nput a "\xff"\n\nb'

    text = as_text(io.BytesIO(data)).read()

    assert (text.encode(errors="surrogateescape"), bad_line(text)) == (data, 2)
