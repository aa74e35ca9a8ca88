"""The JSON format of a node's log."""

from __future__ import annotations

import json
import logging
import sys

from raftkv.cli.serve.log_format import log_formatter


def record(level: int, text: str, *values: object, failed: bool = False) -> logging.LogRecord:
    error = sys.exc_info() if failed else None
    made = logging.LogRecord("raftkv", level, "/x/raftkv/server/server.py", 120, text, values, error)
    made.created = 1_769_860_800.123456
    return made


def test_a_json_log_line_has_the_fields_of_etcd() -> None:
    line = log_formatter("json", "n%1").format(record(logging.WARNING, 'slow "%s"\n', "disk"))

    assert "\n" not in line
    assert json.loads(line) == {
        "level": "warn",
        "ts": "2026-01-31T12:00:00.123456Z",
        "caller": "server/server.py:120",
        "msg": 'slow "disk"\n',
        "name": "n%1",
    }


def test_a_json_log_line_of_an_exception_has_its_traceback() -> None:
    try:
        raise ValueError("broken")
    except ValueError:
        line = log_formatter("json", "n1").format(record(logging.ERROR, "failed", failed=True))

    assert json.loads(line)["stacktrace"].endswith("ValueError: broken")


def test_a_console_log_line_names_the_member() -> None:
    assert log_formatter("console", "n%1").format(record(logging.INFO, "text")).endswith(" INFO    n%1 text")
