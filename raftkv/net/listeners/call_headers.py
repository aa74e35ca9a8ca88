"""Parses the headers of a gRPC call: its method, timeout, encoding and metadata."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from raftkv.errors import RequestError, Unimplemented
from raftkv.net.grpc_messages import metadata_of, timeout_s
from raftkv.net.http2.hpack import Fields
from raftkv.net.listeners.rpc import Rpc

NO_GRPC: Final = "this port serves plain HTTP, no gRPC"
_DECISIVE: Final = frozenset((b"content-type", b"expect", b"grpc-encoding", b"grpc-timeout"))
"""Headers that decide how a request is served. All others are at most metadata."""


@dataclass(slots=True)
class CallHeaders:
    """The parsed headers of a gRPC call. Calls with identical headers share one object, so it must not be changed.

    Attributes:
        rpc: the called method, or None if the call is rejected with the error in `refusal`.
        admit: the method's overload check; see `Rpc`.
        takes_stream: whether the method takes a stream of requests.
        timeout_position: of the field from which `timeout_s` comes, or -1.
        metadata_starts: for each field, where its entries begin in `metadata`; then the end of the last one's.
    """

    rpc: Rpc | None
    refusal: RequestError | None
    message_bytes_max: int
    admit: Callable[[str], bool] | None = None
    takes_stream: bool = False
    encoding: bytes = b""
    timeout_s: float | None = None
    timeout_position: int = -1
    metadata: tuple[tuple[str, str | bytes], ...] = ()
    metadata_starts: Sequence[int] = ()

    @classmethod
    def parse(cls, path: str, fields: Fields, rpcs: Mapping[str, Rpc], *, message_bytes_max: int) -> CallHeaders:
        """Parse all fields. `path` names the method, as in `/etcdserverpb.KV/Put`."""
        rpc = rpcs.get(path)
        refusal = _unknown(path, rpcs) if rpc is None else None
        headers = cls(rpc, refusal, (rpc and rpc.message_bytes_max) or message_bytes_max)
        try:
            headers._read(fields)
        except RequestError as error:
            headers.rpc = None
            headers.refusal = error
        if headers.rpc is not None:
            headers.admit = headers.rpc.admit
            headers.takes_stream = headers.rpc.streaming is not None
        return headers

    def _read(self, fields: Fields) -> None:
        for position, (name, value) in enumerate(fields):
            if name == b"grpc-timeout":
                self.timeout_s = timeout_s(value)
                self.timeout_position = position
            elif name == b"grpc-encoding":
                self.encoding = value
        metadata: list[tuple[str, str | bytes]] = []
        starts = [0]
        for name, value in fields:
            metadata += metadata_of(name, value)
            starts.append(len(metadata))
        self.metadata = tuple(metadata)
        self.metadata_starts = starts

    def varied(self, earlier: Fields, fields: Fields, changed: Sequence[int]) -> CallHeaders | None:
        """Return the headers for `fields`, which differ at the `changed` positions from this call's `earlier` ones.

        Returns None if the call needs `parse`, which also creates all errors.
        """
        if self.rpc is None:
            return None
        seconds = self.timeout_s
        metadata = list(self.metadata)
        try:
            for position in changed:
                name, value = fields[position]
                if position == self.timeout_position and name == b"grpc-timeout":
                    seconds = timeout_s(value)
                    continue
                entries = metadata_of(name, value)
                start, end = self.metadata_starts[position : position + 2]
                if name in _DECISIVE or earlier[position][0] in _DECISIVE or len(entries) != end - start:
                    return None
                metadata[start:end] = entries
        except RequestError:
            return None
        return CallHeaders(
            self.rpc,
            None,
            self.message_bytes_max,
            self.admit,
            self.takes_stream,
            self.encoding,
            seconds,
            self.timeout_position,
            tuple(metadata),
            self.metadata_starts,
        )


def _unknown(path: str, rpcs: Mapping[str, Rpc]) -> RequestError:
    """Return the error for a call of an unknown method, with the same text as from a server written in Go."""
    if not rpcs:
        return Unimplemented(NO_GRPC)
    service, separator, name = path[1:].rpartition("/")
    if not separator:
        return Unimplemented(f'malformed method name: "{path}"')
    if any(rpc.method.service == service for rpc in rpcs.values()):
        return Unimplemented(f"unknown method {name} for service {service}")
    return Unimplemented(f"unknown service {service}")
