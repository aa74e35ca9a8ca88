"""Raises an error if a library has replaced Python's threads."""

from __future__ import annotations

import sys
from typing import Any, Final, NoReturn

from raftkv.errors import ConfigError

_PATCHERS: Final = (
    # These libraries can replace Python's threads, but raftkv needs the original threads. The columns are the library,
    # its module, the function that checks for a replacement, the library's name for threads, and the call that does not
    # replace threads.
    ("gevent", "gevent.monkey", "is_module_patched", "threading", "monkey.patch_all(thread=False)"),
    ("eventlet", "eventlet.patcher", "is_monkey_patched", "thread", "eventlet.monkey_patch(thread=False)"),
)


def check_threads() -> None:
    """Raise ConfigError if gevent or eventlet has replaced threads with greenlets. The client's event loop would block
    all other greenlets forever.
    """
    for name, module, question, part, instead in _PATCHERS:
        patcher: Any = sys.modules.get(module)
        if patcher is not None and getattr(patcher, question)(part):
            raise ConfigError(
                f"{name} has replaced Python's threads in this process, and the client would hang there for ever; "
                f"it works after {instead}"
            )


def refuse_pickling(one: object) -> NoReturn:
    """The `__reduce__` of objects that cannot be pickled. Raises TypeError."""
    raise TypeError(f"{one!r} belongs to this process: pass the client to the other process, and create it there")
