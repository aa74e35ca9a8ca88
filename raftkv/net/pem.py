"""Reads PEM files as editors save them. OpenSSL, `cryptography` and grpcio each reject other spellings."""

from __future__ import annotations

import os
import re
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

_INVISIBLE: Final = re.compile(rb"\xef\xbb\xbf|\xff\xfe|\xfe\xff|\0")
"""Byte order marks, and the zero bytes of ASCII in UTF-16. Each part of a bundle can have its own encoding."""
_NOT_ASCII: Final = re.compile(rb"[\x80-\xff]")
_BLANKS: Final = b" \t\v\f?"
"""A question mark stands for any character outside ASCII, such as a no-break space."""


def clean_pem(content: bytes) -> bytes:
    """Return PEM in ASCII with LF line endings. Comments stay, so a block that is commented out remains unused."""
    text = _NOT_ASCII.sub(b"?", _INVISIBLE.sub(b"", content))
    text = text.replace(b"----------BEGIN ", b"-----\n-----BEGIN ")  # Joined files without a final newline.
    text = b"".join(line.rstrip(_BLANKS) + b"\n" for line in text.replace(b"\r\r\n", b"\n").splitlines())
    return textwrap.dedent(text.decode()).encode()


def read_pem(path: str | os.PathLike[str]) -> bytes:
    """Return the cleaned content of a file. Raises OSError."""
    return clean_pem(Path(path).read_bytes())


@contextmanager
def clean_pem_file(path: str | os.PathLike[str]) -> Iterator[str]:
    """Yield the path of the file if it is clean, and otherwise that of a cleaned copy. Raises OSError."""
    content = Path(path).read_bytes()
    clean = clean_pem(content)
    if clean == content and Path(path).is_file():  # A pipe can be read only once.
        yield os.fspath(path)
    else:
        with as_file(clean) as copy:
            yield copy


@contextmanager
def as_file(content: bytes) -> Iterator[str]:
    """Yield the path of a temporary file, because `ssl` loads a key only from a file. On Linux, it stays in memory."""
    descriptor = _in_memory("raftkv-tls")
    if descriptor is None:
        with TemporaryDirectory(prefix="raftkv-") as private:
            path = Path(private, "tls.pem")
            path.write_bytes(content)  # On Windows, OpenSSL cannot open a NamedTemporaryFile that is still open.
            yield str(path)
        return
    with open(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        yield f"/proc/self/fd/{descriptor}"


def _in_memory(name: str) -> int | None:
    if hasattr(os, "memfd_create"):
        return os.memfd_create(name)

    from raftkv.system.memory_file import memory_file  # It imports ctypes, which is slow.

    return memory_file(name)
