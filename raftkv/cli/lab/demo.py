"""``raftkv demo``. The demo itself is in ``raftkv.lab.drill.demo``."""

from __future__ import annotations

import sys

import click
from rich.console import Console

from raftkv.errors import RaftkvError
from raftkv.system.extras import import_server


@click.command()
@click.option(
    "--plain", is_flag=True, help="Print plain lines and show no prompt, as if the output were not a terminal."
)
@click.option(
    "--fire", is_flag=True, help="Afterwards, destroy all nodes and their disks, and take over from a backup."
)
def demo(plain: bool, fire: bool) -> None:
    """Start three nodes, kill the leader, and count the lost writes.

    Starts a cluster on this host, writes through the Python client, kills the leader with SIGKILL, shows the outage
    from the client's view, and checks that every acknowledged write exists. After the demo, a terminal shows a prompt
    at which you can try out the cluster. At the end, all processes are stopped and all files are deleted.
    """
    import_server()
    from raftkv.cli.lab.demo_prompt import show_prompt
    from raftkv.lab.drill import demo as story

    console = Console()
    interactive = not plain and not fire and sys.stdin.isatty() and console.is_terminal
    try:
        status = story.run(console, prompt=show_prompt if interactive else None, fire=fire)
    except KeyboardInterrupt:
        console.print("\ninterrupted; everything is cleaned up")
        status = 130
    except RaftkvError as error:
        raise click.ClickException(str(error)) from error
    raise SystemExit(status)
