"""The state that the features of a run share."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from typing import Any

import raftkv.aio
from raftkv import DeadlineExceeded, KeyValue, LeaseLost, Outcome, RequestError, Unavailable
from raftkv.aio import AsyncClient
from raftkv.client.operation import Kind, Operation
from raftkv.errors import TOO_MANY_REQUESTS
from raftkv.pb.services import method_at
from tests.application.history import History, require

PATIENCE_S = 60.0
OUTAGES = (Unavailable, DeadlineExceeded)

Step = Callable[[], Awaitable[None]]


@dataclass(frozen=True, kw_only=True)
class Setting:
    """The cluster of a run, and the parts of the application that are turned on.

    Attributes:
        credentials: returns the arguments of `connect` for a user. The user shop has the keys below shop/.
        ttl_s: of the leases that clients renew.
    """

    seed: str
    endpoints: Sequence[str]
    credentials: Callable[[str], dict[str, Any]]
    features: Sequence[str]
    is_calm: bool
    ttl_s: int
    timeout_s: float


class Context:
    """Attributes:
    home: the prefix of the application's keys.
    clients: those of the user shop. The last one has only one endpoint.
    acknowledged: the highest revision of an acknowledged write.
    compacted: the highest revision of a compaction that was sent.
    surely_compacted: that of one that was acknowledged.
    finishes: by the value of a job, the outcome of each `done` without writes.
    due: by the value of a delayed job, the event loop's time before which it must not begin.
    """

    history: History

    def __init__(self, setting: Setting) -> None:
        self.setting = setting
        self.rng = random.Random(f"application {setting.seed}")
        self.home = f"shop/{setting.seed}/"
        self.namespace = self.home if "namespace" in setting.features else ""
        self.root = self.connect("root", namespace=None, timeout=PATIENCE_S)
        self.clients = [
            self.connect(),
            self.connect(prefer_leader=False),
            self.connect(endpoints=setting.endpoints[:1]),
        ]
        self.acknowledged = self.compacted = self.surely_compacted = 0
        self.is_over = asyncio.Event()
        self.checks: list[Callable[[], None]] = []
        self.finishes: defaultdict[str, list[str]] = defaultdict(list)
        self.due: dict[str, float] = {}
        self._numbers = itertools.count()

    def connect(self, name: str = "shop", *, endpoints: Sequence[str] = (), **options: Any) -> AsyncClient:
        setting = self.setting
        endpoints = endpoints or self.rng.sample(setting.endpoints, len(setting.endpoints))
        defaults = {"namespace": self.namespace or None, "timeout": setting.timeout_s}
        return raftkv.aio.connect(endpoints, **defaults | setting.credentials(name) | options)

    def key(self, name: str) -> str:
        """Return a key of the application as its clients spell it."""
        return (self.home + name).removeprefix(self.namespace)

    def stored(self, name: str) -> bytes:
        """Return a key of the application as the store spells it."""
        return (self.home + name).encode()

    def whole(self, items: Iterable[KeyValue | None]) -> list[KeyValue]:
        """Return the items that a client has found, with the keys of the store."""
        return [replace(item, key=self.namespace.encode() + item.key) for item in items if item]

    def unique(self) -> str:
        return f"<{self.setting.seed}.{next(self._numbers)}>"

    async def pause(self, longest_s: float) -> None:
        """Wait for a random time, or until the run is over."""
        with suppress(TimeoutError):
            async with asyncio.timeout(self.rng.uniform(0, longest_s)):
                await self.is_over.wait()

    @contextmanager
    def tolerating_faults(self) -> Iterator[None]:
        try:
            yield
        except RequestError as error:
            if self.setting.is_calm or not is_of_fault(error):
                raise

    def expect(self, rule: str, found: object, model: Callable[[], object]) -> None:
        """Compare a result with that of `model`, once the history is complete."""
        self.checks.append(lambda: require(found == (wanted := model()), rule, f"found {found}", f"expected {wanted}"))

    async def write(self, value: str, call: Awaitable[Any]) -> Any:
        """Await a put or transaction that writes a unique value, and expect its outcome in the history."""
        rule, revisions = "the outcome of a write is true", self.history.revisions_of(value.encode())
        try:
            result = await call
        except RequestError as error:
            count_max = int(error.outcome is Outcome.UNKNOWN)
            self.expect(rule, [], lambda: revisions[count_max:])
            raise
        self.expect(rule, [result.revision] if getattr(result, "succeeded", True) else [], lambda: revisions)
        self.acknowledged = max(self.acknowledged, result.revision)
        return result


def is_of_fault(error: RequestError) -> bool:
    # A member refuses a long read that has waited for others during half of its remaining time.
    return isinstance(error, (*OUTAGES, LeaseLost)) or error.message == TOO_MANY_REQUESTS


async def together(calls: Iterable[Awaitable[object]]) -> None:
    """Await all calls, and then raise an error. One that a fault can cause hides no other."""
    errors = [one for one in await asyncio.gather(*calls, return_exceptions=True) if isinstance(one, BaseException)]
    if errors:
        raise min(errors, key=lambda error: isinstance(error, RequestError) and is_of_fault(error))


def unary(path: str) -> Kind:
    method = method_at(path)
    return Kind(name=method.name, path=path, parse=method.response_type.FromString)


async def call(kv: AsyncClient, path: str, **fields: Any) -> Any:
    """Call a method of etcd's API. It is not repeated after a lost response, so even a planned restart can fail it."""
    request = method_at(path).request_type(**fields).SerializeToString()
    return await kv._sender.send(Operation(unary(path), request, lambda response: response), None)
