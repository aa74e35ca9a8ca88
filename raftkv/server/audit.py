"""Audit log: one line of JSON for each change and each refused request, without values and secrets.

{"time":"2026-01-31T12:00:00.123Z","user":"bob","cn":"","address":"10.0.0.7:51234","method":"KV/Put","key":"config/mode","result":"OK"}

Successful reads are not logged, because there are many and they change nothing. A thread writes the lines. If it falls
behind or fails, lines are dropped, and the next line reports how many. A full file is renamed with the suffix `.1`, replacing
the previous `.1` file, so the log takes at most twice `BYTES_MAX`.
"""

from __future__ import annotations

import json
import logging
import os
import queue
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, BinaryIO, Final

from google.protobuf.message import Message

from raftkv.errors import ConfigError, RequestError
from raftkv.pb import auth_pb2, paths, rpc_pb2, store_pb2
from raftkv.server.calls.context import Context
from raftkv.state.command_table import CLIENT_COMMANDS
from raftkv.system.log_output import write_problem_of, write_some

log = logging.getLogger("raftkv.server")

FLAG: Final = "--audit-log"
BYTES_MAX: Final = 64 << 20
WAITING_MAX: Final = 10_000
"""Maximum number of lines that wait for the thread. Further ones are dropped."""
KEYS_MAX: Final = 20
"""Maximum number of keys in one line. For a transaction with more, their total number is logged, too."""
TEXT_MAX: Final = 200

READS: Final = frozenset(
    {
        paths.RANGE,
        paths.RANGE_STREAM,
        paths.WATCH,
        paths.LEASE_KEEP_ALIVE,
        paths.LEASE_TIME_TO_LIVE,
        paths.LEASE_LEASES,
        paths.MEMBER_LIST,
        paths.STATUS,
        paths.HASH_KV,
        paths.LEADER,
        paths.OBSERVE,
        paths.OPEN_SESSION,
        paths.BATCHES,
        paths.WAIT_FOR_JOBS,
        paths.WAIT_FOR_TURN,
        paths.IDENTIFY,
        paths.NODE_REPORT,
        paths.SETTINGS_GET,
        paths.FLIGHT_RECORD,
        paths.BACKUP_READ,
        paths.BACKUP_REPORT,
        "/grpc.health.v1.Health/Check",
        "/grpc.health.v1.Health/Watch",
    }
)
"""gRPC methods whose calls appear in the audit log only if they fail."""
_AUDITED_FIELDS: Final = {
    type(getattr(store_pb2.Command(), name)): row.audited_fields for name, row in CLIENT_COMMANDS.items()
}
_LOGGED_FIELDS: Final = (
    "key",
    "range_end",
    "name",
    "user",
    "role",
    "ID",
    "lease",
    "revision",
    "targetID",
    "action",
    "alarm",
)
"""The only fields of a request that are logged. Passwords and values are not among them."""
_RIGHTS: Final = {number: name for name, number in auth_pb2.Permission.Type.items()}

open_logs: Final[list[AuditLog]] = []
"""The audit logs of this process, for `raftkv.server.surroundings`."""


class AuditLog:
    """The audit log of one node. `where` is `stderr`, or a file to append to.

    Raises:
        ConfigError: the file cannot be written.
    """

    def __init__(self, where: str) -> None:
        self._path = None if where == "stderr" else Path(where)
        self._file = self._open()
        is_replaced = self._path is not None and self._path.is_file() and not self._path.is_relative_to("/dev")
        self._replaced = self._path if is_replaced else None
        """The file to rename when it is full. None for a pipe or `/dev/stdout`, which must not be renamed."""
        self._full_bytes = BYTES_MAX
        """When the current file of the audit log has this size, the log continues in a new file."""
        self._lines: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
        self.name = f"{where} ({FLAG})"
        self.dropped_count = 0
        self._reported_count = 0
        self._writing_since: float | None = None
        self._error = ""
        self._thread = threading.Thread(target=self._run, name="raftkv-audit", daemon=True)
        self._thread.start()
        open_logs.append(self)

    @property
    def trouble(self) -> str:
        """The reason why the log cannot be written at present; empty if it can."""
        return write_problem_of(self._writing_since, self._error)

    def note(self, path: str, request: Message | None, error: BaseException | None, context: Context) -> None:
        """Write a call and its result to the audit log."""
        if error is None and path in READS:
            return
        if self._lines.qsize() >= WAITING_MAX:
            self.dropped_count += 1
            return
        line: dict[str, Any] = {
            "time": datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z"),
            "user": context.caller.user,
            "cn": context.common_name,
            "address": context.address,
            "method": path.rpartition(".")[2],
            **({} if request is None else fields_to_log(request)),
            "result": _result_of(error),
        }
        self._lines.put(json.dumps(line, separators=(",", ":")).encode() + b"\n")

    def note_commands(self, commands: Iterable[store_pb2.Command], answers: Iterable[Any], context: Context) -> None:
        """Log each command of a batch as if it had arrived as a separate request."""
        for command, answer in zip(commands, answers, strict=True):
            operation = command.WhichOneof("operation")
            if operation in CLIENT_COMMANDS:
                error = answer if isinstance(answer, BaseException) else None
                request = getattr(command, operation)
                self.note(CLIENT_COMMANDS[operation].audited_method, request, error, context)

    def close(self, timeout_s: float) -> None:
        """Write the remaining lines of the audit log, but wait at most `timeout_s` if the disk hangs."""
        open_logs.remove(self)
        self._lines.put(None)
        self._thread.join(timeout_s)

    def _open(self) -> BinaryIO:
        if self._path is None:
            return os.fdopen(2, "wb", buffering=0, closefd=False)  # The exit would wait for the lock of a buffer.
        try:
            descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)
        except OSError as error:
            raise ConfigError(f"{FLAG}: {self._path}: {error.strerror}; allowed: stderr, or a writable file") from None
        return os.fdopen(descriptor, "ab", buffering=0)

    def _run(self) -> None:
        while (line := self._lines.get()) is not None:
            self._writing_since = time.monotonic()
            try:
                self._write(line)
                if self._replaced is not None and self._file.tell() >= self._full_bytes:
                    self._begin_next(self._replaced)
            except OSError as error:
                if not self._error:
                    log.error("the audit log cannot be written: %s", error)
                self._error = (error.strerror or str(error)).lower()
                self.dropped_count += 1
            self._writing_since = None
        if self._path is not None:
            self._file.close()

    def _write(self, line: bytes) -> None:
        if left_out := self.dropped_count - self._reported_count:
            line = line.removesuffix(b"}\n") + b',"left_out":%d}\n' % left_out
        while line:
            line = line[write_some(self._file.fileno(), line) :]
        self._reported_count += left_out
        self._error = ""

    def _begin_next(self, path: Path) -> None:
        """Continue in a new file. If that fails, keep the current one, and try again after `BYTES_MAX` more bytes."""
        try:
            # The file is missing if it was deleted, or if an earlier attempt renamed it but opened no new one.
            with suppress(FileNotFoundError):
                path.replace(f"{path}.1")
            full, self._file = self._file, self._open()
        except (OSError, ConfigError) as error:
            self._full_bytes = self._file.tell() + BYTES_MAX
            log.error("cannot rotate the audit log, which continues in the same file: %s", error)
        else:
            self._full_bytes = BYTES_MAX
            full.close()


def fields_to_log(request: Message) -> dict[str, Any]:
    """Return the fields of a request that belong in the audit log."""
    if isinstance(request, rpc_pb2.AuthRoleGrantPermissionRequest):
        right = _RIGHTS.get(request.perm.permType, request.perm.permType)
        return {"name": request.name, "right": right, **fields_to_log(request.perm)}
    found = {field.name: _shown(value) for field, value in request.ListFields() if field.name in _LOGGED_FIELDS}
    if "user" in found:  # In the audit log, `user` is the caller, so a request's field `user` becomes `name`.
        found["name"] = found.pop("user")
    if (audited_fields := _AUDITED_FIELDS.get(type(request))) is not None:
        found |= {name: _shown(value) for name, value in audited_fields(request).items()}
    if keys := found.get("keys"):
        found["keys"] = [_shown(key) for key in keys[:KEYS_MAX]]
        if len(keys) > KEYS_MAX:
            found["keys_written"] = len(keys)
    return found


def _shown(value: Any) -> Any:
    text = value.decode("utf-8", "backslashreplace") if isinstance(value, bytes) else value
    return text if not isinstance(text, str) or len(text) <= TEXT_MAX else f"{text[:TEXT_MAX]}…"


def _result_of(error: BaseException | None) -> str:
    if error is None:
        return "OK"
    return error.message if isinstance(error, RequestError) else type(error).__name__
