"""Measure the rate of every kind of call in etcd's API, on three nodes of raftkv and of etcd in turns.

h2load sends the same bytes to both systems. Before and after each run, the benchmark makes the same call once with a
client that checks the response. The call `listing` reads 50,000 objects in pages of 500, like a Kubernetes API server,
and its figure is the number of complete listings per second. With `--beside`, the benchmark instead measures the 99th
percentile of puts, first without other requests, and then while a program lists all objects without a pause.
"""

from __future__ import annotations

import http.client
import json
import re
import statistics
import subprocess
import sys
import tempfile
import time
from base64 import b64encode
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Any, Final

import click

from benchmarks.harness import measure
from benchmarks.harness.runner import Result, against_option, benchmark, option
from benchmarks.harness.systems import note, running, turns
from benchmarks.loads.h2load import H2load, framed, parse_summary
from raftkv.cli.options import FiniteRange
from raftkv.net.blocking_channel import Channel
from raftkv.net.grpc_status import CallEnded, NotConnected
from raftkv.pb import paths, rpc_pb2

VALUE: Final = bytes(range(1, 101))
LARGE_VALUE: Final = bytes(100_000)
LEASE: Final = 4711
LEASE_TTL_S: Final = 3600
LISTED: Final = 50_000
LISTED_VALUE: Final = bytes(1000)
PAGE_KEYS: Final = 500
TIMEOUT_S: Final = 10.0
_FILL_KEYS: Final = 100

Range = rpc_pb2.RangeRequest
Put = rpc_pb2.PutRequest
Txn = rpc_pb2.TxnRequest
Op = rpc_pb2.RequestOp
Compare = rpc_pb2.Compare


@dataclass(frozen=True, slots=True)
class Call:
    """A request that h2load repeats, over gRPC or as JSON over HTTP/1.1."""

    path: str
    body: bytes
    is_json: bool = False


def _call(path: str, message: Any) -> Call:
    return Call(path, message.SerializeToString())


def _json(path: str, **fields: Any) -> Call:
    encoded = {name: b64encode(value).decode() if isinstance(value, bytes) else value for name, value in fields.items()}
    return Call(path, json.dumps(encoded).encode() if encoded else b"", is_json=True)


def _puts(count: int) -> list[Op]:
    return [Op(request_put=Put(key=b"txn/%03d" % number, value=VALUE)) for number in range(count)]


_COMPARE = Compare(key=b"one", target=Compare.CREATE, result=Compare.GREATER, create_revision=0)

CALLS: Final[dict[str, Call]] = {
    "count": _call(paths.RANGE, Range(key=b"many/", range_end=b"many0", count_only=True)),
    "limit-100": _call(paths.RANGE, Range(key=b"many/", range_end=b"many0", limit=100)),
    "range-2000": _call(paths.RANGE, Range(key=b"many/", range_end=b"many0")),
    "range-100": _call(paths.RANGE, Range(key=b"some/", range_end=b"some0")),
    "keys-only-100": _call(paths.RANGE, Range(key=b"some/", range_end=b"some0", keys_only=True)),
    "get": _call(paths.RANGE, Range(key=b"one")),
    "get-serializable": _call(paths.RANGE, Range(key=b"one", serializable=True)),
    "get-100KB": _call(paths.RANGE, Range(key=b"large")),
    "put": _call(paths.PUT, Put(key=b"put", value=VALUE)),
    "put-lease": _call(paths.PUT, Put(key=b"leased", value=VALUE, lease=LEASE)),
    "put-100KB": _call(paths.PUT, Put(key=b"put-large", value=LARGE_VALUE)),
    "delete-missing": _call(paths.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"none")),
    "compare-and-put": _call(paths.TXN, Txn(compare=[_COMPARE], success=_puts(1))),
    "txn-100-puts": _call(paths.TXN, Txn(success=_puts(100))),
    "txn-read-only": _call(paths.TXN, Txn(compare=[_COMPARE], success=[Op(request_range=Range(key=b"one"))])),
    "lease-grant": _call(paths.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(TTL=LEASE_TTL_S)),
    "lease-renewal": _call(paths.LEASE_KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=LEASE)),
    "lease-time-to-live": _call(paths.LEASE_TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=LEASE)),
    "member-list": _call(paths.MEMBER_LIST, rpc_pb2.MemberListRequest()),
    "status": _call(paths.STATUS, rpc_pb2.StatusRequest()),
    "json-put": _json("/v3/kv/put", key=b"put", value=VALUE),
    "json-get": _json("/v3/kv/range", key=b"one"),
    "health": _json("/health"),
}
LISTING: Final = "listing"


class CallError(Exception):
    """The server rejected a call, or h2load failed."""


def fill(endpoint: str, *, listed: int) -> None:
    """Write the keys that the benchmark's calls read. `listed` is the number of objects for the call `listing`."""
    puts = [Put(key=b"many/%04d" % number, value=VALUE) for number in range(2000)]
    puts += [Put(key=b"some/%04d" % number, value=VALUE) for number in range(100)]
    puts += [Put(key=b"one", value=VALUE), Put(key=b"large", value=LARGE_VALUE)]
    puts += [Put(key=b"listed/%06d" % number, value=LISTED_VALUE) for number in range(listed)]
    with closing(Channel(endpoint, None, timeout_s=TIMEOUT_S)) as channel:
        for at in range(0, len(puts), _FILL_KEYS):
            txn = Txn(success=[Op(request_put=put) for put in puts[at : at + _FILL_KEYS]])
            channel.ask(paths.TXN, txn.SerializeToString(), timeout_s=TIMEOUT_S)


def grant_lease(endpoint: str) -> None:
    check(endpoint, "grant", _call(paths.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=LEASE_TTL_S)))


def check(endpoint: str, name: str, call: Call) -> None:
    """Make the call once, and check the response.

    Raises:
        CallError: the server rejects the call.
    """
    if call.is_json:
        connection = http.client.HTTPConnection(endpoint, timeout=TIMEOUT_S)
        connection.request("POST" if call.body else "GET", call.path, call.body or None)
        answer = connection.getresponse()
        text = answer.read()
        connection.close()
        if answer.status != http.client.OK:
            raise CallError(f"{name}: HTTP status {answer.status}: {text!r}")
        return
    try:
        with closing(Channel(endpoint, None, timeout_s=TIMEOUT_S)) as channel:
            channel.ask(call.path, call.body, timeout_s=TIMEOUT_S)
    except (NotConnected, CallEnded) as error:
        raise CallError(f"{name}: {error}") from None


def calls_per_s(endpoint: str, name: str, *, connections: int, streams: int, seconds: float) -> float:
    """Return the number of calls per second that h2load reaches."""
    call = CALLS[name]
    check(endpoint, name, call)
    with tempfile.NamedTemporaryFile() as body:
        command = ["h2load", "-t", "1", "-c", str(connections), "-D", f"{round(seconds * 1000)}ms"]
        if call.is_json:
            command += ["--h1", "-m", "1", "-H", "content-type: application/json"]
        else:
            command += ["-m", str(streams), "-H", "content-type: application/grpc", "-H", "te: trailers"]
        if data := call.body if call.is_json else framed(call.body):
            body.write(data)
            body.flush()
            command += ["-d", body.name]
        done = subprocess.run(
            [*command, f"http://{endpoint}{call.path}"],
            capture_output=True,
            text=True,
            check=False,
            timeout=seconds + 60,
        )
    counts = parse_summary(done.stdout)
    check(endpoint, name, call)
    if counts.failed:
        raise CallError(f"{name}: {counts.failed} of {counts.succeeded + counts.failed} calls failed")
    return counts.succeeded / seconds


def listings_per_s(endpoint: str, *, listed: int) -> float:
    """Measure how long it takes to read all objects in pages, and return how many such listings fit into a second.

    All pages are read at the revision of the first page, as Kubernetes does.
    """
    with closing(Channel(endpoint, None, timeout_s=TIMEOUT_S)) as channel:

        def read(request: Range) -> rpc_pb2.RangeResponse:
            raw = channel.ask(paths.RANGE, request.SerializeToString(), timeout_s=TIMEOUT_S)
            return rpc_pb2.RangeResponse.FromString(raw)

        began = time.perf_counter()
        start, revision, found, more = b"listed/", 0, 0, True
        while more:
            page = read(Range(key=start, range_end=b"listed0", limit=PAGE_KEYS, revision=revision))
            if page.count != listed - found:
                raise CallError(f"{LISTING}: {page.count} objects are left, not {listed - found}")
            found += len(page.kvs)
            start, revision, more = page.kvs[-1].key + b"\0", revision or page.header.revision, page.more
        return 1 / (time.perf_counter() - began)


def put_p99_ms(endpoint: str, *, seconds: float) -> float:
    """Return the 99th percentile of the latency of puts that one client makes one after the other."""
    load = H2load(operation="put", connections=1, streams=1, seconds=seconds, warmup_s=0.5)
    return load.run([endpoint]).p99_ms


def put_p99_ms_beside_listings(endpoint: str, *, seconds: float) -> float:
    """Return the 99th percentile of the latency of puts while another program lists all objects without a pause."""
    command = [sys.executable, "-c", f"from {__spec__.name} import *; list_for_ever({endpoint!r})"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as reader:
        try:
            assert reader.stdout is not None, "asked for a pipe"
            reader.stdout.readline()  # Wait until the program has listed all objects once.
            return put_p99_ms(endpoint, seconds=seconds)
        finally:
            reader.kill()


def list_for_ever(endpoint: str) -> None:
    """List all objects again and again, and print a line after each listing."""
    while True:
        listings_per_s(endpoint, listed=LISTED)
        print("listed", flush=True)


def measure_all(
    systems: Sequence[str], names: Sequence[str], *, repeats: int, measured: Callable[[str, str], float], listed: int
) -> dict[str, dict[str, float]]:
    """Return the median number of calls per second for each kind of call and each system.

    The benchmark alternates between the systems, and starts new nodes each time.
    """
    rates: dict[str, dict[str, list[float]]] = {name: {system: [] for system in systems} for name in names}
    for turn, system in turns(systems, repeats):
        with running(system) as cluster:
            endpoints = measure.endpoints_leader_first(cluster)
            fill(endpoints[0], listed=listed if LISTING in names else 0)
            grant_lease(endpoints[0])
            for name in names:
                rate = measured(endpoints[0], name)
                rates[name][system].append(rate)
                note(f"{turn + 1}/{repeats} {system:<7} {name:<20} {rate:>10,.1f}/s")
    return {name: {system: statistics.median(found) for system, found in row.items()} for name, row in rates.items()}


def measure_beside(systems: Sequence[str], *, repeats: int, seconds: float) -> dict[str, dict[str, float]]:
    """Measure the 99th percentile of the latency of puts several times, and return the median for each system in
    milliseconds.
    """
    found: dict[str, list[tuple[float, float]]] = {system: [] for system in systems}
    for turn, system in turns(systems, repeats):
        with running(system) as cluster:
            endpoint = measure.endpoints_leader_first(cluster)[0]
            fill(endpoint, listed=LISTED)
            by_itself = put_p99_ms(endpoint, seconds=seconds)
            beside = put_p99_ms_beside_listings(endpoint, seconds=seconds)
            found[system].append((by_itself, beside))
            note(f"{turn + 1}/{repeats} {system:<7} p99 of puts {by_itself:.1f} ms, beside listings {beside:.1f} ms")
    return {
        what: {system: statistics.median(pair[place] for pair in pairs) for system, pairs in found.items()}
        for place, what in enumerate(("by itself", "beside listings"))
    }


def table(what: str, rows: dict[str, dict[str, float]]) -> list[str]:
    """Return the result as a Markdown table."""
    systems = list(next(iter(rows.values())))
    lines = [f"| {what} | {' | '.join(systems)} | ratio |"]
    lines += [f"|---|{'---:|' * (len(systems) + 1)}"]
    for name, row in rows.items():
        rates = " | ".join(f"{rate:,.0f}" if rate >= 100 else f"{rate:.2f}" for rate in row.values())
        ratio = f"{row['raftkv'] / row['etcd']:.2f}" if "etcd" in row else ""
        lines.append(f"| {name} | {rates} | {ratio} |")
    return lines


@benchmark("calls")
@against_option
@option(
    "--call",
    "names",
    multiple=True,
    type=click.Choice([*CALLS, LISTING]),
    default=[*CALLS, LISTING],
    help="Call to measure; you can repeat this flag.",
    show_default="all calls",
)
@option("--connections", default="50x4", help="Number of h2load's connections, and of streams on each connection.")
@option("--seconds", type=FiniteRange(0.5), default=2, help="Duration of the measurement of each call, in seconds.")
@option("--repeats", type=click.IntRange(1), default=3, help="Number of runs of each call on each system.")
@option("--beside", is_flag=True, help="Measure puts while another program lists objects, instead of calls.")
def main(
    systems: list[str], names: Sequence[str], connections: str, seconds: float, repeats: int, beside: bool
) -> Result:
    """Measure the calls per second of every kind, on the leader of three nodes.

    \b
    python -m benchmarks.calls --against etcd
    python -m benchmarks.calls --call count --call range-100
    python -m benchmarks.calls --against etcd --beside
    """  # noqa: D301 - click reads the \b
    if re.fullmatch(r"[1-9]\d*x[1-9]\d*", connections) is None:
        raise click.BadParameter(f"{connections!r} is not like 50x4", param_hint="--connections")
    clients, streams = map(int, connections.split("x"))

    def measured(endpoint: str, name: str) -> float:
        if name == LISTING:
            return listings_per_s(endpoint, listed=LISTED)
        return calls_per_s(endpoint, name, connections=clients, streams=streams, seconds=seconds)

    try:
        if beside:
            rows = measure_beside(systems, repeats=repeats, seconds=seconds)
        else:
            rows = measure_all(systems, names, repeats=repeats, measured=measured, listed=LISTED)
    except CallError as error:
        raise click.ClickException(str(error)) from None
    load = f"the leader of 3 nodes; medians of {repeats} runs of {seconds:g} s; {connections} connections x streams"
    what = "99th percentile of puts, ms" if beside else "calls per second"
    return Result({"load": load, "what": what, "rows": rows}, [f"load: {load}", "", *table(what, rows)])


if __name__ == "__main__":
    main()
