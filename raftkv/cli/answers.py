"""Sends the request of a command, and prints the response.

The functions import protobuf only when they are called, so that --help and shell completion stay fast.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from raftkv.cli.clients import HALF_OF_NAMES, await_dns, caller_of
from raftkv.cli.goformat import quote
from raftkv.cli.options import Settings
from raftkv.errors import PermissionDenied

if TYPE_CHECKING:
    from google.protobuf.message import Message


def call(settings: Settings, path: str, request: Message | None = None, /, **fields: Any) -> Any:
    """Send one request to the gRPC method `path`, on a connection of its own. See `raftkv.net.caller.Caller.call`."""
    with calling(settings, path, fields.get("key", getattr(request, "key", b""))) as send:
        return send(request, **fields)


@contextmanager
def calling(settings: Settings, path: str, key: bytes) -> Iterator[Callable[..., Any]]:
    """Yield a function that sends requests about `key` to one method, all on the same connection."""
    with caller_of(settings) as caller:
        try:
            yield partial(caller.call, path)
        except PermissionDenied as error:
            error.add_note(_denial(settings, path, key))
            raise


def _denial(settings: Settings, path: str, key: bytes) -> str:
    """Say who was denied what, which etcd's error text leaves out."""
    user = "" if settings.auth_jwt_token else settings.user.partition(":")[0]
    who = f"user {user}" if user else "the user of this token or certificate"
    what = path.rpartition("/")[2] + (f" of {quote(os.fsencode(settings.namespace) + key).decode()}" if key else "")
    return f"no role of {who} allows this request: {what}"


def call_each(settings: Settings, endpoints: Sequence[str], path: str, /, **fields: Any) -> list[Any]:
    """Send a request to all endpoints in parallel, and return a response or a `RequestError` for each."""
    from raftkv.net.caller import ask_all

    def ask(endpoint: str) -> Any:
        with caller_of(settings, [endpoint]) as caller:
            return caller.call(path, **fields)

    await_dns(settings, endpoints, share=HALF_OF_NAMES)
    return ask_all(endpoints, ask)


def show_answer(settings: Settings, kind: str, path: str, request: Message | None = None, /, **fields: Any) -> None:
    """Send a request, and print the response. If the output format cannot print this `kind` of response, fail before
    sending.
    """
    from raftkv.cli.printers import printer

    show = printer(settings, kind)
    show(call(settings, path, request, **fields))


def show_text(settings: Settings, path: str, text: str | Callable[[Any], str], /, **fields: Any) -> None:
    """Send a request. The output format `simple` prints `text`, which may be a function of the response; the others
    print the whole response.
    """
    from raftkv.cli.printers.users import answer_printer

    show = answer_printer(settings)
    answer = call(settings, path, **fields)
    show(text if isinstance(text, str) else text(answer), answer)
