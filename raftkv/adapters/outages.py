"""Lets calls fail at once during an outage of the store, so that they do not occupy the workers of a web server.

    available ──a call gets no answer within its timeout, and then a probe gets none──► outage
        ▲                                                                                │
        └────────────────────────────── the probe is answered ───────────────────────────┘

A failover ends within the timeout, so calls wait through it. The probe is a linearizable read on a thread of its own.
"""

from __future__ import annotations

import logging
import os
import threading
import time
from collections.abc import Callable
from functools import wraps
from typing import Any, Final, TypeVar, cast
from weakref import WeakKeyDictionary, ref

from raftkv.client import Client
from raftkv.client.coordination.loop_tasks import PAUSE_S
from raftkv.errors import DeadlineExceeded, Outcome, RequestError, Unavailable, Unserved

log = logging.getLogger("raftkv.client")

F = TypeVar("F", bound=Callable[..., Any])

CONFIRM_S: Final = 0.1
"""A failed call waits this long for the probe. If that is answered, only the call was slow, and no other one fails."""


class Outage:
    """An outage, as one client sees it. It lasts as long as its probe."""

    def __init__(self, kv: Client, key: str, reason: str) -> None:
        self.reason = reason
        self._pid = os.getpid()
        self._has_ended = threading.Event()
        threading.Thread(target=self._probe, args=(ref(kv), key), name="raftkv-probe", daemon=True).start()

    def lasts(self, for_s: float = 0) -> bool:
        """A forked child has no probe, and must notice the outage itself."""
        if for_s:  # `wait` takes a lock, which a signal could leave held for all later calls.
            self._has_ended.wait(for_s)
        return self._pid == os.getpid() and not self._has_ended.is_set()

    def _probe(self, client: Callable[[], Client | None], key: str) -> None:
        try:
            while _is_unanswered(client(), key):
                time.sleep(PAUSE_S)
        finally:
            self._has_ended.set()


def _is_unanswered(kv: Client | None, key: str) -> bool:
    """A refusal is an answer. A client that is closed or freed needs none."""
    try:
        if kv is not None:
            kv.exists(key)
    except RequestError as error:
        return isinstance(error, Unavailable | DeadlineExceeded)
    return False


_outages: Final = WeakKeyDictionary[Client, Outage]()
"""The latest outage of each client. Calls that fail at the same time start a probe each, because a fork could copy a
lock while it is held.
"""


def fails_fast(method: F) -> F:
    """Make a method of an adapter, whose `Store` is `_store`, fail at once during a known outage.

    It then raises `Unserved`, without sending a request.
    """

    @wraps(method)
    def call(adapter: Any, *args: Any, **kwargs: Any) -> Any:
        kv = adapter._store.kv
        if (known := _outages.get(kv)) is not None and known.lasts():
            raise Unserved(f"not sent during an outage of the store: {known.reason}", outcome=Outcome.NOT_APPLIED)
        try:
            return method(adapter, *args, **kwargs)
        except (Unavailable, DeadlineExceeded) as error:
            if _outages.get(kv) is known and (new := Outage(kv, adapter._store.prefix, str(error))).lasts(CONFIRM_S):
                log.warning("caches, rate limits and new tasks fail at once until the store answers again: %s", error)
                _outages[kv] = new
            raise

    return cast(F, call)
