"""Encodes and decodes the messages, headers, trailers, statuses and timeouts that gRPC sends over HTTP/2.

Source: grpc's PROTOCOL-HTTP2.md.
"""

from __future__ import annotations

import binascii
import re
import zlib
from collections.abc import Sequence
from functools import lru_cache
from struct import Struct
from typing import Final
from urllib.parse import unquote_to_bytes

from raftkv.errors import Code, Outcome, RequestError, ResourceExhausted, Unimplemented
from raftkv.net.http2.hpack import Fields, encode

Metadata = Sequence[tuple[str, str | bytes]]

PREFIX_BYTES: Final = 5
prefix: Final = Struct(">BI")
"""The five bytes before each gRPC message, which contain a compression flag and the message's size in bytes."""

HEADERS: Final = encode([(b":status", b"200"), (b"content-type", b"application/grpc")])
TRAILERS_OK: Final = encode([(b"grpc-status", b"0")])
OUTCOME_KEY: Final = b"raftkv-outcome"
"""Name of the trailer with the outcome of a failed write, which is `not-applied` or `unknown`."""
ADVICE_KEY: Final = b"raftkv-advice"
"""Name of the trailer with `RequestError.advice`: the cause of an error and its remedy."""

_GRPC_TYPE = re.compile(rb"application/grpc(?:[+;]|$)", re.IGNORECASE)
_STATUS = re.compile(rb"[0-9]{1,9}")
_TIMEOUT_DIGITS_MAX = 8
_TIMEOUT_UNITS_S = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_WINDOW_BITS = {b"gzip": 16 + zlib.MAX_WBITS, b"deflate": zlib.MAX_WBITS}
ENCODINGS: Final = b"identity,deflate,gzip"
NO_MESSAGE: Final = "grpc: the call has no message"
NOT_COMPRESSED: Final = "grpc: compressed flag set with identity or empty encoding"
_UNSAFE = re.compile(rb"[^ -$&-~]|^ | $")
"""Characters that gRPC percent-encodes in a status text, and outer spaces, which HTTP/2 forbids in a header."""
_TRANSPORT_FIELDS = frozenset(
    {b"te", b"content-type", b"content-length", b"accept-encoding", b"user-agent"}
    | {b"grpc-timeout", b"grpc-encoding", b"grpc-accept-encoding"}
)
GO_CLIENT_HEADER: Final = "client-api-version"
"""etcd's Go client sends this header, unless its program has an interceptor of its own, as `etcd grpc-proxy` does.
`metadata_of` therefore adds it to every call from Go.
"""
RESUMES_HEADER: Final = "raftkv-resumes"
"""With this header, a client asks a member to end its watch stream early if another member might be better."""
GRPC_OVERHEAD_BYTES = 512 * 1024
"""As in etcd, a server receives messages that are this much larger than `--max-request-bytes`."""


class TooLarge(ResourceExhausted):
    """A gRPC message exceeds the size limit. The error text is the same as in gRPC for Go."""

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(f"grpc: received message larger than max ({size} vs. {limit})")


class Compressed(bytes):
    """A message that is decompressed only when needed, because its content can be a thousand times as large."""


class Messages:
    """Splits the received bytes of a stream into gRPC messages.

    Args:
        size_max: maximum size of a message, in bytes, which can be changed later.
        may_be_compressed: return compressed messages as `Compressed` instead of rejecting them.
    """

    __slots__ = ("_held_bytes", "_may_be_compressed", "_needed_bytes", "held", "size_max")

    def __init__(self, size_max: int, *, may_be_compressed: bool = False) -> None:
        self.size_max = size_max
        self._may_be_compressed = may_be_compressed
        self.held: list[bytes] = []
        """The parts of a message that have arrived, while the rest of the message is missing."""
        self._held_bytes = 0
        self._needed_bytes = PREFIX_BYTES

    @property
    def incomplete_bytes(self) -> int:
        """The size that the incomplete message will have; 0 if there is none."""
        return self._needed_bytes if self.held else 0

    def take_incomplete(self) -> bytes:
        """Remove and return what has arrived of the incomplete message. The caller must skip the rest of it."""
        begun = b"".join(self.held)
        self.held.clear()
        self._needed_bytes = PREFIX_BYTES
        return begun

    def cut(self, piece: bytes) -> list[bytes]:
        """Add received bytes, and return all messages that are now complete.

        Raises:
            RequestError: a message is too large, or is compressed although `may_be_compressed` is False.
        """
        if self.held:
            self.held.append(piece)
            self._held_bytes += len(piece)
            if self._held_bytes < self._needed_bytes:
                return []
            piece = b"".join(self.held)
            self.held.clear()
            self._needed_bytes = PREFIX_BYTES
        found: list[bytes] = []
        position, end = 0, len(piece)
        while end - position >= PREFIX_BYTES:
            is_compressed, size = prefix.unpack_from(piece, position)
            if size > self.size_max:
                raise TooLarge(size, self.size_max)
            start = position + PREFIX_BYTES
            if start + size > end:
                self._needed_bytes = PREFIX_BYTES + size
                break
            position = start + size
            message = piece[start:position]
            if is_compressed:
                if not self._may_be_compressed:
                    raise RequestError(NOT_COMPRESSED, code=Code.INTERNAL)
                message = Compressed(message)
            found.append(message)
        if position < end:
            self.held.append(piece[position:])
            self._held_bytes = end - position
        return found


def first_message(body: bytes | bytearray, encoding: bytes, size_max: int) -> bytes:
    """Return the first gRPC message of a complete body, decompressed if necessary.

    Raises:
        RequestError: the message is incomplete, too large, or cannot be decompressed.
    """
    if len(body) < PREFIX_BYTES:
        raise RequestError(NO_MESSAGE, code=Code.INTERNAL)
    is_compressed, size = prefix.unpack_from(body)
    if size > size_max:
        raise TooLarge(size, size_max)
    message = bytes(body[PREFIX_BYTES : PREFIX_BYTES + size])
    if len(message) < size:
        raise RequestError(NO_MESSAGE, code=Code.INTERNAL)
    return decompressed(message, encoding, size_max) if is_compressed else message


def inflates_beyond(message: bytes, encoding: bytes, size_bytes: int) -> bool:
    """Return whether a compressed message has more than this size, without decompressing more. Raises RequestError."""
    try:
        decompressed(message, encoding, size_bytes)
    except TooLarge:
        return True
    return False


def framed(message: bytes) -> bytes:
    """Return a gRPC message with its prefix, which contains the message's length."""
    return prefix.pack(0, len(message)) + message


def timeout_s(text: bytes) -> float:
    """Parse a `grpc-timeout` header. Raises RequestError if it is malformed."""
    digits = text[:-1]
    unit_s = _TIMEOUT_UNITS_S.get(text[-1:])
    if unit_s is None or len(digits) > _TIMEOUT_DIGITS_MAX or not digits.isdigit():
        raise RequestError(
            f"malformed grpc-timeout {text.decode('latin-1')!r} (allowed: up to 8 digits and one of H, M, S, m, u, n)",
            code=Code.INTERNAL,
            outcome=Outcome.NOT_APPLIED,
        )
    return int(digits) * unit_s


def metadata_of(name: bytes, value: bytes) -> tuple[tuple[str, str | bytes], ...]:
    """Return a header's metadata, which is empty if gRPC or HTTP use it. Raises RequestError for malformed base64."""
    if name in _TRANSPORT_FIELDS or name[:1] == b":":
        return ((GO_CLIENT_HEADER, ""),) if name == b"user-agent" and b"grpc-go/" in value else ()
    if name.endswith(b"-bin"):
        return tuple((name.decode("latin-1"), _from_base64(name, part)) for part in value.split(b","))
    return ((name.decode("latin-1"), value.decode("latin-1")),)


def _from_base64(name: bytes, text: bytes) -> bytes:
    """Decode base64 with or without padding."""
    try:
        return binascii.a2b_base64(text + b"=" * (-len(text) % 4), strict_mode=True)
    except binascii.Error as error:
        raise RequestError(
            f"malformed binary metadata in {name.decode('latin-1')}: {error}",
            code=Code.INTERNAL,
            outcome=Outcome.NOT_APPLIED,
        ) from None


def decompressed(message: bytes, encoding: bytes, size_max: int) -> bytes:
    """Decompress a message.

    Raises:
        TooLarge: the decompressed message would have more than `size_max` bytes.
        RequestError: the encoding is unknown, or the data is invalid.
    """
    if encoding == b"identity" or not encoding:
        raise RequestError(NOT_COMPRESSED, code=Code.INTERNAL)
    bits = _WINDOW_BITS.get(encoding)
    if bits is None:
        raise Unimplemented(f"grpc: Decompressor is not installed for grpc-encoding {encoding.decode('latin-1')!r}")
    decompressor = zlib.decompressobj(bits)
    try:
        found = decompressor.decompress(message, size_max + 1)
    except zlib.error as error:
        raise RequestError(f"grpc: failed to decompress the received message: {error}", code=Code.INTERNAL) from None
    if len(found) > size_max:
        raise TooLarge(len(found), size_max)
    if not decompressor.eof:
        raise RequestError("grpc: failed to decompress the received message: unexpected EOF", code=Code.INTERNAL)
    return found


@lru_cache(maxsize=256)
def trailers(code: int, text: str, outcome: Outcome | None = None, advice: str = "") -> bytes:
    """Return the encoded trailers that end a gRPC call."""
    fields = [(b"grpc-status", str(int(code)).encode())]
    if text:
        fields.append((b"grpc-message", _UNSAFE.sub(_percent, text.encode("utf-8", "surrogatepass"))))
    if code == Code.UNIMPLEMENTED:
        fields.append((b"grpc-accept-encoding", ENCODINGS))
    if outcome is not None:
        fields.append((OUTCOME_KEY, b"not-applied" if outcome is Outcome.NOT_APPLIED else b"unknown"))
    if advice:
        fields.append((ADVICE_KEY, advice.encode("ascii")))
    return encode(fields)


def _percent(found: re.Match[bytes]) -> bytes:
    return b"%%%02X" % found[0][0]


def is_grpc(content_type: bytes) -> bool:
    """Return whether a body with this content type consists only of gRPC messages. A gRPC-Web body does not, because it
    also contains the trailers.
    """
    return _GRPC_TYPE.match(content_type) is not None


def status_of(fields: Fields) -> tuple[int, str] | None:
    """Return the status code and text of a gRPC response, or None if the headers do not contain `grpc-status`."""
    found = dict(fields)
    code = found.get(b"grpc-status")
    if code is None:
        return None
    text = unquote_to_bytes(found.get(b"grpc-message", b"")).decode("utf-8", "replace")
    return int(code) if _STATUS.fullmatch(code) else int(Code.UNKNOWN), text
