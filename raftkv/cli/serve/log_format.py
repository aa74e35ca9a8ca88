"""Sets up the log of a node: text for people, or JSON with etcd's field names for log collectors. A line of JSON:

{"level":"info","ts":"2026-01-31T12:00:00.123456Z","caller":"server/server.py:120","msg":"became the leader","name":"n1"}
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import PurePath
from typing import Final, TextIO

from raftkv.config import ServerConfig
from raftkv.config.serve_flags import LOG_LEVELS
from raftkv.errors import ConfigError, RaftkvError
from raftkv.system.log_output import LogFile, LogOutput, log_handler, unblock_stream

LOG_STREAMS = {"default": "stderr", "stderr": "stderr", "stdout": "stdout", "systemd/journal": "stderr"}
"""The stream for each value of --log-outputs that is not a file name. systemd writes stderr to its journal."""

_LEVELS: Final = {logging.WARNING: "warn", logging.CRITICAL: "fatal"}


def log_formatter(log_format: str, name: str) -> logging.Formatter:
    """Return the formatter of the member `name` for a value of --log-format."""
    if log_format == "json":
        return JsonFormatter(name)
    escaped = name.replace("%", "%%")
    return logging.Formatter(f"%(asctime)s %(levelname)-7s {escaped} %(message)s")


class JsonFormatter(logging.Formatter):
    """Formats each log event as one JSON object. If an event has a traceback, it is in the field `stacktrace`."""

    def __init__(self, name: str) -> None:
        super().__init__()
        self._name = name

    def format(self, record: logging.LogRecord) -> str:
        time = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="microseconds")
        fields = {
            "level": _LEVELS.get(record.levelno, record.levelname.lower()),
            "ts": time.replace("+00:00", "Z"),
            "caller": f"{'/'.join(PurePath(record.pathname).parts[-2:])}:{record.lineno}",
            "msg": record.getMessage(),
            "name": self._name,
        }
        if record.exc_info:
            fields["stacktrace"] = self.formatException(record.exc_info)
        return json.dumps(fields, ensure_ascii=False, separators=(",", ":"))


def set_up_logging(config: ServerConfig) -> None:
    """Send the log to the configured outputs. Raises ConfigError if a file cannot be written."""
    unblock_stream("stderr")
    log_to(map(_opened, _output_names(config)), config)


@contextmanager
def end_logged_in_files(config: ServerConfig) -> Iterator[None]:
    """Write the error that ends the node to the outputs of `set_up_logging`. The command itself prints it to stderr."""
    try:
        yield
    except RaftkvError as error:
        record = logging.LogRecord("raftkv", logging.CRITICAL, __file__, 0, str(error), None, None)
        for name, handler in zip(_output_names(config), logging.getLogger("raftkv").handlers, strict=False):
            if name != "stderr":
                handler.handle(record)
        raise


def _output_names(config: ServerConfig) -> list[str]:
    return list(dict.fromkeys(LOG_STREAMS.get(one, one) for one in config.log_outputs))


def log_to(outputs: Iterable[TextIO | LogOutput], config: ServerConfig) -> None:
    """Send the log to these outputs, with the configured format and level."""
    formatter = log_formatter(config.log_format, config.name)
    root = logging.getLogger("raftkv")
    root.handlers[:] = [log_handler(output, formatter) for output in outputs]
    root.propagate = False
    root.setLevel(LOG_LEVELS[config.log_level])


def _opened(output: str) -> TextIO | LogOutput:
    if output in LOG_STREAMS:
        return unblock_stream("stdout" if output == "stdout" else "stderr")
    try:
        return LogOutput(output, LogFile(output).descriptor)
    except OSError as error:
        raise ConfigError(f"--log-outputs: {output}: {error.strerror}; allowed are stderr, stdout and files") from None
