"""Checks the headers and trailers of HTTP/2 requests and responses.

Invalid headers raise `StreamError`, which resets only the affected stream.

Source: RFC 9113 section 8.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from raftkv.net.http2.errors import StreamError
from raftkv.net.http2.hpack import Fields

HEADS_KEPT: Final = 4
TEMPLATES_KEPT: Final = 8
"""A connection caches so many heads (checked header sections) and templates (`_Template`). One more clears them."""

_IN_REQUESTS: Final = frozenset((b":method", b":scheme", b":authority", b":path"))
_IN_RESPONSES: Final = frozenset((b":status",))
_OF_CONNECTIONS: Final = frozenset(
    (b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade")
)
"""Connection-specific header fields of HTTP/1.1, which HTTP/2 does not allow."""
_INTERPRETED: Final = _IN_REQUESTS | {b"te", b"content-length"}
"""`request_head` has rules for the values of these fields. All other values only need valid characters."""
_plain_value: Final = re.compile(rb"(?![ \t])[^\0\r\n]*(?<![ \t])").fullmatch
_TE_TRAILERS: Final = (b"te", b"trailers")
_NAME_CHARACTERS: Final = b":!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyz"
_space_around_value: Final = re.compile(rb"\n[ \t]|[ \t]\n").search
"""Finds a space at the start or end of a header value. It searches all values at once, joined by line feeds."""
_length: Final = re.compile(rb"[0-9]{1,18}").fullmatch
_status: Final = re.compile(rb"[1-9][0-9][0-9]").fullmatch


@dataclass(slots=True)
class RequestHead:
    """The header section of a request.

    Attributes:
        path: path with the query; empty for CONNECT.
        content_length: size of the body in bytes, or None if the headers do not contain it.
        fields: all header fields, including the pseudo-header fields.
        template: an earlier head with the same pseudo-header fields and as many others, or None.
        changed: positions of the fields that differ from the template's.
        parsed: belongs to the server, which can keep its interpretation here for later requests.
    """

    method: bytes
    path: bytes
    content_length: int | None
    fields: Fields
    template: RequestHead | None = None
    changed: Sequence[int] = ()
    parsed: Any = None


class ResponseHead(NamedTuple):
    """The header section of a response.

    Attributes:
        content_length: size of the body in bytes, or None if the headers do not contain it.
    """

    status: int
    content_length: int | None


class RequestHeads:
    """Checks the header sections of one connection's requests, as far as they differ from earlier ones.

    Most requests repeat earlier headers, except for a few values such as a deadline or a trace ID. gRPC for Go
    also shuffles the order of its metadata.

    Attributes:
        recent: checked heads by the `id` of their fields. The decoder returns the same object for a repeated block.
    """

    __slots__ = ("_templates", "recent")

    def __init__(self) -> None:
        self.recent: dict[int, RequestHead] = {}
        self._templates: dict[tuple[Fields, int], _Template] = {}
        """By the first fields, which include the path, and the number of all fields."""

    def check(self, fields: Fields) -> RequestHead:
        """Return the head with these fields. Raises StreamError."""
        key = fields[: len(_IN_REQUESTS)], len(fields)
        template = self._templates.get(key)
        head = None if template is None else template.varied(fields)
        if head is None:
            if template is None and len(self._templates) >= TEMPLATES_KEPT:
                self._templates.clear()
            head = request_head(fields)
            self._templates[key] = _Template(head)
        if len(self.recent) >= HEADS_KEPT:
            self.recent.clear()
        self.recent[id(fields)] = head
        return head


class _Template:
    """A head that has passed the full check. In similar ones, only the fields that differ need a check."""

    __slots__ = ("_head", "_plain_names")

    def __init__(self, head: RequestHead) -> None:
        self._head = head
        self._plain_names = {name for name, _ in head.fields if name not in _INTERPRETED}

    def varied(self, fields: Fields) -> RequestHead | None:
        """Return the head for equally many fields, or None if they need the full check, which reports all errors."""
        head = self._head
        earlier = head.fields
        changed = []
        for position, field in enumerate(fields):
            if field != earlier[position]:
                name, value = field
                if name not in self._plain_names or earlier[position][0] in _INTERPRETED or not _plain_value(value):
                    return None
                changed.append(position)
        return RequestHead(head.method, head.path, head.content_length, fields, head, changed)


def request_head(fields: Fields) -> RequestHead:
    """Check the header section of a request. Raises StreamError."""
    control = _checked(fields, _IN_REQUESTS)
    method, path = control.get(b":method", b""), control.get(b":path", b"")
    authority = control.get(b":authority", b"")
    if method == b"CONNECT":
        is_complete = bool(authority) and b":path" not in control and b":scheme" not in control
    else:
        is_complete = bool(method and control.get(b":scheme")) and (
            path[:1] == b"/" or (method, path) == (b"OPTIONS", b"*")
        )
    if not is_complete:
        raise StreamError("the method, the scheme or the path is missing or invalid")
    if b"@" in authority:
        raise StreamError("a user name in :authority")
    return RequestHead(method, path, _content_length(fields), fields)


def response_head(fields: Fields) -> ResponseHead:
    """Check the headers of an interim (1xx) or final response. Raises StreamError."""
    status = _checked(fields, _IN_RESPONSES).get(b":status", b"")
    if _status(status) is None:
        raise StreamError(f"invalid :status: {status!r}")
    return ResponseHead(int(status), None if status in (b"204", b"304") else _content_length(fields))


def check_trailers(fields: Fields) -> None:
    """Check a trailer section. Raises StreamError."""
    _checked(fields, frozenset())


def _checked(fields: Fields, allowed: frozenset[bytes]) -> dict[bytes, bytes]:
    """Check all fields, and return the pseudo-headers. For speed, all names are checked as one string, as are all
    values.
    """
    names, values = zip(*fields, strict=True) if fields else ((), ())
    joined_names = b"".join(names)
    count = joined_names.count(b":")
    control = dict(fields[:count])
    if len(control) != count or not control.keys() <= allowed:
        raise StreamError("an unknown, repeated or misplaced pseudo-header field")
    if b"" in names or joined_names.translate(None, _NAME_CHARACTERS):
        raise StreamError("an invalid field name")
    text = b"\n".join((b"", *values, b""))
    if text.count(b"\n") != len(values) + 1 or b"\0" in text or b"\r" in text:
        raise StreamError("an invalid character in a field value")
    if (b" " in text or b"\t" in text) and _space_around_value(text):
        raise StreamError("a field value begins or ends with a space")
    if not _OF_CONNECTIONS.isdisjoint(names):
        raise StreamError("a connection-specific field, which HTTP/2 forbids")
    if b"te" in names and (b":method" not in control or fields.count(_TE_TRAILERS) != names.count(b"te")):
        raise StreamError("te allows only trailers, and only in requests")
    return control


def _content_length(fields: Fields) -> int | None:
    if b"content-length" not in dict(fields):
        return None
    lengths = {value for name, value in fields if name == b"content-length"}
    if len(lengths) > 1 or _length(length := lengths.pop()) is None:
        raise StreamError("an invalid content-length")
    return int(length)
