"""Compare ways to read a long range, as a stream (`RangeStream`) and in pages, by their time and by the leader's
memory.

Three new nodes get the keys, with values of 1 KB. Another program then reads all keys from the leader, in each of the
compared ways. In the results, `client` means raftkv's Python client, and `slow` means a stream whose reader
pauses after each message. The memory in the results is the largest increase of the leader's private memory during the
read.
"""

from __future__ import annotations

import statistics
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import Any, Final

import raftkv
from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import note, running
from raftkv.net.blocking_channel import Channel
from raftkv.pb import paths, rpc_pb2
from tests.rigs.gauges import MIB, memory_bytes

VALUE: Final = bytes(range(250)) * 4
PREFIX: Final = b"range/"
END: Final = b"range0"
TIMEOUT_S: Final = 600.0
SAMPLE_S: Final = 0.02
SLOW_PAUSE_S: Final = 0.02
MEMORY_MAX_MIB: Final = 32.0
_FILL_KEYS: Final = 100
_FILL_CALLERS: Final = 8

Range = rpc_pb2.RangeRequest


def fill(endpoint: str, keys: int) -> None:
    """Put the keys in transactions of a hundred keys."""

    def put(starts: range) -> None:
        with closing(Channel(endpoint, None, timeout_s=TIMEOUT_S)) as channel:
            for start in starts:
                puts = (
                    rpc_pb2.PutRequest(key=PREFIX + b"%09d" % number, value=VALUE)
                    for number in range(start, min(start + _FILL_KEYS, keys))
                )
                txn = rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=one) for one in puts])
                channel.ask(paths.TXN, txn.SerializeToString(), timeout_s=TIMEOUT_S)

    with ThreadPoolExecutor(_FILL_CALLERS) as pool:
        list(pool.map(put, (range(at * _FILL_KEYS, keys, _FILL_CALLERS * _FILL_KEYS) for at in range(_FILL_CALLERS))))


def read_stream(endpoint: str, pause_s: float = 0.0) -> int:
    """Read all keys in one stream, and return their number."""
    found = 0
    with closing(Channel(endpoint, None, timeout_s=TIMEOUT_S)) as channel:
        call = channel.begin(paths.RANGE_STREAM, timeout_s=TIMEOUT_S)
        call.send(Range(key=PREFIX, range_end=END).SerializeToString())
        call.finish()
        while (message := call.read()) is not None:
            found += len(rpc_pb2.RangeStreamResponse.FromString(message).range_response.kvs)
            time.sleep(pause_s)
    return found


def read_pages(endpoint: str, page: int) -> int:
    """Read all pages at one revision, as the API server of Kubernetes does, and return the number of keys."""
    found, request = 0, Range(key=PREFIX, range_end=END, limit=page)
    with closing(Channel(endpoint, None, timeout_s=TIMEOUT_S)) as channel:
        while True:
            answer = channel.ask(paths.RANGE, request.SerializeToString(), timeout_s=TIMEOUT_S)
            response = rpc_pb2.RangeResponse.FromString(answer)
            found += len(response.kvs)
            if not response.more:
                return found
            request.key = response.kvs[-1].key + b"\0"
            request.revision = request.revision or response.header.revision


def read_by_client(endpoint: str) -> int:
    with raftkv.connect(endpoint, timeout=TIMEOUT_S) as kv:
        return sum(1 for _ in kv.range(prefix=PREFIX))


WAYS: Final[dict[str, Callable[[str], int]]] = {
    "stream": read_stream,
    "pages of 10,000": lambda endpoint: read_pages(endpoint, 10_000),
    "pages of 500": lambda endpoint: read_pages(endpoint, 500),
    "client": read_by_client,
    "slow": lambda endpoint: read_stream(endpoint, SLOW_PAUSE_S),
}


@contextmanager
def peak_memory(pid: int) -> Iterator[Callable[[], float]]:
    """Measure the private memory of a process repeatedly, until the `with` block ends.

    Yields a function that returns the largest increase of this memory in MiB.
    """
    before, _ = memory_bytes(pid)
    samples = [before]
    is_over = threading.Event()

    def sample() -> None:
        while not is_over.wait(SAMPLE_S):
            samples.append(memory_bytes(pid)[0])

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield lambda: round((max(samples) - before) / MIB, 1)
    finally:
        is_over.set()
        thread.join()


def measure_ways(endpoint: str, pid: int, keys: int, repeats: int) -> list[dict[str, Any]]:
    """Return one row for each way to read the keys, with the median time and the largest increase of memory."""
    seen: dict[str, list[tuple[float, float]]] = {name: [] for name in WAYS}
    for _ in range(repeats):
        for name, read in WAYS.items():
            began = time.monotonic()
            with peak_memory(pid) as grown_mib:
                found = read(endpoint)
                took_s = time.monotonic() - began
            assert found == keys, f"{name}: {found} of {keys} keys"
            seen[name].append((took_s, grown_mib()))
            note(f"{name}: {took_s:.1f} s, {grown_mib()} MiB")
    return [
        {
            "way": name,
            "seconds": round(statistics.median(took_s for took_s, _ in runs), 2),
            "memory_mib": max(grown for _, grown in runs),
        }
        for name, runs in seen.items()
    ]


@benchmark("ranges")
@option("--keys", default=1_000_000)
@option("--repeats", default=3)
def main(keys: int, repeats: int) -> Result:
    """Measure the time and the memory for reading a long range, as a stream and in pages. In the results, `client` is
    raftkv's Python client, and `slow` is a stream whose reader pauses after each message.

    \b
    python -m benchmarks.ranges
    python -m benchmarks.ranges --keys 100000 --repeats 1
    """  # noqa: D301 - click reads the \b
    with running("raftkv") as cluster:
        leader = cluster.wait_for_leader()
        endpoint, pid = cluster.endpoints[leader], cluster.pid(leader)
        assert pid is not None
        began = time.monotonic()
        fill(endpoint, keys)
        note(f"{keys:,} keys put in {time.monotonic() - began:.0f} s")
        rows = measure_ways(endpoint, pid, keys, repeats)
    lines = [f"{row['way']:>16}  {row['seconds']:8.2f} s  {row['memory_mib']:8.1f} MiB" for row in rows]
    is_good = rows[0]["memory_mib"] <= MEMORY_MAX_MIB
    if not is_good:
        lines.append(f"a stream took {rows[0]['memory_mib']} MiB of memory; allowed: {MEMORY_MAX_MIB:.0f}")
    return Result({"keys": keys, "rows": rows}, lines, is_good)


if __name__ == "__main__":
    main()
