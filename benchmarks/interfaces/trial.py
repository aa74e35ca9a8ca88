"""Rows, and the trial that gives a row its data and its clocks."""

from __future__ import annotations

import random
import string
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import cycle, islice
from typing import Any, Final, NamedTuple, get_args

import raftkv
from raftkv.pb.key_queue_requests import key_of, prefix_of

PYTHON: Final = ("blocking", "asyncio")
INTERFACES: Final = (*PYTHON, "command", "json")
ROUNDS: Final = 3
"""The cheapest round counts. The others include imports, cold caches, or work that the preparation has left."""
CALLS_MAX: Final = 10
"""Calls in a round."""
TXN_OPERATIONS_MAX: Final = 128
TTL_S: Final = 3600
"""Nothing expires or is renewed during a run."""


class Neighbour(NamedTuple):
    """A similar feature. A row may cost `times` as much, in CPU time or else as a delay."""

    feature: str
    times: float = 3
    is_delay: bool = False


@dataclass(frozen=True)
class Row:
    """A feature in one interface. `covers` names the public calls, commands or routes that it times."""

    feature: str
    interface: str
    covers: tuple[str, ...]
    run: Callable[[Trial, Any], Any]
    neighbour: Neighbour | None = None


class Rows(list[Row]):
    """The rows of a module."""

    def __init__(self, *interfaces: str) -> None:
        self._interfaces = interfaces

    def add(self, *covers: str, like: Neighbour | None = None) -> Callable[[Callable[..., Any]], None]:
        """Return a decorator that adds a function as a row of each interface."""

        def decorate(run: Callable[..., Any]) -> None:
            feature = run.__name__.replace("_", "-")
            self.extend(Row(feature, interface, covers, run, like) for interface in self._interfaces)

        return decorate


@dataclass(frozen=True, kw_only=True)
class Options:
    """The options of one feature, which are the same for all its interfaces and sizes."""

    key_bytes: int
    value: str
    previous: bool
    serializable: bool
    keys_only: bool
    descending: bool
    sort: raftkv.Sort
    has_id: bool
    has_ttl: bool
    retry: bool
    state: raftkv.JobState
    write_out: str

    @staticmethod
    def drawn(draw: random.Random) -> Options:
        flags = ("previous", "serializable", "keys_only", "descending", "has_id", "has_ttl", "retry")
        return Options(
            key_bytes=draw.randint(8, 64),
            value='"' + "".join(draw.choices(string.ascii_letters, k=draw.randint(8, 256))) + '"',  # It is valid JSON.
            sort=draw.choice(("key", "key", "version", "create_revision", "mod_revision", "value")),
            state=draw.choice(get_args(raftkv.JobState)),
            write_out=draw.choice(("simple", "json")),
            **{flag: draw.random() < 0.5 for flag in flags},
        )


class Cost(NamedTuple):
    """Microseconds for one unit of work, and the number of commands that were started for it."""

    client_us: float
    node_us: float
    wall_us: float
    starts: float = 0

    @property
    def cpu_us(self) -> float:
        return self.client_us + self.node_us


class Node(NamedTuple):
    """A node that has `size` keys and `size` leases at all times. `kv` is a client for preparations."""

    size: int
    endpoint: str
    pid: int
    kv: raftkv.Client
    leases: Sequence[int]


class Trial:
    """One run of a row at one size. All its keys begin with `prefix`."""

    def __init__(self, node: Node, options: Options, draw: random.Random) -> None:
        self.node = node
        self.size = node.size
        self.options = options
        self.value = options.value
        self.prefix = f"{draw.getrandbits(48):012x}/"
        self.costs: list[Cost] = []
        self.start_count = 0
        self._draw = draw

    def key(self) -> str:
        return self.prefix + self._draw.randbytes(self.options.key_bytes // 2).hex()

    def new_keys(self) -> list[str]:
        return [self.key() for _ in range(self.size)]

    def fill(self, *, lease: int = 0, ttl: int | None = None) -> list[str]:
        """Store `size` new keys, and return them."""
        keys = self.new_keys()
        self.node.kv.put_many(dict.fromkeys(keys, self.value), lease=lease, ttl=ttl)
        return keys

    def crowd(self, value: bytes = b"", *, names: Sequence[str] = ()) -> str:
        """Add `size` members to a new lock, semaphore or election, and return its name; or one to each of `names`."""
        kv, name = self.node.kv, self.key()
        members = zip(cycle(names or [name]), self.node.leases)
        puts = (kv.op.put(key_of(prefix_of(one.encode()), lease), value, lease=lease) for one, lease in members)
        while part := list(islice(puts, TXN_OPERATIONS_MAX)):
            kv.txn().then(*part).commit()
        return name

    def deleted_keys(self) -> int:
        """Store and delete `size` keys, and return the revision at which a compaction removes them."""
        self.fill()
        self.node.kv.delete(prefix=self.prefix)
        return self.node.kv.put(self.prefix, "").revision

    def revision(self) -> int:
        return self.node.kv.status().revision

    def rounds(self) -> range:
        """Return the rounds of a row that calls `timed` itself."""
        return range(ROUNDS)

    def calls(self, arguments: Sequence[Any] = ()) -> Iterator[Any]:
        """Time a loop whose body is the unit of work. It gets each of `arguments` at most once, or else new keys."""
        count = min(CALLS_MAX, self.size // ROUNDS)
        left = iter(arguments or [self.key() for _ in range(ROUNDS * count)])
        for _ in range(ROUNDS):
            with self.timed(count):
                yield from islice(left, count)

    def passes(self, prepare: Callable[[], Any] = lambda: None) -> Iterator[Any]:
        """Time a loop whose body does `size` units of work. It gets the result of `prepare`, which is not timed."""
        for _ in range(ROUNDS):
            prepared = prepare()
            with self.timed(self.size):
                yield prepared

    @contextmanager
    def timed(self, units: int = 1) -> Iterator[None]:
        """Time a block as one round."""
        before = self._clocks()
        yield
        self.costs.append(Cost(*((now - then) / units for now, then in zip(self._clocks(), before, strict=True))))

    def _clocks(self) -> Cost:
        node_clock = ~self.node.pid << 3 | 2  # Linux's `clock_getcpuclockid`. /proc counts only in steps of 10 ms.
        seconds = time.process_time(), time.clock_gettime(node_clock), time.perf_counter()
        return Cost(*(1e6 * one for one in seconds), self.start_count)
