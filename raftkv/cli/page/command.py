"""The command `raftkv page`, which checks its credential, prints the page's address, and opens a browser."""

from __future__ import annotations

import os
import sys
import threading
import webbrowser
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from raftkv.cli.exits import Failure
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Settings
from raftkv.cli.page.link import LIVE
from raftkv.cli.page.relay import Relay
from raftkv.cli.page.upstream import Upstream
from raftkv.cli.signals import Interrupted, ending_signals, interruptible
from raftkv.errors import USER_NAME_EMPTY

ROLE = "raftkv-monitor"
EXAMPLES = """
raftkv --login ann.login page                   press Ctrl-C to exit
raftkv --secret-file cluster.secret page        on a member's host, as root
raftkv --cacert ca.pem --user ann --endpoints 10.0.0.1:2379 page
raftkv --login ann.login page --port 8379       for ssh -L 8379:127.0.0.1:8379
"""


@command("page", examples=EXAMPLES)
@positional_args("", "page command does not accept argument")
@click.option("--port", type=click.IntRange(0, 65535), default=0, help="Port on 127.0.0.1.  [default: a free one]")
def page(settings: Settings, port: int) -> None:
    """Open the live page in a browser, with the credential of this command. The page outlives each member.

    The printed address works once. The command also uses the members' advertised URLs, unless --discover=false is given.
    """
    with suppress(Interrupted), interruptible(ending_signals()), closing(Upstream(settings)) as upstream:
        _check_login(upstream)
        try:
            relay = Relay(port, upstream, announce=_announce)
        except OSError as error:
            raise Failure(f"cannot listen on 127.0.0.1:{port}: {error.strerror}; choose another --port") from None
        with relay, _browser_opened(relay):
            relay.invite()
            click.echo("Each address works once. Press Ctrl-C to exit.", err=True)
            relay.serve_forever()


def _check_login(upstream: Upstream) -> None:
    with upstream.request("GET", LIVE, None) as answer:
        if answer.status != HTTPStatus.UNAUTHORIZED:
            return
        refusal = answer.read_all().decode(errors="replace").strip()
    if "permission denied" in refusal:
        user = upstream.user()
        remedy = f"login create NAME --role {ROLE}" if upstream.is_login else f"user grant-role {user} {ROLE}"
        raise Failure(f"the page needs the role {ROLE}, which {user} lacks; see raftkv {remedy}")
    if USER_NAME_EMPTY in refusal:
        raise Failure("the page needs --user, because members take no user from your own certificates over HTTP")
    raise Failure(refusal)


def _announce(address: str) -> None:
    with suppress(OSError):  # A pipe may be closed after the first line.
        click.echo(f"open {address}")


def _has_browser() -> bool:
    """Without a display, `webbrowser` would start a text browser, which cannot run the page."""
    if any(os.environ.get(name) for name in ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY")):
        return True
    return sys.platform in ("darwin", "win32") and "SSH_CONNECTION" not in os.environ


@contextmanager
def _browser_opened(relay: Relay) -> Iterator[None]:
    """Open the page by way of a private file, because other users can read the arguments of a browser."""
    if not _has_browser():
        yield
        return
    snaps = Path("~/snap").expanduser()  # A browser from a snap has its own /tmp, but can read the home directory.
    with TemporaryDirectory(prefix="raftkv-page-", dir=snaps.parent if snaps.is_dir() else None) as directory:
        file = Path(directory, "open.html")
        file.write_text(f'<!doctype html><meta http-equiv="refresh" content="0;url={relay.new_address()}">')
        threading.Thread(target=webbrowser.open, args=[file.as_uri()], name="raftkv-browser", daemon=True).start()
        yield
