"""Implements HPACK, the header compression of HTTP/2. In HPACK, a header field can refer to an earlier one in a table.

The `Decoder` keeps the table of header fields that the peer has sent. A client that repeats its headers sends the same
few bytes again, for which `decode` returns a cached result. The function `encode` does not use the table, so its
results can be cached.

Source: RFC 7541.
"""

from __future__ import annotations

from collections.abc import Iterable

from raftkv.net.http2 import huffman
from raftkv.net.http2.errors import CompressionError, EnhanceYourCalm

Field = tuple[bytes, bytes]
Fields = tuple[Field, ...]

TABLE_BYTES_MAX = 4096
NO_TABLE = b"\x20"
"""Instruction that sets the size of the dynamic table to 0. After the peer has lowered its limit, the next header block
must begin with a new size. 0 always works, because `encode` does not use that table.
"""
FIELD_OVERHEAD_BYTES = 32
KNOWN_BLOCKS_MAX = 64
KNOWN_BLOCK_BYTES_MAX = 512
_INTEGER_SHIFTS = (0, 7, 14, 21, 28)
"""A number has at most five further bytes, with seven bits each."""

_STATIC_TEXT = (
    ":authority :method=GET :method=POST :path=/ :path=/index.html :scheme=http :scheme=https :status=200 :status=204 "
    ":status=206 :status=304 :status=400 :status=404 :status=500 accept-charset accept-encoding=gzip,_deflate "
    "accept-language accept-ranges accept access-control-allow-origin age allow authorization cache-control "
    "content-disposition content-encoding content-language content-length content-location content-range content-type cookie "
    "date etag expect expires from host if-match if-modified-since if-none-match if-range if-unmodified-since last-modified "
    "link location max-forwards proxy-authenticate proxy-authorization range referer refresh retry-after server set-cookie "
    "strict-transport-security transfer-encoding user-agent vary via www-authenticate"
)
STATIC: Fields = tuple(
    (name.encode(), value.replace("_", " ").encode())
    for name, _, value in (word.partition("=") for word in _STATIC_TEXT.split())
)
_STATIC_COUNT = len(STATIC)
_STATIC_FIELD = {field: index for index, field in reversed(list(enumerate(STATIC, 1)))}
_STATIC_NAME = {name: index for index, (name, _) in reversed(list(enumerate(STATIC, 1)))}


class Decoder:
    """Decodes the header blocks of one connection.

    Args:
        list_bytes_max: maximum size of a header list, which is the size of all names and values plus 32 bytes per
            field.
    """

    def __init__(self, *, list_bytes_max: int) -> None:
        self._list_bytes_max = list_bytes_max
        self._table: list[Field] = list(STATIC)
        """The static table, and then the dynamic table of earlier fields, newest first. HPACK counts them from 1."""
        self._bytes = 0
        self._bytes_max = TABLE_BYTES_MAX
        self._known: dict[bytes, Fields] = {}
        """Decoded header blocks that did not change the dynamic table. Cleared when the table changes."""

    def decode(self, block: bytes) -> Fields:
        """Return the fields of a complete header block. If a header block is received again, the result can be the same
        object as before.

        Raises:
            CompressionError: the data is not a valid header block.
            EnhanceYourCalm: the decoded headers exceed the maximum size of a header list.
        """
        known = self._known.get(block)
        if known is not None:
            return known
        try:
            fields, is_repeatable = self._decode(block)
        except IndexError:
            raise CompressionError("a header block is cut off") from None
        if is_repeatable and len(block) <= KNOWN_BLOCK_BYTES_MAX:
            if len(self._known) >= KNOWN_BLOCKS_MAX:
                self._known.clear()
            self._known[block] = fields
        return fields

    def _decode(self, block: bytes) -> tuple[Fields, bool]:
        found: list[Field] = []
        position, end = 0, len(block)
        size = 0
        is_repeatable = True
        table = self._table
        while position < end:
            first = block[position]
            if first & 0x80:  # Reference to a field in the dynamic or static table.
                index = first & 0x7F
                position += 1
                if index == 0x7F:
                    index, position = _rest_of_integer(block, position, 0x7F)
                if not 0 < index <= len(table):
                    raise _no_such(index)
                field = table[index - 1]
            elif first & 0x40:  # New field, which is added to the dynamic table.
                field, position = self._literal(block, position, 0x3F)
                self._remember(field)
                is_repeatable = False
            elif first & 0x20:  # New size of the dynamic table.
                size_max, position = _integer(block, position, 0x1F)
                if found:
                    raise CompressionError("a table size update after a header field")
                if size_max > TABLE_BYTES_MAX:
                    raise CompressionError(f"a table of {size_max} bytes; allowed are {TABLE_BYTES_MAX}")
                self._bytes_max = size_max
                self._forget_beyond(size_max)
                is_repeatable = False
                continue
            else:
                field, position = self._literal(block, position, 0x0F)
            size += len(field[0]) + len(field[1]) + FIELD_OVERHEAD_BYTES
            if size > self._list_bytes_max:
                raise EnhanceYourCalm(f"headers of more than {self._list_bytes_max} bytes")
            found.append(field)
        if position > end:
            raise CompressionError("a header block is cut off")
        return tuple(found), is_repeatable

    def _literal(self, block: bytes, position: int, mask: int) -> tuple[Field, int]:
        index, position = _integer(block, position, mask)
        if index > len(self._table):
            raise _no_such(index)
        if index:
            name = self._table[index - 1][0]
        else:
            name, position = _string(block, position)
        value, position = _string(block, position)
        return (name, value), position

    def _remember(self, field: Field) -> None:
        size = len(field[0]) + len(field[1]) + FIELD_OVERHEAD_BYTES
        self._forget_beyond(self._bytes_max - size)
        if size <= self._bytes_max:
            self._table.insert(_STATIC_COUNT, field)
            self._bytes += size

    def _forget_beyond(self, bytes_max: int) -> None:
        self._known.clear()
        while self._bytes > bytes_max and len(self._table) > _STATIC_COUNT:
            name, value = self._table.pop()
            self._bytes -= len(name) + len(value) + FIELD_OVERHEAD_BYTES


def _no_such(index: int) -> CompressionError:
    return CompressionError(f"no header has the index {index}")


def encode(fields: Iterable[Field]) -> bytes:
    """Encode header fields without references to earlier ones, so that every decoder can read the result."""
    parts = []
    for field in fields:
        index = _STATIC_FIELD.get(field)
        if index is not None and field[1]:
            parts.append(bytes((0x80 | index,)))
            continue
        name, value = field
        index = _STATIC_NAME.get(name)
        parts.append(_encoded_integer(index, 0x0F) if index is not None else b"\0" + _encoded_string(name))
        parts.append(_encoded_string(value))
    return b"".join(parts)


def _integer(block: bytes, position: int, mask: int) -> tuple[int, int]:
    value = block[position] & mask
    position += 1
    return (value, position) if value < mask else _rest_of_integer(block, position, mask)


def _rest_of_integer(block: bytes, position: int, value: int) -> tuple[int, int]:
    for shift in _INTEGER_SHIFTS:
        byte = block[position]
        position += 1
        value += (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
    raise CompressionError("a number in a header block is too long")


def _string(block: bytes, position: int) -> tuple[bytes, int]:
    is_coded = block[position] & 0x80
    length, position = _integer(block, position, 0x7F)
    end = position + length
    if end > len(block):
        raise CompressionError("a header block is cut off")
    text = block[position:end]
    return (huffman.decode(text) if is_coded else text), end


def _encoded_integer(value: int, mask: int) -> bytes:
    if value < mask:
        return bytes((value,))
    encoded = bytearray((mask,))
    value -= mask
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def _encoded_string(text: bytes) -> bytes:
    return _encoded_integer(len(text), 0x7F) + text
