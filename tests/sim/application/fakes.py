"""Makes the Python client and logins deterministic."""

from __future__ import annotations

import gc
import itertools
import random
import secrets
import socket
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from raftkv.client.coordination import lease_validity, signatures
from raftkv.client.pages import Pages
from raftkv.client.scheduling import claims, job_store
from raftkv.client.transport import near_search
from raftkv.server.auth.authentication import Authenticator
from raftkv.state.auth import passwords
from tests.sim.minority.hardware import CLIENTS

WITH_SETS_OF_OBJECTS = ("raftkv.client.", "raftkv.server.", "raftkv.node.requests.")


class _OrderedSet(set):
    """A set that iterates in the order of `add`, and not by addresses in memory or by the process's hash seed."""

    def __init__(self, items: Iterable[Any] = ()) -> None:
        self._places: dict[int, int] = {}
        """By hash, so that it keeps no removed item alive."""
        self._numbers = itertools.count()
        self.update(items)

    def add(self, item: Any) -> None:
        if item not in self:
            self._places[hash(item)] = next(self._numbers)
            super().add(item)

    def update(self, *groups: Iterable[Any]) -> None:
        for item in itertools.chain(*groups):
            self.add(item)

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(super().__iter__(), key=lambda item: self._places.get(hash(item), -1)))


@contextmanager
def faked_client(rng: random.Random, now: Callable[[], float]) -> Iterator[None]:
    modules = [module for name, module in sys.modules.items() if name.startswith(WITH_SETS_OF_OBJECTS)]
    with ExitStack() as stack:
        for replacement in (
            *(patch.object(module, "set", _OrderedSet, create=True) for module in modules),
            patch.multiple(random, random=rng.random, uniform=rng.uniform, randrange=rng.randrange),
            patch.object(random, "SystemRandom", lambda: rng),
            patch.object(time, "perf_counter", now),
            patch.object(secrets, "token_bytes", rng.randbytes),
            patch.object(socket, "gethostname", lambda: CLIENTS),
            patch.object(signatures, "os", SimpleNamespace(getpid=lambda: 1)),
            # A failed job stores its traceback, whose size depends on the path of the checkout.
            patch.object(claims, "traceback", SimpleNamespace(format_exception=lambda error: [repr(error)])),
            patch.object(lease_validity, "_CLOCK", None),
            patch.object(job_store, "_spacing_ns", itertools.count()),
            patch.object(passwords, "_COST", 2),
            patch.dict(near_search._checked, clear=True),  # A failed run can leave connections there.
            patch.dict(Pages.__init__.__kwdefaults__, now=now),
            patch.dict(Authenticator.__init__.__kwdefaults__, clock=now),
        ):
            stack.enter_context(replacement)
        if gc.isenabled():  # The client has finalizers, and the time of a collection depends on earlier runs.
            gc.disable()
            stack.callback(gc.enable)
        yield
