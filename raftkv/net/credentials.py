"""Checks passwords, and the paths of key files, with errors that never quote them. Errors end up in logs."""

from __future__ import annotations

import os
import re
from typing import Final

from raftkv.errors import ConfigError

_PEM: Final = re.compile(r"-----BEGIN|PRIVATE KEY")
_ENCODED: Final = re.compile(r"(?!/)(?=.*[0-9])[A-Za-z0-9+/=_-]{32,}")
"""Base64 or hex of at least 128 bits."""


def secret_text(given: object, name: str) -> str:
    """Return a password or a token as text. `name` is for the error.

    Raises:
        ConfigError: it is neither text nor bytes, or is not UTF-8.
    """
    if not isinstance(given, str | bytes):
        raise ConfigError(f"{name} has the type {type(given).__name__}; allowed: a str")
    text = given.decode(errors="surrogateescape") if isinstance(given, bytes) else given
    if text.encode(errors="replace").decode() != text:  # A UnicodeError would carry the text, even as a context.
        raise ConfigError(f"{name} is not UTF-8")
    return text


def refuse_key_as_path(path: str | os.PathLike[str], name: str) -> None:
    """Raise ConfigError if the path of a file looks like its content, before an error about the file can quote it."""
    text = os.fsdecode(path)
    folder = os.path.dirname(text)
    is_encoded = _ENCODED.fullmatch("".join(text.split())) and not (folder and os.path.isdir(folder))
    if (is_encoded or _PEM.search(text)) and not os.path.lexists(text):
        raise ConfigError(f"{name}: there is no such file, and the value looks like a key; allowed: the path of a file")
