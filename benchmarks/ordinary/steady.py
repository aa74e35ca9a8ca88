"""Measure a fixed, moderate rate of requests from etcd's clients.

Requests arrive at random times, whether or not earlier ones have ended: linearizable gets, and transactions that put a
key if it is unchanged. The connections are spread over all members, and each member has one watch of all keys.
"""

from __future__ import annotations

import asyncio
import random
import selectors
import time
from collections import defaultdict
from collections.abc import Sequence
from typing import Final, NamedTuple

import click

from benchmarks.harness import measure
from benchmarks.harness.runner import Result, against_option, benchmark, numbers, option
from benchmarks.harness.systems import note, turns
from benchmarks.loads.light_grpc import DEADLINE_S, LightCaller, LightConnection
from benchmarks.loads.load import latencies_ms
from benchmarks.loads.stores import key_of
from benchmarks.ordinary import costs
from benchmarks.ordinary.costs import Figures
from raftkv.cli.options import FiniteRange
from raftkv.errors import Code
from raftkv.lab.cluster import LocalCluster
from raftkv.net.grpc_status import End
from raftkv.pb import paths, rpc_pb2
from tests.rigs.costs import counting

KEYS: Final = 5000
VALUE: Final = random.Random(0).randbytes(1000)
WRITE_SHARE: Final = 0.3
CONNECTIONS_PER_MEMBER: Final = 4
WARMUP_S: Final = 0.5
_FILL_KEYS: Final = 20
_WATCH_DEADLINE_S: Final = 86_400
_COMPARED: Final = {"get_p50_ms": "get, p50", "write_p50_ms": "write, p50", "cpu_percent": "members, % of a core"}
_TAILS: Final = {"get_p99_ms": "get, p99", "write_p99_ms": "write, p99"}


class _Call(NamedTuple):
    began: float
    key: int
    is_write: bool


class SteadyLoad:
    """The clients of one cluster. A failed call or compare raises ClickException from `run`."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self._connections = [LightConnection(one, self._ended) for one in [*endpoints] * CONNECTIONS_PER_MEMBER]
        self._watches = [LightConnection(one, self._watched, deadline_s=_WATCH_DEADLINE_S) for one in endpoints]
        self._random = random.Random(0)
        self._revisions: dict[int, int] = {}
        """The revision of each key that no call is writing."""
        self._gets_s: list[float] = []
        self._writes_s: list[float] = []
        self._event_bytes_due = 0
        self._failure = ""

    async def open(self, keys: int = KEYS) -> None:
        """Write the keys, connect, and start the watches."""
        caller = LightCaller(self._connections[0].endpoint)
        for first in range(0, keys, _FILL_KEYS):
            some = range(first, first + _FILL_KEYS)
            revision = (await caller.call(paths.TXN, rpc_pb2.TxnRequest(success=map(_put, some)))).header.revision
            self._revisions |= dict.fromkeys(some, revision)
        caller.close()
        for connection in (*self._connections, *self._watches):
            await connection.open()
        everything = rpc_pb2.WatchCreateRequest(key=b"\0", range_end=b"\0", start_revision=revision + 1)
        for watch in self._watches:
            watch.begin(paths.WATCH, rpc_pb2.WatchRequest(create_request=everything).SerializeToString(), None)
            watch.flush()

    def close(self) -> None:
        for connection in (*self._connections, *self._watches):
            connection.close()

    async def run(self, rate: float, seconds: float) -> Figures:
        """Send requests for this long, wait for their responses and events, and return their count and latencies."""
        self._gets_s, self._writes_s = [], []
        keys, due = len(self._revisions), time.perf_counter()
        for _ in range(max(1, round(rate * seconds))):
            due += self._random.expovariate(rate)
            await asyncio.sleep(due - time.perf_counter())
            self._send(self._random.randrange(keys))
        deadline = time.perf_counter() + 2 * DEADLINE_S
        while not self._failure and (self._event_bytes_due > 0 or any(one.calls for one in self._connections)):
            await asyncio.sleep(0.005)
            if time.perf_counter() > deadline:
                self._failure = "responses or watch events are missing"
        if self._failure:
            raise click.ClickException(f"at {rate:g} requests a second: {self._failure}")
        figures: Figures = {"calls": len(self._gets_s) + len(self._writes_s)}
        for kind, taken_s in (("get", self._gets_s), ("write", self._writes_s)):
            figures |= {f"{kind}_{name}": value for name, value in latencies_ms(taken_s).items()}
        return figures

    def _send(self, key: int) -> None:
        connection = self._random.choice(self._connections)
        if not connection.has_room():
            self._failure = self._failure or f"{connection.endpoint} accepts no more requests"
            return
        is_write = self._random.random() < WRITE_SHARE and key in self._revisions
        if is_write:
            same = rpc_pb2.Compare(key=key_of(key), target=rpc_pb2.Compare.MOD, mod_revision=self._revisions.pop(key))
            path, request = paths.TXN, rpc_pb2.TxnRequest(compare=[same], success=[_put(key)]).SerializeToString()
            self._event_bytes_due += len(self._watches) * len(VALUE)
        else:
            path, request = paths.RANGE, rpc_pb2.RangeRequest(key=key_of(key)).SerializeToString()
        connection.begin(path, request, _Call(time.perf_counter(), key, is_write))
        connection.flush()

    def _ended(self, ended: list[tuple[_Call, End, bytes]]) -> None:
        now = time.perf_counter()
        for call, end, body in ended:
            (self._writes_s if call.is_write else self._gets_s).append(now - call.began)
            if end.code is not Code.OK:
                self._failure = f"a call failed: {end}"
            elif call.is_write:
                response = rpc_pb2.TxnResponse.FromString(body)
                self._revisions[call.key] = response.header.revision
                if not response.succeeded:
                    self._failure = "the compare of an unchanged key failed"
            elif VALUE not in body:
                self._failure = "a get did not return the value"

    def _watched(self, ended: list[tuple[None, End, bytes]]) -> None:
        self._event_bytes_due -= sum(watch.discard_received() for watch in self._watches)
        if ended:
            self._failure = f"a watch ended: {ended[0][1]}"


def _put(key: int) -> rpc_pb2.RequestOp:
    return rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key_of(key), value=VALUE))


def measure_rates(cluster: LocalCluster, rates: Sequence[int], seconds: float, keys: int = KEYS) -> dict[int, Figures]:
    found = {}
    load = SteadyLoad(measure.endpoints_leader_first(cluster))
    # epoll rounds timeouts up to milliseconds, so requests would arrive in groups.
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector())) as runner:
        try:
            runner.run(load.open(keys))
            for rate in rates:
                runner.run(load.run(rate, WARMUP_S))
                with counting(cluster) as spent:
                    figures = runner.run(load.run(rate, seconds))
                figures["cpu_percent"] = 100 * spent.cpu_s / seconds
                found[rate] = figures | spent.per_call(int(figures["calls"]))
        finally:
            load.close()
    return found


@benchmark("steady")
@against_option
@costs.round_trip_option
@option("--rates", default="200,1000", callback=numbers, help="Requests per second.")
@option("--seconds", type=FiniteRange(0.5), default=3, help="Duration of each run, in seconds.")
@option("--repeats", type=click.IntRange(1), default=3, help="Number of runs, of which the median counts.")
def main(systems: list[str], round_trip_ms: float, rates: list[int], seconds: float, repeats: int) -> Result:
    """Measure the latency and the cost of gets and compare-and-puts at a fixed rate, on three members.

    \b
    python -m benchmarks.ordinary.steady --against etcd
    python -m benchmarks.ordinary.steady --rates 500 --round-trip-ms 20 --repeats 1
    """  # noqa: D301 - click reads the \b
    runs: dict[tuple[int, str], list[Figures]] = defaultdict(list)
    for turn, system in turns(systems, repeats):
        with costs.running_counted(system, round_trip_ms) as cluster:
            for rate, figures in measure_rates(cluster, rates, seconds).items():
                runs[rate, system].append(figures)
                note(f"{turn + 1}/{repeats} {system} {rate}/s: " + " ".join(f"{n} {figures[n]:.2f}" for n in _COMPARED))
    rows = {}
    for rate in rates:
        rows |= {f"{rate}: {system}": costs.medians(runs[rate, system]) for system in systems}
        if "etcd" in systems:
            ours, theirs = rows[f"{rate}: raftkv"], rows[f"{rate}: etcd"]
            rows[f"{rate}: ratio"] = {name: ours[name] / theirs[name] for name in _COMPARED | _TAILS if theirs[name]}
    columns = _COMPARED | _TAILS | costs.COLUMNS
    load = f"3 members, {round_trip_ms:g} ms apart; "
    load += f"medians of {repeats} runs of {seconds:g} s; latencies in ms; the last four columns are per call"
    return Result(
        {"load": load, "round_trip_ms": round_trip_ms, "rows": rows},
        [f"load: {load}", *costs.table("requests a second", columns, rows)],
    )


if __name__ == "__main__":
    main()
