"""raftkv: a replicated key-value store that continues after the failure of its leader, and has tools to test this.

    import raftkv

    with raftkv.connect("10.0.0.1:2379,10.0.0.2:2379") as kv:
        kv.put("config/mode", "blue")
        print(kv.require("config/mode").text)

`raftkv.aio.connect` gives the same for asyncio, and `raftkv.testing.cluster` a cluster for tests. This package exports
the client, its types and its exceptions. They are imported on first use, so that `import raftkv` is fast.
"""

from __future__ import annotations

import atexit
import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from raftkv import aio as aio
    from raftkv import errors as errors
    from raftkv import testing as testing
    from raftkv.client import (
        Alarm,
        AsyncClient,
        Attempt,
        Channels,
        Client,
        Codec,
        CompactResult,
        Condition,
        DeleteResult,
        Duration,
        Election,
        Follow,
        HashResult,
        IncrementResult,
        Job,
        JobFailed,
        JobInfo,
        JobLost,
        JobQueue,
        JobQueues,
        JobState,
        Json,
        Key,
        KeyReference,
        KeyValue,
        Lease,
        LeaseLostEvent,
        Limits,
        Lock,
        Maintenance,
        Member,
        Mirror,
        Missed,
        Observation,
        Old,
        OnChange,
        OnCrash,
        OnError,
        Only,
        Operand,
        Operations,
        Pem,
        Period,
        PutResult,
        Range,
        RangeResult,
        Registration,
        Rows,
        Run,
        Schedule,
        Semaphore,
        Sort,
        Status,
        Target,
        Txn,
        TxnBuilder,
        TxnOperation,
        TxnResult,
        Value,
        Watch,
        WatchBatch,
        WatchEvent,
        Writable,
        connect,
    )
    from raftkv.embedded.member import member
    from raftkv.errors import (
        Cancelled,
        Compacted,
        ConfigError,
        DataLoss,
        DeadlineExceeded,
        FailedPrecondition,
        FutureRevision,
        InvalidArgument,
        LeaseLost,
        MemberStartError,
        NotFound,
        Outcome,
        OutOfRange,
        PermissionDenied,
        RaftkvError,
        RequestError,
        ResourceExhausted,
        SessionExpired,
        StillTaken,
        Unauthenticated,
        Unavailable,
        Unimplemented,
        Unreachable,
        Unserved,
    )
    from raftkv.version import __version__ as __version__

__all__ = [
    "Alarm",
    "AsyncClient",
    "Attempt",
    "Cancelled",
    "Channels",
    "Client",
    "Codec",
    "CompactResult",
    "Compacted",
    "Condition",
    "ConfigError",
    "DataLoss",
    "DeadlineExceeded",
    "DeleteResult",
    "Duration",
    "Election",
    "FailedPrecondition",
    "Follow",
    "FutureRevision",
    "HashResult",
    "IncrementResult",
    "InvalidArgument",
    "Job",
    "JobFailed",
    "JobInfo",
    "JobLost",
    "JobQueue",
    "JobQueues",
    "JobState",
    "Json",
    "Key",
    "KeyReference",
    "KeyValue",
    "Lease",
    "LeaseLost",
    "LeaseLostEvent",
    "Limits",
    "Lock",
    "Maintenance",
    "Member",
    "MemberStartError",
    "Mirror",
    "Missed",
    "NotFound",
    "Observation",
    "Old",
    "OnChange",
    "OnCrash",
    "OnError",
    "Only",
    "Operand",
    "Operations",
    "OutOfRange",
    "Outcome",
    "Pem",
    "Period",
    "PermissionDenied",
    "PutResult",
    "RaftkvError",
    "Range",
    "RangeResult",
    "Registration",
    "RequestError",
    "ResourceExhausted",
    "Rows",
    "Run",
    "Schedule",
    "Semaphore",
    "SessionExpired",
    "Sort",
    "Status",
    "StillTaken",
    "Target",
    "Txn",
    "TxnBuilder",
    "TxnOperation",
    "TxnResult",
    "Unauthenticated",
    "Unavailable",
    "Unimplemented",
    "Unreachable",
    "Unserved",
    "Value",
    "Watch",
    "WatchBatch",
    "WatchEvent",
    "Writable",
    "aio",
    "connect",
    "errors",
    "member",
]

_MODULES = ("aio", "errors", "testing")
_SOURCE_MODULES = ("raftkv.errors", "raftkv.client", "raftkv.embedded.member")


if not TYPE_CHECKING:  # Hide this function from type checkers, which would otherwise accept every misspelt name.

    def __getattr__(name: str) -> Any:
        if name in _MODULES:
            return import_module(f"raftkv.{name}")
        if name == "__version__":
            return import_module("raftkv.version").__version__
        if name in __all__:
            for module_name in _SOURCE_MODULES:
                module = import_module(module_name)
                if hasattr(module, name):
                    value = globals()[name] = getattr(module, name)
                    return value
        raise AttributeError(f"module 'raftkv' has no attribute {name!r}")


def __dir__() -> list[str]:
    return __all__


@atexit.register
def _close_clients() -> None:
    """Registered now and not with the first client, so that the program's later exit handlers can use their clients."""
    for name in ("raftkv.adapters.clients", "raftkv.client.threads.runner"):
        if (close_all := getattr(sys.modules.get(name), "close_all", None)) is not None:
            close_all()
