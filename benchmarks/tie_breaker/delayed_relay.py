"""Forward TCP connections with a delay, as to a distant site.

python -m benchmarks.tie_breaker.delayed_relay PORT HOST:PORT SECONDS
"""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress

import uvloop


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay_s: float) -> None:
    """Forward each block of data when the delay has passed since its arrival. The delay of one block does not postpone
    the next block.
    """
    loop = asyncio.get_running_loop()
    while data := await reader.read(1 << 16):
        loop.call_later(delay_s, writer.write, data)
    loop.call_later(delay_s, writer.close)


async def main(port: int, target: str, delay_s: float) -> None:
    host, _, target_port = target.rpartition(":")

    async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            there, back = await asyncio.open_connection(host, int(target_port))
            await asyncio.gather(forward(reader, back, delay_s), forward(there, writer, delay_s))

    server = await asyncio.start_server(accept, "127.0.0.1", port, reuse_port=True)
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(main(int(sys.argv[1]), sys.argv[2], float(sys.argv[3])))
