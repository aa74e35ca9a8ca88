"""Run `raftkv serve`, and record when it reads and writes sockets, runs the Raft core, uses the disk and changes the
state.

    python -m benchmarks.timeline.traced_node serve …

On SIGUSR2, the node logs the steps since the last signal as one line of JSON. Each step has a description and a time in
nanoseconds by `time.monotonic_ns`, which is the same clock for all processes of a host. This module replaces methods of
the running program, so an ordinary node has no code for tracing.
"""

from __future__ import annotations

import json
import signal
import sys
import time
from collections import deque
from collections.abc import Callable
from types import FrameType
from typing import Any, Final

from raftkv.cli import main
from raftkv.net.http2 import Connection
from raftkv.net.http2.fields import RequestHead
from raftkv.net.listeners.http2_protocol import Http2Protocol
from raftkv.node.applier import ApplyQueue
from raftkv.node.node import Node
from raftkv.pb import paths
from raftkv.state.machine import StateMachine
from raftkv.storage.files import OsFileSystem
from raftkv.storage.wal import Wal
from raftkv.transport.dialing import _Dialed
from raftkv.transport.link import PeerLink

MARK: Final = "steps of this node: "
STEPS_MAX: Final = 200_000
"""Maximum number of recorded steps. Older steps are dropped."""
CALLER: Final = "the caller"

Step = tuple[int, str]

_steps: deque[Step] = deque(maxlen=STEPS_MAX)
_names: dict[Connection, str] = {}
"""Names of the other nodes and of the watcher, by their connection."""


def record(what: str) -> None:
    _steps.append((time.monotonic_ns(), what))


def report(_signal: int, _frame: FrameType | None) -> None:
    steps = list(_steps)
    _steps.clear()
    print(f"{MARK}{json.dumps(steps)}", file=sys.stderr, flush=True)


def _before(owner: type, name: str, describe: Callable[..., str | None]) -> None:
    """Change a method so that, before each call, it records the text that `describe` returns. If `describe` returns
    None, nothing is recorded.
    """
    method = getattr(owner, name)

    def recorded(self: Any, *arguments: Any, **options: Any) -> Any:
        if (what := describe(self, *arguments)) is not None:
            record(what)
        return method(self, *arguments, **options)

    setattr(owner, name, recorded)


def _around(owner: type, name: str, begins: str, ends: str) -> None:
    """Change a method so that it records the start and the end of each call."""
    method = getattr(owner, name)

    def recorded(self: Any, *arguments: Any, **options: Any) -> Any:
        record(begins)
        result = method(self, *arguments, **options)
        record(ends)
        return result

    setattr(owner, name, recorded)


def _peer_of(protocol: Http2Protocol | _Dialed) -> str:
    return _names.get(protocol.carrier if isinstance(protocol, Http2Protocol) else protocol._carrier, CALLER)


def _name_peer(link: PeerLink, stream: Any, *_: object) -> None:
    _names[stream.carrier] = link.name


def _name_watcher(_port: Http2Protocol, carrier: Connection, _number: int, head: RequestHead) -> None:
    if head.path == paths.WATCH.encode():
        _names[carrier] = "the watcher"


def install() -> None:
    _before(Http2Protocol, "_accept", _name_watcher)
    _before(PeerLink, "attach", _name_peer)
    for connection in (Http2Protocol, _Dialed):
        _before(connection, "data_received", lambda self, _: f"reads from {_peer_of(self)}")
    _before(Http2Protocol, "_write_to_socket", lambda self, _: f"writes to {_peer_of(self)}")
    _before(_Dialed, "_write", lambda self, _: f"writes to {_peer_of(self)}")
    _around(Node, "_advance", "runs the core", "core done")
    _before(Wal, "append", lambda _self, _saves: "encodes a record")
    _around(OsFileSystem, "write", "writes and syncs", "synced")
    _before(ApplyQueue, "apply", lambda _self, _entries: "entry is committed")
    _around(ApplyQueue, "_apply_small", "applies", "applied")
    _around(StateMachine, "gets", "reads the state", "state read")
    signal.signal(signal.SIGUSR2, report)


if __name__ == "__main__":
    install()
    main()
