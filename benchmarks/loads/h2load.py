"""Make unary calls with h2load, the load generator in C from Debian's nghttp2-client.

h2load needs less processor time than other load generators, which matters because it shares the host with the nodes.
h2load sends the same request again and again: a file with gRPC's prefix of five bytes, and the message. h2load counts
responses with HTTP status 200, but gRPC also returns this status for calls that it rejects. To detect rejected calls,
the benchmark checks two things after each run. Every put must have created a revision, and a separate call with the
same bytes must return gRPC status 0.
"""

from __future__ import annotations

import os
import re
import shutil
import struct
import subprocess
import tempfile
from collections.abc import Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from benchmarks.loads.load import VALUE_BYTES, Seen, latencies_ms
from benchmarks.loads.stores import key_of
from raftkv.lab.drill.measuring import longest_outage
from raftkv.net.blocking_channel import Channel
from raftkv.net.client_tls import ClientTls
from raftkv.net.grpc_status import CallEnded, NotConnected
from raftkv.pb import rpc_pb2

OPERATIONS = ("put", "get", "get-serializable")
COMBINATIONS = ((1, 1), (64, 1), (64, 4), (100, 10))
_HEADERS = ("content-type: application/grpc", "te: trailers")
_GRACE_S = 60.0
_REQUESTS = re.compile(
    r"^requests: \d+ total, \d+ started, \d+ done, (\d+) succeeded, (\d+) failed, \d+ errored, \d+ timeout", re.M
)


class H2loadError(Exception):
    """h2load cannot run, or the server rejected calls that h2load counted as successful."""


@dataclass(frozen=True, kw_only=True)
class Counts:
    """The numbers of requests in h2load's summary, without those that were in progress when h2load stopped."""

    succeeded: int
    failed: int


@dataclass(frozen=True, kw_only=True)
class H2load:
    """One run of h2load."""

    operation: str
    connections: int
    streams: int
    seconds: float
    warmup_s: float
    tls: ClientTls | None = None

    def run(self, endpoints: Sequence[str]) -> Seen:
        """Send requests to the first endpoint. With several endpoints, h2load distributes its connections over all of
        them.

        Raises:
            H2loadError: h2load is not installed or fails, or the server rejects the call.
        """
        if shutil.which("h2load") is None:
            raise H2loadError("no h2load on the PATH (Debian: apt install nghttp2-client)")
        method, message = request_of(self.operation)
        self._probe(endpoints[0], method, message)
        warm, _, _ = self._load(endpoints, method, message, self.warmup_s) if self.warmup_s else ([], [], 0.0)
        counts, requests, cpu_s = self._load(endpoints, method, message, self.seconds)
        self._probe(endpoints[0], method, message)
        seen = self._seen(counts, requests, cpu_s)
        if self.operation == "put":
            # The number of writes includes the calls of `_probe` before and after the run.
            seen.writes_in_all = sum(count.succeeded for count in [*warm, *counts]) + 2
            # h2load does not count requests that were in progress when it stopped. If h2load stops during a request,
            # the outcome of this request is unknown.
            seen.failed_in_all = 2 * self.connections * self.streams + sum(count.failed for count in [*warm, *counts])
        return seen

    def _load(
        self, endpoints: Sequence[str], method: str, message: bytes, seconds: float
    ) -> tuple[list[Counts], list[tuple[float, float]], float]:
        """Run h2load, and return its counts, its log, and the processor time that it used."""
        used_before = os.times()
        with tempfile.TemporaryDirectory(prefix="raftkv-h2load-") as directory:
            body = Path(directory) / "body"
            body.write_bytes(framed(message))
            shares = [share for share in shares_of(self.connections, len(endpoints)) if share]
            logs = [Path(directory) / f"log{number}" for number in range(len(shares))]
            children: list[subprocess.Popen[str]] = []
            try:
                for endpoint, share, log in zip(endpoints, shares, logs, strict=False):
                    children.append(self._start(f"{_url(endpoint)}{method}", share, seconds, body, log))
                counts = [_ended(child, seconds + _GRACE_S) for child in children]
            finally:
                for child in children:
                    child.kill()
                    child.wait()
            requests = [request for log in logs for request in parse_log(log.read_text().splitlines())]
        used = os.times()
        cpu_s = used.children_user + used.children_system - used_before.children_user - used_before.children_system
        return counts, requests, cpu_s

    def _start(self, url: str, connections: int, seconds: float, body: Path, log: Path) -> subprocess.Popen[str]:
        headers = [word for header in _HEADERS for word in ("-H", header)]
        command = ["h2load", "-t", "1", "-c", str(connections), "-m", str(self.streams), "-d", str(body), *headers]
        command += ["-D", f"{round(seconds * 1000)}ms", f"--log-file={log}", url]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def _seen(self, counts: Sequence[Counts], requests: Sequence[tuple[float, float]], cpu_s: float) -> Seen:
        ends = sorted(start + latency for start, latency in requests)
        since, until = (ends[0], ends[-1]) if ends else (0.0, self.seconds)
        failed = sum(count.failed for count in counts)
        seen = Seen(
            seconds=self.seconds,
            done=sum(count.succeeded for count in counts),
            errors={"not answered with HTTP status 200": failed} if failed else {},
            longest_gap_ms=longest_outage(ends, since=since, until=until).seconds * 1000,
            load_cpu_s=cpu_s,
        )
        for name, value in latencies_ms([latency for _, latency in requests]).items():
            setattr(seen, name, value)
        return seen

    def _probe(self, endpoint: str, method: str, message: bytes) -> None:
        """Make one call with the same bytes as h2load, and check its gRPC status."""
        try:
            with closing(Channel(endpoint, self.tls, timeout_s=10.0)) as channel:
                channel.ask(method, message, timeout_s=10.0)
        except (NotConnected, CallEnded) as error:
            raise H2loadError(f"{method} is refused: {error}") from None


def _url(endpoint: str) -> str:
    return endpoint if endpoint.startswith("https://") else f"http://{endpoint}"


def request_of(operation: str) -> tuple[str, bytes]:
    """Return the gRPC method of an operation and its request message, which always contains the same key."""
    match operation:
        case "put":
            put = rpc_pb2.PutRequest(key=key_of(0), value=os.urandom(VALUE_BYTES))
            return "/etcdserverpb.KV/Put", put.SerializeToString()
        case "get" | "get-serializable":
            read = rpc_pb2.RangeRequest(key=key_of(0), serializable=operation == "get-serializable")
            return "/etcdserverpb.KV/Range", read.SerializeToString()
    raise AssertionError(f"h2load does no {operation}")


def framed(message: bytes) -> bytes:
    """Return a message with the prefix that gRPC adds: a flag for compression, and the length in four bytes."""
    return struct.pack(">BI", 0, len(message)) + message


def shares_of(connections: int, endpoints: int) -> list[int]:
    """Distribute connections over endpoints, and return the number of connections for each endpoint."""
    return [connections // endpoints + (number < connections % endpoints) for number in range(endpoints)]


def parse_summary(text: str) -> Counts:
    """Read the counts from the summary that h2load prints at its end.

    Raises:
        H2loadError: the text contains no summary.
    """
    found = _REQUESTS.search(text)
    if found is None:
        raise H2loadError(f"h2load did not end well: {' '.join(text.split())[-300:]}")
    return Counts(succeeded=int(found[1]), failed=int(found[2]))


def parse_log(lines: Iterable[str]) -> list[tuple[float, float]]:
    """Return the start and duration of every successful request in seconds, from the columns of h2load's log."""
    found = []
    for line in lines:
        start, status, duration = line.split("\t")
        if status == "200":
            found.append((int(start) / 1e6, int(duration) / 1e6))
    return found


def _ended(child: subprocess.Popen[str], seconds: float) -> Counts:
    try:
        text, _ = child.communicate(timeout=seconds)
    except subprocess.TimeoutExpired:
        raise H2loadError(f"h2load is still there after {seconds:g} s") from None
    return parse_summary(text)
