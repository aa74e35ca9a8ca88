"""Resets a stream whose packets no longer arrive, for example because a firewall has forgotten the connection.

TCP would repeat them for minutes, although a new connection works. A peer that is only stalled or slow keeps its stream,
because its kernel still acknowledges. `TCP_USER_TIMEOUT` cannot tell these apart: it also ends a connection whose
receive window is full. Behind a proxy, and outside Linux, only the slower ping of `streams.py` notices the loss.
"""

from __future__ import annotations

import asyncio
from typing import Final

from raftkv.net.tcp_info import tcp_info
from raftkv.transport.peer_stream import ROUND_TRIPS_A_RESPONSE, PeerStream

SILENCE_S: Final = 2.0
"""TCP repeats a packet after 0.2, 0.6 and 1.4 s, and then not before 3 s. From here on, a new connection is faster."""
TIMEOUTS_MIN: Final = 2
"""Without lost packets, the silence might be a stall of this process."""
RECHECK_S: Final = 0.2


def watch_path(stream: PeerStream) -> None:
    """Watch the stream until it ends. The pings of `link_monitor.py` ensure that there is something to acknowledge."""
    if stream.ended.done() or stream.socket is None:
        return
    tcp = tcp_info(stream.socket)
    left_s = SILENCE_S + ROUND_TRIPS_A_RESPONSE * tcp.usual_round_trip_s - tcp.acked_s
    if left_s <= 0 and tcp.timeout_count >= TIMEOUTS_MIN:
        stream.abort("its host acknowledges no packets")
    else:
        asyncio.get_running_loop().call_later(max(left_s, RECHECK_S), watch_path, stream)
