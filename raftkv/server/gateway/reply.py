"""A complete HTTP response."""

from __future__ import annotations

from dataclasses import dataclass

from raftkv.net.listeners.exchange import Headers

PLAIN = "text/plain; charset=utf-8"


@dataclass(frozen=True, slots=True)
class Reply:
    """An HTTP response. The length and the headers that every HTTP response has are added when the response is sent."""

    status: int = 200
    headers: Headers = ()
    body: bytes = b""


def plain(text: str, *, status: int = 200, nosniff: bool = False, headers: Headers = ()) -> Reply:
    """Return plain text. As with Go's `http.Error`, an error forbids browsers to guess its content type."""
    sniffing = [("X-Content-Type-Options", "nosniff")] if nosniff or status != 200 else []
    return Reply(status, [("Content-Type", PLAIN), *sniffing, *headers], text.encode())
