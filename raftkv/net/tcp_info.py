"""TCP statistics of a connection, from the kernel.

Source: linux/tcp.h, `struct tcp_info`.
"""

from __future__ import annotations

import os
import socket
import struct
import sys
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

TCP_NOTSENT_LOWAT: Final[int | None] = 25 if sys.platform == "linux" else getattr(socket, "TCP_NOTSENT_LOWAT", None)
"""From linux/tcp.h, because portable builds of Python lack this name."""
_RETRANSMITS_AT: Final = 2
_LAST_DATA_MS_AT: Final = 52
_LAST_ACK_MS_AT: Final = 56
_RTT_US_AT: Final = 68
_ACKED_BYTES_AT: Final = 120
_MIN_RTT_US_AT: Final = 148
_BYTES: Final = 152
_SO_MEMINFO: Final = 55
_MEMINFO: Final = struct.Struct("=I16xI")
"""SK_MEMINFO_RMEM_ALLOC and SK_MEMINFO_WMEM_QUEUED. Source: linux/sock_diag.h."""


@dataclass(frozen=True, slots=True)
class TcpInfo:
    """TCP statistics of a connection: times are in seconds, and 0 means unknown.

    Attributes:
        round_trip_s: minimum round-trip time of the last minutes.
        heard_s: time since data was last received.
        usual_round_trip_s: smoothed round-trip time of recent segments, including delayed acknowledgements.
        acked_bytes: number of sent bytes that the other host has acknowledged.
        acked_s: time since an acknowledgement was last received.
        timeout_count: how often in a row a packet was not acknowledged in time.
    """

    round_trip_s: float = 0.0
    heard_s: float = 0.0
    usual_round_trip_s: float = 0.0
    acked_bytes: int = 0
    acked_s: float = 0.0
    timeout_count: int = 0


def queued_bytes(connection: Any) -> int:
    """Return the kernel's memory for the data that waits in a socket, in both directions; 0 if it does not tell.

    This includes the overhead of packets, which can be a third.
    """
    if connection is not None and sys.platform == "linux":
        with suppress(OSError, ValueError, struct.error):
            return sum(_MEMINFO.unpack(connection.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, _MEMINFO.size)))
    return 0


def tcp_info(connection: Any) -> TcpInfo:
    """Return the TCP statistics of a socket, or of the object that an event loop uses for a socket."""
    option = getattr(socket, "TCP_INFO", None)
    if connection is None or option is None:
        return TcpInfo()
    with suppress(OSError, ValueError), socket.socket(fileno=os.dup(connection.fileno())) as copy:
        found = copy.getsockopt(socket.IPPROTO_TCP, option, _BYTES)
        if len(found) == _BYTES:
            (heard_ms,) = struct.unpack_from("=I", found, _LAST_DATA_MS_AT)
            (round_trip_us,) = struct.unpack_from("=I", found, _MIN_RTT_US_AT)
            (usual_us,) = struct.unpack_from("=I", found, _RTT_US_AT)
            (acked_bytes,) = struct.unpack_from("=Q", found, _ACKED_BYTES_AT)
            (acked_ms,) = struct.unpack_from("=I", found, _LAST_ACK_MS_AT)
            # Before its first sample, the kernel reports the largest number as the minimum.
            return TcpInfo(
                round_trip_s=min(round_trip_us, usual_us) / 1e6,
                heard_s=heard_ms / 1e3,
                usual_round_trip_s=usual_us / 1e6,
                acked_bytes=acked_bytes,
                acked_s=acked_ms / 1e3,
                timeout_count=found[_RETRANSMITS_AT],
            )
    return TcpInfo()
