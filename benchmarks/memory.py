"""Measure the peak memory of three members under a memory limit, while clients ask for far more.

The cluster has users, and a prefix with more data than the limit. At each member, a Python client holds a lock.
Each member runs in a cgroup of its own, below that of this process, if the kernel allows it. Otherwise, raftkv only
assumes the limit, and a member is killed when its private memory passes it.
"""

from __future__ import annotations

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

import raftkv
from benchmarks.harness.release import release_command
from benchmarks.harness.runner import Result, benchmark, fields, option
from benchmarks.harness.systems import COMMANDS, QUOTA_BYTES, note
from raftkv.cli.options import FiniteRange
from raftkv.errors import RaftkvError, RequestError
from raftkv.lab.cluster import LocalCluster
from raftkv.net.caller import Caller, Timeouts
from raftkv.net.grpc_messages import framed
from raftkv.pb import paths, rpc_pb2
from tests.rigs.memory_loads import WAIT_S, Target, as_json, serve_with_limit, under
from tests.rigs.scratch import scratch_directory

VALUE: Final = bytes(1_000_000)
DATA_SHARE: Final = 1.1
"""The data as a multiple of the limit."""
JSON_VALUES: Final = 150
TTL_S: Final = 5
HOLD_S: Final = 3.0
"""Time for which stalled clients stay."""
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

    def client(self, *names: str) -> raftkv.Client:
        endpoints = [self.cluster.endpoint(name) for name in names or self.cluster.names]
        return raftkv.connect(endpoints, user="root", password="secret", timeout=WAIT_S / 2)


Statuses = Counter[str]


def _status(work: Callable[[], object]) -> Statuses:
    try:
        work()
    except RequestError as error:
        return Counter([error.code.name])
    return Counter(["OK"])


def _put_large(site: Site, prefix: str, count: int) -> Statuses:
    with site.client() as kv:
        return sum((_status(lambda at=at: kv.put(f"{prefix}{at}", VALUE)) for at in range(count)), Counter())  # type: ignore[misc]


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
        time.sleep(HOLD_S)
        return found


def unread_json_watches(site: Site) -> Statuses:
    with ExitStack() as stack:
        for _ in range(site.count(300)):
            site.first.post_without_reading(stack, "/v3/watch", b'{"create_request":%b}' % as_json(**under(b"json/")))
        time.sleep(1)
        found = _put_large(site, "json/", 5)
        time.sleep(HOLD_S)
        return found


def unread_gets(site: Site) -> Statuses:
    with ExitStack() as stack:
        for at in range(site.count(100)):
            request = rpc_pb2.RangeRequest(key=b"big/%06d" % (at % 10)).SerializeToString()
            site.first.call_without_reading(stack, paths.RANGE, framed(request), calls=10)
        time.sleep(HOLD_S)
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
        time.sleep(HOLD_S)
        return Counter()


def watched_deletion(site: Site) -> Statuses:
    """It deletes the data, so it comes last."""
    with site.client() as kv, kv.watch(prefix="big/", previous=True) as watch:
        kv.delete(prefix="big/")
        return _status(lambda: watch.next(timeout=WAIT_S / 2))


def all_at_once(site: Site) -> Statuses:
    loads = [load for load in LOADS.values() if load not in (all_at_once, watched_deletion)]
    with ThreadPoolExecutor(len(loads) + 1) as pool:
        running = [pool.submit(load, site) for load in loads]
        running.append(pool.submit(_watch_history, site))
        return sum((one.result() for one in running), Counter())


def _watch_history(site: Site) -> Statuses:
    with site.client("n1") as kv, kv.watch(prefix="big/", revision=1, previous=True) as watch:
        return _status(lambda: watch.next(timeout=WAIT_S / 2))


LOADS: Final[dict[str, Callable[[Site], Statuses]]] = {
    load.__name__.replace("_", "-"): load
    for load in (
        *(large_range, sorted_range, json_range, unread_watches, unread_json_watches, unread_gets, large_puts),
        *(large_puts_without_login, stalled_uploads, all_at_once, watched_deletion),
    )
}


@dataclass(frozen=True)
class Run:
    """`peak_mib` is the private memory of the largest member. `refused` and `failed` count calls. `silent_s` is the
    longest time for which the liveness probes of the first member have failed.
    """

    peak_mib: int
    ended_members: int
    lost_locks: int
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
        caller.call(paths.USER_ADD, name="root", password="secret")
        caller.call(paths.ROLE_ADD, name="root")
        caller.call(paths.USER_GRANT_ROLE, user="root", role="root")
        caller.call(paths.AUTH_ENABLE)


def log_in(cluster: LocalCluster) -> str:
    """Return a new token of root. Those of etcd end when a member restarts."""
    with Caller([cluster.endpoint("n1")], Timeouts(dial_s=WAIT_S, call_s=WAIT_S)) as caller:
        return str(caller.call(paths.AUTHENTICATE, name="root", password="secret").token)


def _hold_lock(site: Site, name: str, stack: ExitStack) -> Callable[[], bool]:
    """Return a function that tells whether the lock was lost."""
    kv = stack.enter_context(site.client(name))
    stack.enter_context(suppress(RequestError))
    return stack.enter_context(kv.lock(f"lock/{time.time_ns()}", ttl=TTL_S)).lost.is_set


def measure(site: Site, load: Callable[[Site], Statuses], killed_above: float) -> Run:
    cluster, peak_bytes, is_over = site.cluster, 0, threading.Event()
    pids = {name: cluster.pid(name) or 0 for name in cluster.names}

    def sample() -> None:
        nonlocal peak_bytes
        while not is_over.wait(POLL_S):
            for name, pid in pids.items():
                size = private_bytes(pid)
                peak_bytes = max(peak_bytes, size)
                if size > killed_above:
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

    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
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
        if ended:
            cluster.start(ended)
    served, refused = statuses.pop("OK", 0), statuses.pop("RESOURCE_EXHAUSTED", 0)
    if statuses:
        note(f"  other statuses: {dict(statuses)}")
    return Run(
        peak_bytes >> 20, len(ended), lost_count, served, refused, statuses.total(), round(probing.result(), 1), seconds
    )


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
                    row[system] = measure(site, LOADS[load], float("inf") if is_enforced else limit_bytes)
                except RaftkvError as error:
                    lines.append(f"{system}: the cluster did not recover for {load}: {error}")
                    break
                note(f"{load}, {system}: {fields(asdict(row[system]))}")
    lines += [f"{load}, {system}: {fields(asdict(run))}" for load, row in runs.items() for system, run in row.items()]
    ours = [row.get("raftkv") for row in runs.values() if "raftkv" in systems]
    return Result({"runs": runs}, lines, all(run and not (run.ended_members or run.lost_locks) for run in ours))


if __name__ == "__main__":
    main()
