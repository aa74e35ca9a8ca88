"""The static files of the live page (`raftkv.server.page`) with their HTTP headers, for a node and for `raftkv page`."""

from __future__ import annotations

import re
from collections.abc import Iterable
from html import escape
from importlib.resources import files
from typing import Final

Headers = list[tuple[str, str]]

BELOW: Final = "/page/"
INDEX: Final = "index.html"
TEXT: Final = ("Content-Type", "text/plain; charset=utf-8")
JSON: Final = ("Content-Type", "application/json")
TYPES: Final = {
    ".html": "text/html; charset=utf-8",
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
}
ICON: Final = "icon.svg"
"""An icon that the pages of other members load to test whether this node responds."""
COMMON: Final = (
    ("X-Content-Type-Options", "nosniff"),
    ("Referrer-Policy", "no-referrer"),
    ("X-Frame-Options", "DENY"),
    ("Cache-Control", "no-cache"),
)
_ORIGIN: Final = re.compile(r"https?://[A-Za-z0-9.:\[\]-]+")


def file_name(path: str) -> str:
    return INDEX if path == "/" else path.removeprefix(BELOW)


def static_files() -> dict[str, tuple[str, bytes]]:
    """Return the content type and the content of each static file, by file name."""
    found = {}
    for file in files("raftkv").joinpath("server/page/static").iterdir():  # A client cannot import the server.
        suffix = file.name[file.name.rfind(".") :]
        if suffix in TYPES:
            found[file.name] = (TYPES[suffix], file.read_bytes())
    return found


def file_headers(name: str, content_type: str, elsewhere: Iterable[str]) -> Headers:
    """Return the HTTP headers of a file. The page may load icons from `elsewhere`, and send its login there."""
    shared = "cross-origin" if name == ICON else "same-origin"
    headers = [*COMMON, ("Content-Type", content_type), ("Cross-Origin-Resource-Policy", shared)]
    if content_type.startswith("text/html"):
        members = " ".join(["'self'", *(url for url in elsewhere if _ORIGIN.fullmatch(url))])
        policy = (
            "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
            f"img-src {members}; base-uri 'none'; form-action {members}; frame-ancestors 'none'; "
            "require-trusted-types-for 'script'; trusted-types 'none'"
        )
        headers += [("Content-Security-Policy", policy), ("Cross-Origin-Opener-Policy", "same-origin")]
    return headers


def with_facts(index: bytes, **facts: str) -> bytes:
    """Give the page's script some facts, as `data-` attributes of its body."""
    attributes = " ".join(f'data-{fact}="{escape(value)}"' for fact, value in facts.items())
    return index.replace(b'data-login=""', attributes.encode())
