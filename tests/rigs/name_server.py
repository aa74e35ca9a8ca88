"""A name server for IPv4 addresses, over UDP, that can be slow or fail (RFC 1035, section 4.1)."""

from __future__ import annotations

import heapq
import select
import socket
import struct
import threading
import time
from collections import Counter
from collections.abc import Mapping
from typing import Literal, Self

Mode = Literal["healthy", "silent", "servfail", "nxdomain", "refused"]

_CODES = {"healthy": 0, "servfail": 2, "nxdomain": 3, "refused": 5}
_HEADER_BYTES = 12
_RECURSIVE_RESPONSE = 0x8180
_NAME_OF_QUESTION = 0xC000 | _HEADER_BYTES
_TYPE_A = _CLASS_IN = 1
_POLL_MS = 20


class NameServer:
    """Listens on port 53, in the network namespace of the thread that creates it.

    Attributes:
        records: the addresses of each name, separated by spaces. Other names do not exist.
        queries: the number of queries for the IPv4 addresses of each name.
    """

    def __init__(self, address: str, records: Mapping[str, str]) -> None:
        self.address = address
        self.records = records
        self.queries: Counter[str] = Counter()
        self.set("healthy")
        self._is_closed = False
        self._thread = threading.Thread(target=self._serve, name="name-server", daemon=True)
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind((address, 53))

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_closed = True
        self._thread.join()
        self._socket.close()

    def set(self, mode: Mode, *names: str, delay_s: float = 0.0) -> None:
        """Replace the behaviour for all names. If some are given, the others are healthy."""
        self._fault = (mode, names, delay_s)

    def _serve(self) -> None:
        due: list[tuple[float, bytes, tuple[str, int]]] = []
        readable = select.poll()
        readable.register(self._socket, select.POLLIN)
        while not self._is_closed:
            if readable.poll(_POLL_MS):
                query, sender = self._socket.recvfrom(4096)
                response, delay_s = self._respond(query)
                if response:
                    heapq.heappush(due, (time.monotonic() + delay_s, response, sender))
            while due and due[0][0] <= time.monotonic():
                _, response, sender = heapq.heappop(due)
                self._socket.sendto(response, sender)

    def _respond(self, query: bytes) -> tuple[bytes | None, float]:
        name, kind, question = _question_of(query)
        self.queries[name] += kind == _TYPE_A
        mode, names, delay_s = self._fault
        if names and name not in names:
            mode, delay_s = "healthy", 0.0
        if mode == "silent":
            return None, 0.0
        known = self.records.get(name, "").split()
        if mode == "healthy" and not known:
            mode = "nxdomain"
        addresses = known if mode == "healthy" and kind == _TYPE_A else []
        header = query[:2] + struct.pack("!5H", _RECURSIVE_RESPONSE | _CODES[mode], 1, len(addresses), 0, 0)
        record = struct.pack("!3HIH", _NAME_OF_QUESTION, _TYPE_A, _CLASS_IN, 0, 4)
        return header + question + b"".join(record + socket.inet_aton(one) for one in addresses), delay_s


def _question_of(query: bytes) -> tuple[str, int, bytes]:
    """Return the name, the type and the bytes of the question."""
    labels, at = [], _HEADER_BYTES
    while size := query[at]:
        labels.append(query[at + 1 : at + 1 + size].decode().lower())
        at += 1 + size
    return ".".join(labels), int.from_bytes(query[at + 1 : at + 3]), query[_HEADER_BYTES : at + 5]
