"""`raftkv drill --every`: one elected process runs each drill when `raftkv.lab.drill.schedule` says it is due.

A *drill* is a failover test on a running cluster. It hits either the leader or whole availability zones, and each kind
has its own schedule.
"""

from __future__ import annotations

import signal
import socket
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn

import click

from raftkv.cli.exits import Exit
from raftkv.diagnosis.drill_result import KEY, parse_result
from raftkv.durations import parse_time
from raftkv.errors import RaftkvError, RequestError
from raftkv.lab.drill.schedule import EXPECTED, Window, due_at, parse_window

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.lab.drill.target import Target

SignIn = Callable[[], AbstractContextManager[None]]
"""Returns a context manager within which requests are sent as the user given by --user."""

ELECTION = "raftkv-drills"
ZONES_ELECTION = "raftkv-drills-zones"
TURNS = "raftkv-drills-turn"
"""An election in which the two schedules queue if both are due, so that neither is postponed beyond its window."""
TTL_S = 30
POLL_INTERVAL_S = 10.0
"""Interval at which the due time of the next drill is recomputed, because another process might have run a drill."""
AGAIN_S = 600.0
"""Pause after a drill that could not start, because the cluster was unhealthy or another drill was running."""
EVERY_MIN_S = 60.0


class Every(click.ParamType):  # type: ignore[type-arg]  # Not generic in older clicks.
    """Type of the flag --every: an interval of at least a minute, which is converted to seconds."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float):
            return value
        try:
            seconds = parse_time(value)
        except ValueError:
            seconds = 0.0
        if seconds < EVERY_MIN_S:
            self.fail(f'"{value}" is not a duration of a minute or more, such as 30d, 2w or 12h', param, ctx)
        return seconds


class Windows(click.ParamType):  # type: ignore[type-arg]
    """Type of the flag --window: the parts of the week in which drills may start."""

    name = "window"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Window:
        if isinstance(value, Window):
            return value
        try:
            return parse_window(value)
        except ValueError:
            self.fail(f'"{value}" is not a time window such as {EXPECTED}', param, ctx)


def keep_drilling(
    target: Target,
    drill: Callable[[], int],
    sign_in: SignIn,
    *,
    every_s: float,
    window: Window | None,
    hits_zones: bool,
) -> NoReturn:
    """Run each drill when it is due, until SIGINT or SIGTERM raises KeyboardInterrupt.

    Args:
        target: the cluster.
        drill: function that runs one drill and returns its exit code, or raises RaftkvError if the drill cannot start.
        sign_in: function that returns a context in which requests are sent as a user who may run drills.
        every_s: seconds between two drills, even if different processes run them.
        window: times of the week at which drills may start; None: at any time.
        hits_zones: whether it drills zones or the leader. Each kind has its own election and due time.
    """
    from raftkv.client import Client
    from raftkv.client.synchronous import DEFAULT_TIMEOUT_S
    from raftkv.lab.cluster.access import current_login
    from raftkv.net.endpoints import parse_endpoints

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    endpoints = parse_endpoints(target.endpoints.values(), tls=target.tls is not None)
    with sign_in(), Client(endpoints, timeout=DEFAULT_TIMEOUT_S, tls=target.tls, login=current_login()) as kv:
        until_due_s = partial(_until_due_s, kv, every_s=every_s, window=window, hits_zones=hits_zones)
        while True:
            try:
                _serve(kv, drill, ZONES_ELECTION if hits_zones else ELECTION, until_due_s)
            except RequestError as error:
                _say(f"a request failed, rejoining the election: {error}")
                time.sleep(POLL_INTERVAL_S)


def _until_due_s(kv: Client, *, every_s: float, window: Window | None, hits_zones: bool) -> float:
    found = kv.get(KEY)
    stored = None if found is None else parse_result(found.value)
    last = None if stored is None else stored.of_kind(hits_zones=hits_zones)
    now = time.time()
    return due_at(None if last is None else last.at, now, every_s=every_s, window=window) - now


def _serve(kv: Client, drill: Callable[[], int], name: str, until_due_s: Callable[[], float]) -> None:
    """Wait until this process is elected, and run drills while it stays elected."""
    told = 0.0
    with kv.election(name, ttl=TTL_S) as election:
        _say("waiting to be elected to run the drills")
        election.campaign(socket.gethostname())
        _say("elected to run the drills")
        while election.is_leader:
            wait_s = until_due_s()
            if wait_s <= 0:
                _drill_in_turn(kv, drill, until_due_s)
                continue
            at = time.time() + wait_s
            if at - told > POLL_INTERVAL_S:
                _say(f"the next drill is due on {time.strftime('%Y-%m-%d at %H:%M', time.localtime(at))}")
                told = at
            time.sleep(min(POLL_INTERVAL_S, wait_s))


def _drill_in_turn(kv: Client, drill: Callable[[], int], until_due_s: Callable[[], float]) -> None:
    try:
        with kv.election(TURNS, ttl=TTL_S) as turn:
            turn.campaign(socket.gethostname())
            if until_due_s() <= 0:  # The window might have closed meanwhile.
                _drill_once(drill)
    except RaftkvError as error:
        _say(f"drill postponed: {error}")
        time.sleep(AGAIN_S)


def _drill_once(drill: Callable[[], int]) -> None:
    try:
        if drill() == Exit.INTERRUPTED:
            raise KeyboardInterrupt
    finally:
        # Restore the signal handler, which the drill has replaced.
        signal.signal(signal.SIGTERM, signal.default_int_handler)


def _say(text: str) -> None:
    click.echo(f"{time.strftime('%Y-%m-%d %H:%M:%S')}  {text}", err=True)
