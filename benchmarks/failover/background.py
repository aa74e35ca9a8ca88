"""Send puts in the background of the failover benchmark, in a separate process with many callers.

    python -m benchmarks.failover.background RATE ENDPOINT …

RATE is the number of puts per second of all callers together. If RATE is 0, the callers make as many puts as they can.
The program runs until its standard input is closed. Before it exits, the program prints one JSON object with the number
of acknowledged puts, the number of failed puts, and its running time in seconds.
"""

from __future__ import annotations

import asyncio
import json
import math
import random
import subprocess
import sys
import time
from collections.abc import Sequence
from typing import Any

import uvloop

from benchmarks.failover.client import EtcdClient
from raftkv.lab.drill.writer import LOAD_CALLERS, LOAD_KEYS, LOAD_VALUE, Writer

CLIENTS = 4
PUT_DEADLINE_S = 1.0


class BackgroundLoad:
    """Runs this module as a separate process."""

    def __init__(self, endpoints: Sequence[str], rate: float) -> None:
        command = [sys.executable, "-m", "benchmarks.failover.background", str(rate), *endpoints]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def stop(self) -> dict[str, Any]:
        """Stop the separate process, and return the JSON object that it has printed."""
        out, _ = self._process.communicate()
        found: dict[str, Any] = json.loads(out)
        return found


def full_rate(endpoints: Sequence[str], *, seconds: float = 5.0) -> float:
    """Return the number of puts per second that this load reaches without a limit."""
    load = BackgroundLoad(endpoints, 0)
    time.sleep(seconds)
    found = load.stop()
    return float(found["acknowledged"]) / float(found["seconds"])


async def _main(rate: float, endpoints: Sequence[str]) -> None:
    clients = [EtcdClient(endpoints) for _ in range(CLIENTS)]
    for client in clients:
        await client.connect()

    async def put(number: int) -> str | None:
        key = b"failover-load/%04d" % random.randrange(LOAD_KEYS)
        return await clients[number % CLIENTS].put(key, LOAD_VALUE, timeout_s=PUT_DEADLINE_S)

    writer, began = Writer(put, callers=LOAD_CALLERS, keeps_times=False), time.monotonic()
    writer.start(rate or math.inf)
    await asyncio.to_thread(sys.stdin.read)
    found = {"acknowledged": writer.acknowledged, "failed": writer.errors.total(), "seconds": time.monotonic() - began}
    await writer.stop()
    for client in clients:
        await client.close()
    print(json.dumps(found))


if __name__ == "__main__":
    uvloop.run(_main(float(sys.argv[1]), sys.argv[2:]))
