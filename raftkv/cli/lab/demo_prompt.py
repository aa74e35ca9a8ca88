"""The prompt after the demo, which runs commands on its cluster. A light load continues, to measure outages."""

from __future__ import annotations

import shlex
import time
from collections.abc import Sequence
from contextlib import suppress

import click
from rich.console import Console

from raftkv.cli.etcdctl.kv import delete, get, put
from raftkv.cli.exits import Exit
from raftkv.cli.lab.cluster import local
from raftkv.cli.main import report, run
from raftkv.errors import RaftkvError
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.demo_view import in_words
from raftkv.lab.drill.traffic import Traffic

with suppress(ImportError):  # With `readline`, the prompt supports line editing and a history.
    import readline  # noqa: F401

CLUSTER_COMMANDS = ("kill", "pause", "resume", "restart", "partition", "heal", "status")
FAULTS = ("kill", "pause", "partition")
COMMANDS = {"put": put, "get": get, "del": delete} | {name: local.commands[name] for name in CLUSTER_COMMANDS}
_OUTAGE_WATCH_S = 3.0
"""Time after a fault for which the load is observed, before its outage is printed."""
_TRAFFIC_PAUSE_S = 0.05
_QUIET_S = 0.25
"""If no write was acknowledged in this last part of that time, the outage still lasts."""


def show_prompt(cluster: LocalCluster, traffic: Traffic) -> None:
    """Execute commands until `exit` or the end of the input. Ctrl-C cancels only the current line or command."""
    endpoints = list(cluster.endpoints.values())
    click.echo("\nThe cluster keeps running under a light load. `help` lists the commands.")
    click.echo(f"Web page with the state of the cluster and buttons for faults: http://{endpoints[0]}/")
    click.echo(f"From another shell: export RAFTKV_ENDPOINTS={','.join(endpoints)}")
    traffic.writer.pause_s = _TRAFFIC_PAUSE_S
    traffic.start()
    while True:
        try:
            words = shlex.split(input("raftkv> "))
            if words[:1] in (["exit"], ["quit"]):
                return
            _execute(words, cluster, traffic)
        except EOFError:
            click.echo()
            return
        except KeyboardInterrupt:
            click.echo("\n(exit stops the cluster and this prompt)")
        except (RaftkvError, TimeoutError, ValueError) as error:  # ValueError: a quotation mark is missing.
            report(str(error) or type(error).__name__, Exit.FAILED)


def _execute(words: Sequence[str], cluster: LocalCluster, traffic: Traffic) -> None:
    match words:
        case []:
            pass
        case ["help", *_]:
            for name, command in COMMANDS.items():
                arguments = [str(one.metavar) for one in command.params if isinstance(one, click.Argument)]
                click.echo(f"  {' '.join([name, *arguments]):21}{command.get_short_help_str(100)}")
            click.echo("  check                Check that every acknowledged write exists.")
            click.echo("  exit                 Stop the cluster and exit.")
        case ["check", *_]:
            traffic.stop()
            try:
                Console(highlight=False).print(*in_words(traffic.read_back()), sep="\n")
            finally:
                traffic.start()
        case ["put", _]:  # `raftkv put KEY` would read the value from the terminal.
            report("the value is missing; allowed: put KEY VALUE", Exit.BAD_ARGUMENTS)
        case [name, *_] if name in COMMANDS:
            _run(words, cluster, traffic)
        case [name, *_]:
            report(f"unknown command {name!r}; allowed: {', '.join(COMMANDS)}, check, help, exit", Exit.USAGE)


def _run(words: Sequence[str], cluster: LocalCluster, traffic: Traffic) -> None:
    """Run a command of `raftkv` or `raftkv cluster`. After a fault, print the outage."""
    start = time.monotonic()
    endpoints = ",".join(f"http://{endpoint}" for endpoint in cluster.endpoints.values())
    place = ["cluster"] if words[0] in CLUSTER_COMMANDS else ["--endpoints", endpoints]
    code = run([*place, *words], cluster)
    if code == Exit.INTERRUPTED:
        raise KeyboardInterrupt
    if words[0] == "status":
        click.echo(f"{traffic.counts.acknowledged:,} writes acknowledged, {traffic.rate():,.0f} a second")
    if code != Exit.OK or words[0] not in FAULTS or {"-h", "--help"} & {*words}:
        return
    time.sleep(_OUTAGE_WATCH_S)
    gap_ms = traffic.longest_gap_s(start) * 1000
    if traffic.acknowledged_since(time.monotonic() - _QUIET_S):
        leader = f"{cluster.leader() or 'no node'} is the leader"
        click.echo(f"{leader}; the longest time without an acknowledged write was {gap_ms:,.0f} ms")
    else:
        click.echo(f"no write has been acknowledged for {gap_ms:,.0f} ms")
