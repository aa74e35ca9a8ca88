"""Measure the latency of a web application with and without a raftkv member on the same host.

The application answers from memory, and does not use the store. The benchmark pauses and resumes the application's
member (`raftkv.aio.member`) every two seconds, so that other work on this host affects both measurements in the same
way. The cluster's two other members run on the same host, and increase the latency in both measurements.
"""

from __future__ import annotations

import asyncio
import itertools
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import click
import uvloop

from benchmarks.harness.runner import Result, benchmark, fields, option
from raftkv.cli.options import FiniteRange
from raftkv.lab.cluster.ports import hold_ports, port_of
from raftkv.system.process import ProcessRef
from tests.rigs.gauges import cpu_seconds
from tests.rigs.scratch import scratch_directory

TURN_S = 2.0
SETTLE_S = 1.0
"""Time after a pause or a resumption that is not measured, because the member first has to catch up."""
ADDRESSES = ("127.0.0.2", "127.0.0.3", "127.0.0.4")

APPLICATION = """
import asyncio, json, sys, raftkv.aio

port, directory, hosts, address = sys.argv[1:]

async def serve(reader, writer):
    while await reader.readline():
        while (await reader.readline()).strip():
            pass
        body = json.dumps({"greeting": "hello", "numbers": list(range(100))}).encode()
        writer.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n%s" % (len(body), body))
    writer.close()

async def main():
    async with raftkv.aio.member(directory, join=hosts, address=address, linger=0):
        if int(port):
            await asyncio.start_server(serve, "127.0.0.1", int(port))
        print("ready", flush=True)
        await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


@contextmanager
def application(*arguments: object) -> Iterator[subprocess.Popen[bytes]]:
    """Run the test application in a separate process, with these command-line arguments."""
    command = [sys.executable, "-c", APPLICATION, *map(str, arguments)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield process
        assert process.stdin is not None
        process.stdin.close()


def wait_until_ready(process: subprocess.Popen[bytes]) -> None:
    assert process.stdout is not None
    if not process.stdout.readline():
        raise SystemExit("the application did not start")


class Turns:
    """Pauses and resumes the member alternately."""

    def __init__(self, member: ProcessRef) -> None:
        self._member = member
        self._changed_at = 0.0
        self.runs = True

    async def take(self) -> None:
        """Pause or resume the member every `TURN_S` seconds. A cancellation resumes it."""
        try:
            while True:
                self.runs = not self.runs
                self._member.send(signal.SIGCONT if self.runs else signal.SIGSTOP)
                self._changed_at = time.perf_counter()
                await asyncio.sleep(TURN_S)
        finally:
            self._member.send(signal.SIGCONT)

    def counts(self, at: float) -> bool:
        """Return whether the measurement includes a request that was due at this time."""
        return at > self._changed_at + SETTLE_S


async def latencies(
    port: int, turns: Turns, *, rate: float, connections: int, seconds: float
) -> dict[bool, list[float]]:
    """Send requests at a constant rate.

    Returns the latencies in milliseconds, measured from the time at which each request was due. The key True contains
    the latencies while the member ran, and the key False those while the member was paused.
    """
    found: dict[bool, list[float]] = {False: [], True: []}
    taking = asyncio.create_task(turns.take())
    begin = time.perf_counter()

    async def ask(first: int) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        for number in itertools.count(first, connections):
            due = begin + number / rate
            if due > begin + seconds:
                break
            await asyncio.sleep(max(0.0, due - time.perf_counter()))
            side, is_counted = turns.runs, turns.counts(due)
            writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
            head = await reader.readuntil(b"\r\n\r\n")
            await reader.readexactly(int(head.split()[-1]))
            if is_counted:
                found[side].append(1000 * (time.perf_counter() - due))
        writer.close()

    await asyncio.gather(*map(ask, range(connections)))
    taking.cancel()
    await asyncio.wait([taking])
    return found


def row(name: str, found: list[float]) -> dict[str, Any]:
    percentiles = statistics.quantiles(found, n=100)
    return {"application": name, "requests": len(found)} | {
        f"p{number}_ms": round(percentiles[number - 1], 3) for number in (50, 90, 99)
    }


@benchmark("beside")
@option("--rate", type=FiniteRange(1), default=500, help="Requests per second.")
@option("--connections", type=click.IntRange(1), default=16)
@option("--seconds", type=FiniteRange(5), default=60, help="Duration of the whole measurement, in seconds.")
def main(rate: float, connections: int, seconds: float) -> Result:
    """Measure a web application with and without a raftkv member on the same host.

    \b
    python -m benchmarks.beside
    python -m benchmarks.beside --rate 2000 --seconds 120
    """  # noqa: D301 - click reads the \b
    port = port_of(*hold_ports(1))
    hosts = ",".join(f"{address}:{port}" for address in ADDRESSES)
    directory = Path(tempfile.mkdtemp(dir=scratch_directory()))
    with ExitStack() as stack:
        running = [
            stack.enter_context(application(0 if number else port, directory / address, hosts, f"{address}:{port}"))
            for number, address in enumerate(ADDRESSES)
        ]
        for process in running:
            wait_until_ready(process)
        member = ProcessRef.of(int((directory / ADDRESSES[0] / "node/LOCK").read_text()))
        cpu_s = cpu_seconds(member.pid)
        found = uvloop.run(latencies(port, Turns(member), rate=rate, connections=connections, seconds=seconds))
        cpu_s = cpu_seconds(member.pid) - cpu_s
    shutil.rmtree(directory)
    alone, beside = rows = [row("alone", found[False]), row("with a member", found[True])]
    cost = {
        "p99_ratio": round(beside["p99_ms"] / alone["p99_ms"], 3),
        "member_cpu_percent": round(100 * cpu_s / (seconds / 2), 1),
    }
    load = f"{rate:g} requests/s on {connections} connections"
    return Result({"load": load, "rows": rows} | cost, [*map(fields, rows), fields(cost)])


if __name__ == "__main__":
    main()
