"""Converts a long response to JSON piece by piece, so that neither its message nor its text is ever in memory whole.

The items of the response's list, such as `kvs` or `events`, are converted as they are read. All other fields follow
them, because protobuf allows these anywhere in a message.

Source: https://protobuf.dev/programming-guides/encoding/.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.message_factory import GetMessageClass

from raftkv.pb.descriptors import is_repeated
from raftkv.server.gateway.messages import to_json

PIECE_BYTES: Final = 128 << 10
"""A piece of text ends at this size. A larger message within the response is converted in pieces, too."""
_VARINT: Final = 0
_LENGTH_DELIMITED: Final = 2
_FIXED_BYTES: Final = {1: 8, 5: 4}


class _Reader:
    """Reads a serialized message, and removes each of its parts from the list when it begins with it."""

    def __init__(self, parts: list[bytes]) -> None:
        parts.reverse()
        self._parts = parts
        self._part = b""
        self._at = 0
        self.position = 0

    def take(self, count: int) -> bytes:
        self.position += count
        found = [self._part[self._at : self._at + count]]
        self._at += count
        while self._at > len(self._part):
            self._at -= len(self._part)
            self._part = self._parts.pop()
            found.append(self._part[: self._at])
        return b"".join(found)

    def varint(self) -> tuple[int, bytes]:
        """Return the next number, and its encoding."""
        raw = self.take(1)
        number = raw[0] & 0x7F
        while raw[-1] & 0x80:
            raw += self.take(1)
            number |= (raw[-1] & 0x7F) << 7 * (len(raw) - 1)
        return number, raw


def json_pieces(descriptor: Any, parts: list[bytes]) -> Iterator[bytes]:
    """Yield the JSON of the message with these serialized parts. This empties `parts`."""
    size = sum(map(len, parts))
    texts: list[str] = []
    text_bytes = 0
    for text in _texts(descriptor, _Reader(parts), size):
        texts.append(text)
        text_bytes += len(text)
        del text
        if text_bytes >= PIECE_BYTES:
            text_bytes = 0
            yield _drained(texts)
    if texts:
        yield _drained(texts)


def _drained(texts: list[str]) -> bytes:
    piece = "".join(texts).encode()
    texts.clear()
    return piece


def _texts(descriptor: Any, reader: _Reader, size: int) -> Iterator[str]:
    """Convert the next `size` bytes. The *main* field is the first one with a list of messages, or the long result
    of an operation in a txn.
    """
    end = reader.position + size
    main: Any = None
    rest = bytearray()
    yield "{"
    while reader.position < end:
        tag, raw_tag = reader.varint()
        if tag & 7 != _LENGTH_DELIMITED:
            rest += raw_tag + (reader.varint()[1] if tag & 7 == _VARINT else reader.take(_FIXED_BYTES[tag & 7]))
            continue
        length, raw_length = reader.varint()
        field = descriptor.fields_by_number.get(tag >> 3)
        is_message = field is not None and field.message_type is not None
        if main is None and is_message and (is_repeated(field) or (field.containing_oneof and _is_long(field, length))):
            main = field
            yield f'"{field.name}":[' if is_repeated(field) else f'"{field.name}":'
        elif main is not None and field is main and is_repeated(field):
            yield ","
        else:
            rest += raw_tag + raw_length + reader.take(length)
            continue
        if _is_long(field, length):
            yield from _texts(field.message_type, reader, length)
        else:
            yield _whole(field.message_type, reader.take(length))
    others = _whole(descriptor, bytes(rest))
    del rest
    if main is not None:
        yield ("]" if is_repeated(main) else "") + ("" if others == "{}" else ",")
    yield others[1:]


def _is_long(field: Any, length: int) -> bool:
    """A key with its value cannot be divided."""
    return length > PIECE_BYTES and field.message_type.name not in ("KeyValue", "Event")


def _whole(descriptor: Any, raw: bytes) -> str:
    return to_json(GetMessageClass(descriptor).FromString(raw))
