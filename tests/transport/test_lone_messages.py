"""A peer's bytes have the same effect with the fast path ("short way") for single messages, and without it."""

from __future__ import annotations

import random

import pytest

from raftkv.net.grpc_messages import HEADERS, framed
from raftkv.net.http2 import Connection, Http2Error, Limits, frames
from raftkv.transport.peer_stream import PeerStream


def data(payload, flags=0, stream=1):
    return frames.frame(frames.DATA, flags, stream, payload)


def random_reads(rng):
    """Yield what a socket returns. Some reads only look like a lone message, because they are part of something else."""
    for _ in range(100):
        message = framed(rng.randbytes(rng.choice([0, 1, 40, 1000, 16_379, 16_380])))
        lone = data(message)
        outer, cut = data(framed(lone)), rng.randrange(1, len(lone))
        usual = [
            [lone],
            [lone, lone],
            [lone + lone],
            [lone[:cut], lone[cut:]],
            [outer[: -len(lone)], lone],
            [data(framed(message)[: -len(message)]), lone],
            [data(message + message)],
            [data(b"\x02" + message + bytes(2), frames.PADDED)],
            [data(b"")],
        ]
        damaged = bytearray(lone)
        damaged[rng.randrange(14)] ^= 1 << rng.randrange(8)
        rare = [
            [bytes(damaged)],
            [data(message, frames.END_STREAM)],
            [data(message, stream=3)],
            [frames.frame(frames.HEADERS, 0, 1)],
            [frames.reset(1, 8)],
        ]
        yield from rng.choice(rare if rng.random() < 0.02 else usual)


def effects_of(reads, *, is_short):
    """Return all that the receiver has done, and how often it has taken the short way."""
    effects, taken = [], []
    limits = Limits(stream_window_bytes=100_000, window_bytes=170_000)
    connection = Connection(lambda sent: effects.append(("sent", sent)), None, limits, on_done=lambda: None)
    stream = connection.send_request(lambda connection, number: PeerStream(connection, number, is_incoming=False), b"")
    connection.receive(
        frames.frame(frames.SETTINGS, 0, 0) + frames.frame(frames.HEADERS, frames.END_HEADERS, 1, HEADERS)
    )
    stream.start_receiving(effects.append, lambda: None, lambda: effects.append("incomplete"))
    short_way = connection.try_fast_path

    def try_fast_path(read):
        taken.append(is_short and short_way(read))
        return taken[-1]

    connection.try_fast_path = try_fast_path
    try:
        for read in reads:
            connection.receive(read)
            effects.append((stream.received_bytes, stream.receive_window, stream.ended.done()))
    except Http2Error as error:
        effects.append(repr(error))
    return effects, sum(taken)


@pytest.mark.parametrize("seed", range(3))
async def test_the_short_way_changes_no_message_no_window_and_no_error(seed):
    rng, taken = random.Random(seed), 0
    for _ in range(30):
        reads = list(random_reads(rng))

        effects, count = effects_of(reads, is_short=True)

        assert effects == effects_of(reads, is_short=False)[0]
        taken += count
    assert taken > 100
