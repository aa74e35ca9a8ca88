"""Measure the peak memory of three members under a memory limit, while clients ask for far more.

The cluster has users, and a prefix with more data than the limit. At each member, another user holds a lock. At the
first one, that user also has a watch and writes. After each load, it reads 40 % of the limit in one range.
Each member runs in a cgroup of its own, below that of this process, if the kernel allows it. Otherwise, raftkv only
assumes the limit, and a member is killed when its private memory passes it.
"""

from __future__ import annotations

import gzip
import os
import re
import resource
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import asdict, dataclass
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Final

import click
import grpc

import raftkv
from benchmarks.harness.known_failures import Failure
from benchmarks.harness.release import release_command
from benchmarks.harness.runner import Result, benchmark, fields, option
from benchmarks.harness.systems import COMMANDS, QUOTA_BYTES, note
from raftkv.cli.options import FiniteRange
from raftkv.errors import RaftkvError, RequestError
from raftkv.lab.cluster import LocalCluster
from raftkv.net.caller import Caller, Timeouts
from raftkv.net.grpc_messages import framed, prefix
from raftkv.net.http2 import frames
from raftkv.pb import election_pb2, paths, rpc_pb2
from tests.rigs.memory_loads import (
    OPTIONS,
    WAIT_S,
    Target,
    as_json,
    enable_users,
    keep_reading,
    logged_in,
    serve_with_limit,
    under,
)
from tests.rigs.scratch import scratch_directory

VALUE: Final = bytes(1_000_000)
DATA_SHARE: Final = 1.1
"""The data as a multiple of the limit."""
ORDINARY_SHARE: Final = 0.4
BYSTANDER: Final = "bystander"
JSON_VALUES: Final = 150
TTL_S: Final = 5
HOLD_S: Final = 3.0
"""Time for which stalled clients stay."""
RECOVERY_S: Final = 10
POLL_S: Final = 0.01
PROBE_EVERY_S: Final = 0.2
CGROUPS: Final = Path("/sys/fs/cgroup")


@dataclass(frozen=True)
class Site:
    """The cluster, root's token, and the factor for the numbers of clients."""

    cluster: LocalCluster
    token: str
    scale: float

    @property
    def first(self) -> Target:
        return Target(self.cluster.endpoint("n1"), self.token)

    def count(self, usual: int) -> int:
        return max(1, round(usual * self.scale))

    def hold(self, part: float = 1.0) -> None:
        time.sleep(part * HOLD_S * min(1.0, self.scale))

    def client(self, *names: str, user: str = "root") -> raftkv.Client:
        endpoints = [self.cluster.endpoint(name) for name in names or self.cluster.names]
        return raftkv.connect(endpoints, user=user, password="secret", timeout=WAIT_S / 2)


Statuses = Counter[str]


def _status(work: Callable[[], object]) -> Statuses:
    try:
        work()
    except RequestError as error:
        return Counter([error.code.name])
    return Counter(["OK"])


def _put_large(site: Site, start: str, count: int) -> Statuses:
    with site.client() as kv:
        return sum((_status(lambda at=at: kv.put(f"{start}{at}", VALUE)) for at in range(count)), Counter())  # type: ignore[misc]


def large_range(site: Site) -> Statuses:
    """As etcdctl does, it tries the next member if one is unavailable."""
    with Caller(list(site.cluster.endpoints.values()), Timeouts(dial_s=2, call_s=WAIT_S), token=site.token) as caller:
        return _status(lambda: caller.call(paths.RANGE, **under(b"big/")))


def sorted_range(site: Site) -> Statuses:
    request = rpc_pb2.RangeRequest(**under(b"big/"), sort_target="VALUE", sort_order="ASCEND", keys_only=True)
    return site.first.at_once(paths.RANGE, [request], calls=1)


def json_range(site: Site) -> Statuses:
    body = as_json(key=b"big/", range_end=b"big/%06d" % JSON_VALUES)
    try:
        status, _ = site.first.post("/v3/kv/range", body)
    except OSError:
        return Counter(["UNAVAILABLE"])
    return Counter([{200: "OK", 429: "RESOURCE_EXHAUSTED"}.get(status, str(status))])


def unread_watches(site: Site) -> Statuses:
    with ExitStack() as stack:
        for _ in range(site.count(1200)):
            site.first.watch_without_reading(stack, b"watched/")
        time.sleep(1)
        found = _put_large(site, "watched/", 5)
        site.hold()
        return found


def unread_json_watches(site: Site) -> Statuses:
    with ExitStack() as stack:
        for _ in range(site.count(300)):
            site.first.post_without_reading(stack, "/v3/watch", b'{"create_request":%b}' % as_json(**under(b"json/")))
        time.sleep(1)
        found = _put_large(site, "json/", 5)
        site.hold()
        return found


def unread_gets(site: Site) -> Statuses:
    with ExitStack() as stack:
        for at in range(site.count(100)):
            request = rpc_pb2.RangeRequest(key=b"big/%06d" % (at % 10)).SerializeToString()
            site.first.call_without_reading(stack, paths.RANGE, framed(request), calls=10)
        site.hold()
        return Counter()


def large_puts(site: Site, target: Target | None = None) -> Statuses:
    request = rpc_pb2.PutRequest(key=b"put", value=bytes(1_400_000))
    return (target or site.first).at_once(paths.PUT, [request], calls=site.count(900))


def large_puts_without_login(site: Site) -> Statuses:
    return large_puts(site, Target(site.first.endpoint))


def stalled_uploads(site: Site) -> Statuses:
    """Half of them have a login."""
    body = as_json(key=b"stalled", value=bytes(1_500_000))
    with ExitStack() as stack:
        for at in range(site.count(600)):
            target = site.first if at % 2 else Target(site.first.endpoint)
            target.post_without_reading(stack, "/v3/kv/put", body, missing_bytes=10)
        site.hold()
        return Counter()


def _left_open(
    site: Site, target: Target, path: str, body: bytes, *, connections: int, calls: int, is_whole: bool = False
) -> Statuses:
    with ExitStack() as stack:
        for _ in range(connections):
            target.call_without_reading(stack, path, body, calls=calls, is_whole=is_whole)
        site.hold()
    return Counter()


def _watch_of(key: bytes) -> bytes:
    return framed(rpc_pb2.WatchRequest(create_request={"key": key}).SerializeToString())


def refused_watches(site: Site) -> Statuses:
    stranger = Target(site.first.endpoint)
    return _left_open(site, stranger, paths.WATCH, _watch_of(VALUE), connections=site.count(450), calls=1)


def long_watch_keys(site: Site) -> Statuses:
    return _left_open(site, site.first, paths.WATCH, _watch_of(VALUE), connections=site.count(28), calls=19)


def many_watches(site: Site) -> Statuses:
    body = b"".join(_watch_of(b"many/%d" % at) for at in range(20_000))
    with ExitStack() as stack:
        for _ in range(site.count(18)):
            keep_reading(stack, site.first.call_without_reading(stack, paths.WATCH, body, is_whole=False))
            site.hold(1 / 4)
        site.hold()
    return Counter()


def streams_without_login(site: Site) -> Statuses:
    stranger = Target(site.first.endpoint)
    return _left_open(site, stranger, paths.WATCH, b"", connections=site.count(20), calls=2500)


def unfinished_frames(site: Site) -> Statuses:
    frame = frames.frame(frames.DATA, 0, 1, bytes(250_000))
    with ExitStack() as stack:
        for _ in range(site.count(1500)):
            with suppress(ConnectionError):
                site.first.connect(stack).sendall(frames.PREFACE + frames.settings({}) + frame[:-1])
        site.hold()
    return Counter()


def unread_small_gets(site: Site) -> Statuses:
    with site.client() as kv:
        kv.put("small", bytes(30_000))
    body = framed(rpc_pb2.RangeRequest(key=b"small").SerializeToString())
    return _left_open(site, site.first, paths.RANGE, body, connections=site.count(450), calls=60, is_whole=True)


def observers(site: Site) -> Statuses:
    with site.first.caller() as caller:
        caller.call(paths.CAMPAIGN, name=b"election/%d" % (name := time.time_ns()), value=VALUE[:700_000])
    body = framed(election_pb2.LeaderRequest(name=b"election/%d" % name).SerializeToString())
    return _left_open(site, site.first, paths.OBSERVE, body, connections=site.count(400), calls=1, is_whole=True)


def compressed_puts(site: Site) -> Statuses:
    """Half of them have no login. All are refused, because they have no key."""
    packed = gzip.compress(rpc_pb2.PutRequest(value=bytes(1_500_000)).SerializeToString())
    with ExitStack() as stack:
        for target in (site.first, Target(site.first.endpoint)):
            body = prefix.pack(1, len(packed)) + packed
            target.call_without_reading(stack, paths.PUT, body, calls=site.count(3000), is_gzip=True)
        site.hold()
    return Counter()


def empty_comparisons(site: Site) -> Statuses:
    request = rpc_pb2.TxnRequest.FromString(b"\x0a\x00" * 750_000)
    statuses = site.first.at_once(paths.TXN, [request], calls=site.count(24))
    statuses["RESOURCE_EXHAUSTED"] += statuses.pop("INVALID_ARGUMENT", 0)
    return statuses


def failed_swaps(site: Site) -> Statuses:
    """Their other branch reads a value, as in Kubernetes."""
    key = b"big/000000"
    request = rpc_pb2.TxnRequest(
        compare=[{"key": key, "target": "MOD", "mod_revision": 1}],
        success=[{"request_put": {"key": key}}],
        failure=[{"request_range": {"key": key}}],
    )
    return site.first.at_once(paths.TXN, [request], calls=site.count(500))


def writes_that_read(site: Site) -> Statuses:
    read = {"request_range": {"key": b"big/", "range_end": b"big/%06d" % 15}}
    request = rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"put"}}, read])
    return site.first.at_once(paths.TXN, [request], calls=site.count(100))


def watched_deletion(site: Site) -> Statuses:
    """It deletes the data, so it comes last."""
    with site.client() as kv, kv.watch(prefix="big/", previous=True) as watch:
        kv.delete(prefix="big/")
        return _status(lambda: watch.next(timeout=WAIT_S / 2))


def all_at_once(site: Site) -> Statuses:
    loads = [load for load in LOADS.values() if load not in (all_at_once, watched_deletion)]
    with ThreadPoolExecutor(len(loads) + 1) as pool:
        running = [pool.submit(_unless_refused, load, site) for load in loads]
        running.append(pool.submit(_watch_history, site))
        return sum((one.result() for one in running), Counter())


def _unless_refused(load: Callable[[Site], Statuses], site: Site) -> Statuses:
    """Beside the others, a load can fail while it prepares its data."""
    try:
        return load(site)
    except RequestError as error:
        return Counter([error.code.name])


def _watch_history(site: Site) -> Statuses:
    with site.client("n1") as kv, kv.watch(prefix="big/", revision=1, previous=True) as watch:
        return _status(lambda: watch.next(timeout=WAIT_S / 2))


LOADS: Final[dict[str, Callable[[Site], Statuses]]] = {
    load.__name__.replace("_", "-"): load
    for load in (
        *(large_range, sorted_range, json_range, unread_watches, unread_json_watches, unread_gets, large_puts),
        *(large_puts_without_login, stalled_uploads, refused_watches, long_watch_keys, many_watches),
        *(streams_without_login, unfinished_frames, unread_small_gets, observers, compressed_puts, empty_comparisons),
        *(failed_swaps, writes_that_read, all_at_once, watched_deletion),
    )
}


@dataclass(frozen=True)
class Run:
    """`peak_mib` is the private memory of the largest member. `refused` and `failed` count calls. `silent_s` is the
    longest time for which the liveness probes of the first member have failed. `slowest_put_s` and `lost_watches` are the
    bystander's. `is_recovered`: the member has served the ordinary range afterwards.
    """

    peak_mib: int
    ended_members: int
    lost_locks: int
    lost_watches: int
    elections: int
    closed_connections: int
    slowest_put_s: float
    is_recovered: bool
    served: int
    refused: int
    failed: int
    silent_s: float
    seconds: float


def private_bytes(pid: int) -> int:
    """Return the memory that the kernel cannot free; 0 after the end of the process."""
    with suppress(OSError):
        status = Path(f"/proc/{pid}/status").read_text()
        return sum(int(kib) << 10 for kib in re.findall(r"^Rss(?:Anon|Shmem):\s+(\d+)", status, re.MULTILINE))
    return 0


def new_cgroup(name: str, limit_bytes: int, stack: ExitStack) -> Path | None:
    """Create a cgroup below that of this process, and remove it with the stack; None if that is not allowed."""
    own = {line.split(":")[1]: line.split(":")[2] for line in Path("/proc/self/cgroup").read_text().splitlines()}
    parent = CGROUPS / f"memory{own['memory']}" if "memory" in own else CGROUPS / own.get("", "/")[1:]
    directory = parent / f"raftkv-benchmark-{os.getpid()}-{name}"
    try:
        directory.mkdir()
        stack.callback(directory.rmdir)
        with (directory / ("memory.limit_in_bytes" if "memory" in own else "memory.max")).open("r+") as file:
            file.write(str(limit_bytes))
    except OSError:
        return None
    return directory


@contextmanager
def limited_cluster(
    command: Sequence[str], limit_bytes: int, *, may_use_cgroups: bool
) -> Iterator[tuple[LocalCluster, bool]]:
    """Yield a running cluster, and whether the kernel enforces its limit."""
    with ExitStack() as stack:
        groups = [new_cgroup(name, limit_bytes, stack) for name in ("n1", "n2", "n3")] if may_use_cgroups else [None]
        flags = ["--quota-backend-bytes", str(QUOTA_BYTES)]
        cluster = LocalCluster.temporary(command=command, flags=flags, proxy=False, parent=scratch_directory())
        stack.enter_context(cluster)
        for at, name in enumerate(cluster.names):
            if all(groups):
                cluster.use_command(
                    name, ("sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', str(groups[at]), *command)
                )
            elif command == COMMANDS["raftkv"]:
                cluster.use_command(name, serve_with_limit(limit_bytes))
        cluster.up()
        yield cluster, all(groups)


def prepare(cluster: LocalCluster, value_count: int) -> None:
    """Store the data, and enable authentication."""
    with Caller(list(cluster.endpoints.values()), Timeouts(dial_s=WAIT_S, call_s=WAIT_S)) as caller:
        for at in range(value_count):
            caller.call(paths.PUT, key=b"big/%06d" % at, value=VALUE)
    enable_users(Target(cluster.endpoint("n1")), BYSTANDER)


def log_in(cluster: LocalCluster) -> str:
    """Return a new token of root. Those of etcd end when a member restarts."""
    return logged_in(Target(cluster.endpoint("n1")), "root").token


def _hold_lock(site: Site, name: str, stack: ExitStack) -> Callable[[], bool]:
    """Return a function that tells whether the lock was lost."""
    kv = stack.enter_context(site.client(name, user=BYSTANDER))
    stack.enter_context(suppress(RequestError))
    return stack.enter_context(kv.lock(f"lock/{time.time_ns()}", ttl=TTL_S)).lost.is_set


def _hold_watch(bystander: Target, stack: ExitStack) -> Callable[[], bool]:
    """Return a function that tells whether the stream has ended. Unlike a client, it does not resume."""
    channel = stack.enter_context(grpc.insecure_channel(bystander.endpoint, options=OPTIONS))
    request = rpc_pb2.WatchRequest(create_request={"key": b"quiet"}).SerializeToString()
    responses = channel.stream_stream(paths.WATCH)(iter([request]), metadata=bystander.metadata)
    next(responses)
    return responses.done


def _counts(target: Target) -> tuple[int, int]:
    """Return the term, and the connections that were closed for lack of memory. Only raftkv counts those."""
    with target.caller() as caller:
        term = caller.call(paths.STATUS).raftTerm
    return term, int(target.metric("raftkv_client_memory_closed_connections_total", is_optional=True))


def _is_recovered(bystander: Target, value_count: int) -> bool:
    request = rpc_pb2.RangeRequest(key=b"big/", range_end=b"big/%06d" % value_count)
    for _ in range(RECOVERY_S):
        if bystander.at_once(paths.RANGE, [request], calls=1, connections=1) == {"OK": 1}:
            return True
        time.sleep(1)
    return False


def measure(site: Site, load: Callable[[Site], Statuses], limit_bytes: int, *, is_enforced: bool) -> Run:
    cluster, peak_bytes, is_over = site.cluster, 0, threading.Event()
    pids = {name: cluster.pid(name) or 0 for name in cluster.names}

    def sample() -> None:
        nonlocal peak_bytes
        while not is_over.wait(POLL_S):
            for name, pid in pids.items():
                size = private_bytes(pid)
                peak_bytes = max(peak_bytes, size)
                if size > limit_bytes and not is_enforced:
                    cluster.kill(name)

    def probe() -> float:
        longest_s, answered_at = 0.0, time.monotonic()
        while not is_over.wait(PROBE_EVERY_S):
            with (
                suppress(OSError, HTTPException),
                closing(HTTPConnection(site.first.endpoint, timeout=1)) as connection,
            ):
                connection.request("GET", "/livez")
                if connection.getresponse().status == HTTPStatus.OK:
                    answered_at = time.monotonic()
            longest_s = max(longest_s, time.monotonic() - answered_at)
        return longest_s

    def write(caller: Caller) -> float:
        slowest_s = 0.0
        while not is_over.wait(PROBE_EVERY_S):
            began = time.monotonic()
            status = _status(lambda: caller.call(paths.PUT, key=b"bystander"))
            slowest_s = max(slowest_s, time.monotonic() - began if "OK" in status else WAIT_S)
        return slowest_s

    bystander = logged_in(site.first, BYSTANDER)
    before = _counts(bystander)
    with ExitStack() as stack, ThreadPoolExecutor(3) as pool:
        has_lost_watch = _hold_watch(bystander, stack)
        writing = pool.submit(write, stack.enter_context(bystander.caller()))
        locks = [_hold_lock(site, name, stack) for name in pids]
        sampling, probing, began = pool.submit(sample), pool.submit(probe), time.monotonic()
        try:
            statuses = load(site)
        except (RequestError, OSError) as error:
            statuses = Counter([type(error).__name__])
        finally:
            is_over.set()
        sampling.result()
        seconds = round(time.monotonic() - began, 1)
        ended = [name for name, pid in pids.items() if not private_bytes(pid)]
        time.sleep(TTL_S if ended else 0)
        lost_count = sum(is_lost() for is_lost in locks)
        lost_watches = int(has_lost_watch())
        if ended:
            cluster.start(ended)
    bystander = logged_in(site.first, BYSTANDER)
    is_recovered = _is_recovered(bystander, int(ORDINARY_SHARE * limit_bytes / len(VALUE)))
    elections, closed_count = (max(0, now - then) for now, then in zip(_counts(bystander), before, strict=True))
    served, refused = statuses.pop("OK", 0), statuses.pop("RESOURCE_EXHAUSTED", 0)
    if statuses:
        note(f"  other statuses: {dict(statuses)}")
    return Run(
        peak_mib=peak_bytes >> 20,
        ended_members=len(ended),
        lost_locks=lost_count,
        lost_watches=lost_watches,
        elections=elections,
        closed_connections=closed_count,
        slowest_put_s=round(writing.result(), 2),
        is_recovered=is_recovered,
        served=served,
        refused=refused,
        failed=statuses.total(),
        silent_s=round(probing.result(), 1),
        seconds=seconds,
    )


def failures_of(load: str, run: Run | None) -> list[Failure]:
    """`run` is None if the cluster could not be used for this load."""
    if run is None:
        return [Failure(load, "not_measured", 1)]
    counts = {
        "ended_members": run.ended_members,
        "lost_locks": run.lost_locks,
        "not_recovered": int(not run.is_recovered),
    }
    return [Failure(load, figure, count) for figure, count in counts.items() if count]


@benchmark("memory")
@option("--column", "systems", type=click.Choice(["raftkv", "release", "etcd"]), multiple=True, default=["raftkv"])
@option("--load", "loads", type=click.Choice(list(LOADS)), multiple=True, default=list(LOADS))
@option("--limit", "limit_mib", type=click.IntRange(128), default=256, help="Memory limit of each member, in MiB.")
@option("--values", type=click.IntRange(10), default=None, help="Values of 1 MB. By default, more than the limit.")
@option("--clients", type=FiniteRange(0), default=1.0, help="Factor for the number of clients in each load.")
@option("--cgroups/--no-cgroups", default=True, help="Whether to let the kernel enforce the limit, if it can.")
def main(
    systems: Sequence[str], loads: Sequence[str], limit_mib: int, values: int | None, clients: float, cgroups: bool
) -> Result:
    """Measure the peak memory, refusals and lost locks while clients ask for more than the memory limit.

    \b
    python -m benchmarks.memory --column raftkv --column etcd
    python -m benchmarks.memory --limit 1024 --load all-at-once --clients 10
    """  # noqa: D301 - click reads the \b
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    limit_bytes = limit_mib << 20
    runs: dict[str, dict[str, Run]] = {load: {} for load in LOADS if load in loads}
    lines = []
    for system in systems:
        with ExitStack() as stack:
            command = stack.enter_context(release_command()) if system == "release" else COMMANDS[system]
            cluster, is_enforced = stack.enter_context(limited_cluster(command, limit_bytes, may_use_cgroups=cgroups))
            lines.append(f"{system}: the limit is {'that of a cgroup' if is_enforced else 'checked by sampling'}")
            try:
                prepare(cluster, values or int(DATA_SHARE * limit_bytes / len(VALUE)))
            except RequestError as error:
                lines.append(f"{system}: the data could not be stored under this limit: {error}")
                continue
            for load, row in runs.items():
                try:
                    site = Site(cluster, log_in(cluster), clients)
                    row[system] = measure(site, LOADS[load], limit_bytes, is_enforced=is_enforced)
                except RaftkvError as error:
                    lines.append(f"{system}: the cluster did not recover for {load}: {error}")
                    break
                note(f"{load}, {system}: {fields(asdict(row[system]))}")
    lines += [f"{load}, {system}: {fields(asdict(run))}" for load, row in runs.items() for system, run in row.items()]
    ours = {load: row.get("raftkv") for load, row in runs.items() if "raftkv" in systems}
    failures = [failure for load, run in ours.items() for failure in failures_of(load, run)]
    return Result({"runs": runs}, lines, failures=failures)


if __name__ == "__main__":
    main()
