"""Collects the serialized response to a write as a list of parts, so that no step copies a whole large response."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from raftkv.pb import rpc_pb2
from raftkv.pb.encode_responses import result_head

LARGE_BYTES: Final = 1 << 20
"""A response of at least this size is returned as a `LargeResponse`, not as a protobuf message."""
PART_BYTES: Final = 256 * 1024
"""Small parts of a response are joined into larger ones of at least this size, in bytes."""

NO_RESULT: Final = rpc_pb2.TxnResponse(responses=[rpc_pb2.ResponseOp()]).SerializeToString()
"""An empty ResponseOp in encoded form, as the result of a txn operation that does nothing."""


@dataclass(frozen=True, slots=True)
class LargeResponse:
    """A large serialized DeleteRangeResponse or TxnResponse, in parts, because joining them takes long. Its header has
    only `revision`.
    """

    parts: list[bytes]
    revision: int


class ResponseParts:
    """The parts of a serialized message, of `size` bytes in total. Small parts are joined."""

    __slots__ = ("_done", "_small", "_small_bytes", "size")

    def __init__(self) -> None:
        self.size = 0
        self._done: list[bytes] = []
        self._small: list[bytes] = []
        self._small_bytes = 0

    def add(self, part: bytes) -> None:
        size = len(part)
        self.size += size
        if size >= PART_BYTES:
            self._join()
            self._done.append(part)
            return
        self._small.append(part)
        self._small_bytes += size
        if self._small_bytes >= PART_BYTES:
            self._join()

    def add_result(self, operation: str, start: bytes, rest: ResponseParts | None = None) -> None:
        """Append a txn operation's serialized result, `start` and then `rest`, as a ResponseOp."""
        self.add(result_head(operation, len(start) + (rest.size if rest else 0)) + start)
        for part in rest.all() if rest else ():
            self.add(part)

    def all(self) -> list[bytes]:
        """Return all parts."""
        self._join()
        return self._done

    def _join(self) -> None:
        if self._small:
            self._done.append(b"".join(self._small))
            self._small, self._small_bytes = [], 0
