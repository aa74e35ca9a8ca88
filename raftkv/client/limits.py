"""Limits of a client, such as the number of requests in flight, the size of the queue, and timeouts."""

from __future__ import annotations

import time
from dataclasses import dataclass
from math import inf
from typing import Final

from raftkv.durations import DURATION_FORMS, Duration, in_seconds
from raftkv.errors import ConfigError

OPERATIONS_MAX: Final = 4096
"""Maximum number of commands that a server accepts in a batch."""


DEFAULT_TIMEOUT_S = 5.0
"""Default time limit of calls."""


def checked_timeout(timeout: Duration) -> float:
    """Return the seconds of a time limit, or raise ConfigError unless it is a positive duration."""
    seconds = in_seconds(timeout)
    if not 0 < seconds <= 1e6:
        raise ConfigError(f"timeout is {timeout!r}; it must be {DURATION_FORMS}, greater than 0 and at most 11 days")
    return seconds


def timeout_until(end: float) -> float:
    """Return the time limit of a step that ends at a monotonic time. It is positive even after that time."""
    return max(0.001, end - time.monotonic())


def checked_wait_limit(timeout: Duration | None) -> float | None:
    """Return the seconds of a wait, or raise ConfigError unless it is a duration or None."""
    if timeout is None:
        return None
    seconds = in_seconds(timeout)
    if not -inf < seconds <= inf:
        raise ConfigError(f"timeout is {timeout!r}; it must be {DURATION_FORMS}, or None for no limit")
    return seconds


def _is_positive(number: object) -> bool:
    try:
        return bool(number > 0)  # type: ignore[operator]
    except TypeError:
        return False


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Limits of a client. The default limits suit most programs.

    `flights_max`, `unary_flights_max`, `operations_max` and `bytes_max` are hints, which a later release may ignore.

    Attributes:
        flights_max: maximum number of batches in flight. More than a few batches in flight do not help, because each
            batch then contains fewer operations.
        unary_flights_max: maximum number of calls in flight that are not batches. If a server does not support batches,
            this applies to all calls. Renewals of leases may go up to twice this number.
        operations_max: maximum number of operations in one batch; at most 4096, which is the server's limit.
        bytes_max: maximum total size of the requests in one batch. A request that exceeds this size is sent alone.
            `bytes_max` must be less than 1.5 MiB, which is the server's limit.
        queue_operations_max: maximum number of operations in the queue. If the queue is full, new callers wait.
        queue_bytes_max: maximum total size of the operations in the queue.
        stall_s: if a server sends nothing for this number of seconds while calls wait for a response, the client
            tries to connect to the next endpoint, or again to its only one. It moves if the new connection answers
            first. It waits longer on a slow link and after slow responses, and less after a move to the leader.
        connect_timeout_s: time limit of the first attempt to connect, in seconds. It doubles after each timeout, up
            to 8 s. Meanwhile, the client dials again every one or two seconds, in case this connection hangs.
    """

    flights_max: int = 4
    unary_flights_max: int = 64
    operations_max: int = 512
    bytes_max: int = 1 << 20
    queue_operations_max: int = 10_000
    queue_bytes_max: int = 64 << 20
    stall_s: float = 0.5
    connect_timeout_s: float = 2.0

    def __post_init__(self) -> None:
        for name in ("stall_s", "connect_timeout_s"):
            seconds = in_seconds(getattr(self, name))
            if not seconds > 0:
                raise ConfigError(f"{name} is {getattr(self, name)!r}; it must be {DURATION_FORMS}, greater than 0")
            object.__setattr__(self, name, seconds)
        for name in self.__slots__:
            if not _is_positive(getattr(self, name)):
                raise ConfigError(f"{name} is {getattr(self, name)!r}; it must be a number greater than 0")
        if self.operations_max > OPERATIONS_MAX:
            raise ConfigError(f"operations_max is {self.operations_max}; a server takes {OPERATIONS_MAX} at most")
