"""Settings for all tests."""

from __future__ import annotations

import faulthandler
import gc
import logging
import os
import re
import signal
import sys
from collections.abc import Generator, Iterator
from dataclasses import is_dataclass
from enum import Enum
from pathlib import Path

import pytest

pytest_plugins = [
    "tests.alone",
    "tests.needs",
    "tests.parts",
    "tests.rotation",
    "tests.times.plugin",
    "tests.forking.plugin",
]

PARAMETER_CHARACTERS_MAX = 60
ALL_LONG = re.compile(rb"^pytestmark = \[?pytest\.mark\.long\b", re.MULTILINE)

# Without keys, botocore would ask the metadata service of a cloud. The nodes that tests start inherit the variable.
os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
# grpcio would print a line into the report whenever a test stops a server.
os.environ.setdefault("GRPC_VERBOSITY", "NONE")
# Tests start released versions and installed packages hundreds of times. Compile what they import, and only once.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
os.environ["PIP_COMPILE"] = "false"
sys.dont_write_bytecode = False


def pytest_configure() -> None:
    """A shell starts background processes with SIGINT ignored, and child processes inherit that. Some tests send
    SIGINT.
    """
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Pause the garbage collector, whose passes over the growing heap slow down the collection of tests."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """`make test` does not import the files that have only long tests, which saves a quarter of the collection."""
    is_candidate = config.getoption("markexpr") == "not long" and collection_path.match("test_*.py")
    return True if is_candidate and ALL_LONG.search(collection_path.read_bytes()) else None


def pytest_sessionfinish() -> None:
    """Let pytest's last garbage collection find what the fixtures of modules and packages have left open."""
    gc.unfreeze()


@pytest.fixture(autouse=True)
def garbage_collected(request: pytest.FixtureRequest, caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """An unclosed socket or a coroutine that never ran fails the test that has left it, and not a later one.

    The collection is fast because it skips the frozen objects, which existed before the test.
    """
    yield
    if request.node.funcargs is None:  # After Ctrl-C. An error here would hide the report of earlier failures.
        return
    request.node.funcargs.clear()  # The values of the other fixtures, which have ended.
    for phase in ("setup", "call"):
        caplog.get_records(phase).clear()  # A logged traceback keeps its frames.
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True)
def soak_left_alone(request: pytest.FixtureRequest) -> None:
    """A soak may outlast `faulthandler_timeout`. Its own limit is `SOAK_S_MAX` in tests/rotation.py."""
    if request.node.get_closest_marker("before_release"):
        faulthandler.cancel_dump_traceback_later()


@pytest.fixture(autouse=True)
def logger_restored() -> Iterator[None]:
    """A command that runs in this process sets up logging. Later tests would write to its closed streams."""
    log = logging.getLogger("raftkv")
    handlers, propagate, level = log.handlers[:], log.propagate, log.level
    yield
    log.handlers[:], log.propagate = handlers, propagate
    if log.level != level:
        log.setLevel(level)


def pytest_make_parametrize_id(val: object) -> str | None:
    """Name a parameter by its contents if pytest would only number it (`flags0`)."""
    if not isinstance(val, dict | list | tuple | BaseException) and not is_dataclass(val):
        return None
    text = _text_of(val)
    return None if text is None else text[:PARAMETER_CHARACTERS_MAX] or "empty"


def _text_of(value: object) -> str | None:
    """The same text in all processes of a parallel run, or None."""
    if isinstance(value, dict):
        return _text_of([f"{name}={_text_of(one)}" for name, one in value.items()])
    if isinstance(value, list | tuple):
        texts = [_text_of(one) for one in value]
        return None if None in texts else " ".join(map(str, texts))
    if isinstance(value, str | bytes):
        return ascii(value).removeprefix("b")[1:-1]
    if isinstance(value, Enum):
        return value.name
    if isinstance(value, BaseException) or is_dataclass(value):
        text = repr(value)
        return None if "{" in text or " at 0x" in text else text
    return str(value) if value is None or isinstance(value, int | float) else None
