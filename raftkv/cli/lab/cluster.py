"""``raftkv cluster``: runs a local cluster of real processes.

This module only reads arguments and prints results, and ``raftkv.lab`` runs the cluster. The state of a local cluster
is in a directory (``.raftkv/local`` by default), so commands in different shells can control the same cluster.

A *zone* is an availability zone. A *spare* is a learner that replaces a lost voter by itself. A *tie-breaker* is an
external record that lets half of the voters continue.
"""

from __future__ import annotations

import asyncio
import json
import shlex
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click
from rich.console import Console
from rich.table import Table
from rich.text import Text

from raftkv.cli.clients import login_of_settings
from raftkv.cli.lab.reaching import DEFAULT_DIRECTORY, DIRECTORY_VARIABLE, directions
from raftkv.cli.options import FiniteRange, settings_of
from raftkv.config.settings import ZONE_CHARACTERS_MAX
from raftkv.errors import RaftkvError
from raftkv.lab.cluster import SERVE, LocalCluster, NodeStatus
from raftkv.lab.cluster import state as state_file
from raftkv.lab.cluster.access import signed_in
from raftkv.lab.cluster.members import replace_member
from raftkv.lab.cluster.probe import NodeAnswer
from raftkv.lab.drill.rolling import Rolling, rolling_restart, upgrade
from raftkv.lab.errors import LabError
from raftkv.raft.zones import named_zones, survives_zone
from raftkv.system import logs
from raftkv.system.extras import import_server

SCRIPT = "python cluster/local.py"
"""Shows how to call `raftkv cluster` in a source checkout, where raftkv might not be installed."""


class _Helpful(click.Command):
    """A command whose --help adapts its examples to how the program was started: as `raftkv cluster` or as `python
    cluster/local.py`.
    """

    def get_help(self, ctx: click.Context) -> str:
        is_installed = ctx.find_root().info_name != "local.py"
        return super().get_help(ctx).replace(SCRIPT, "raftkv cluster" if is_installed else SCRIPT)

    def get_short_help_str(self, limit: int = 45) -> str:
        """Return the whole first sentence. The list of commands wraps it."""
        return super().get_short_help_str(sys.maxsize)


class Commands(_Helpful, click.Group):
    """A command group that prints an error of raftkv as one line on standard error, and exits with status 1."""

    command_class = _Helpful

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except RaftkvError as error:
            raise click.ClickException(str(error)) from error


def _dir_option(name: str, **settings: Any) -> Callable[..., Any]:
    return click.option(
        "--dir",
        name,
        type=click.Path(file_okay=False, path_type=Path),
        default=DEFAULT_DIRECTORY,
        show_default=True,
        envvar=DIRECTORY_VARIABLE,
        help="Directory for the cluster's state, data and logs.",
        **settings,
    )


directory_option = _dir_option("directory")
cluster_option = _dir_option("cluster", callback=lambda ctx, _param, directory: ctx.obj or LocalCluster.load(directory))
"""Passes the existing cluster in --dir to the command, or the cluster in `ctx.obj`, which the demo sets."""
zone_option = click.option(
    "--zone", "zones", multiple=True, metavar="NAME", help="All nodes of this zone, at once; repeatable."
)


def _zone_names(_ctx: click.Context, _param: click.Parameter, text: str | None) -> list[str]:
    names = [] if text is None else [name.strip() for name in text.split(",")]
    if not all(name.isprintable() and 0 < len(name) <= ZONE_CHARACTERS_MAX for name in names):
        raise click.BadParameter(
            f"{text!r}; allowed: names of 1 to {ZONE_CHARACTERS_MAX} printable characters, such as a,b,c"
        )
    return names


@click.group(
    "cluster", cls=Commands, context_settings={"help_option_names": ["-h", "--help"]}, invoke_without_command=True
)
@click.pass_context
def local(ctx: click.Context) -> None:
    """Start a cluster of real raftkv processes on this host, break it, and watch it recover.

    \b
    python cluster/local.py up
    python cluster/local.py kill n2
    python cluster/local.py partition 'n1|n2,n3'
    python cluster/local.py status
    python cluster/local.py down
    python cluster/local.py up --nodes 6 --zones a,b,c -- --voters 3
    python cluster/local.py kill --zone a
    """  # noqa: D301 - click reads the \b
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())


@local.command()
@click.option("--nodes", type=click.IntRange(1, 9), default=None, help="Number of nodes.  [default: 3]")
@click.option(
    "--zones", callback=_zone_names, metavar="NAMES", help="Deal the nodes to these zones in turn, such as a,b,c."
)
@click.option(
    "--tie-breaker",
    is_flag=False,
    flag_value="",
    default=None,
    metavar="[URL]",
    help="With 2 or 4 nodes, let half of them continue when the other half fails. URL is the address of the "
    "tie-breaker record.  [default: in --dir]",
)
@click.option(
    "--proxy/--no-proxy",
    default=True,
    show_default=True,
    help="Relay the traffic between nodes through a proxy. The commands `partition` and `cut` need the proxy.",
)
@click.option(
    "--gateway", is_flag=True, help="Also serve JSON, health checks and metrics on a separate port of each node."
)
@click.option("--tls", is_flag=True, help="Use TLS for clients, with automatically created certificates.")
@click.option(
    "--command",
    "server",
    default=None,
    help="Server command to run instead of raftkv, which must accept the flags of etcd.",
)
@directory_option
@click.argument("flags", nargs=-1, type=click.UNPROCESSED)
def up(
    nodes: int | None,
    zones: list[str],
    tie_breaker: str | None,
    proxy: bool,
    gateway: bool,
    tls: bool,
    server: str | None,
    directory: Path,
    flags: tuple[str, ...],
) -> None:
    """Start a new cluster, or restart the stopped cluster in --dir. The FLAGS after `--` are passed to every node."""
    if zones and any(word.partition("=")[0] == "--zone" for word in flags):
        raise click.UsageError("--zone would put all nodes into one zone; allowed: either --zones or --zone")
    if server is None:
        import_server()
    is_new = not state_file.exists(directory)
    if not is_new:
        cluster = LocalCluster.load(directory)
        if any(cluster.pid(name) for name in cluster.names):
            raise click.ClickException(f"the cluster in {directory} is running; `status` shows it, `down` ends it")
        has_options = any((zones, flags, server, gateway, tls, tie_breaker is not None))
        if nodes not in (None, len(cluster.names)) or has_options:
            raise click.ClickException(
                f"{directory} holds a cluster of {len(cluster.names)} nodes; restart it with `up` and no other flags, "
                "or delete it with `down`"
            )
    else:
        command = server.split() if server else SERVE
        cluster = LocalCluster.create(
            directory,
            nodes=nodes or 3,
            zones=zones,
            proxy=proxy,
            gateway=gateway,
            tls=tls,
            tie_breaker=tie_breaker,
            command=command,
            flags=flags,
        )
    try:
        cluster.up()
    except BaseException:
        cluster.down(keep_data=not is_new)
        raise
    click.echo(f"{len(cluster.names)} nodes are serving; data and logs are in {directory}\n")
    for name, node in cluster.state.nodes.items():
        details = (node.endpoint, node.http_url and f"{node.http_url}/v3/", node.zone and f"zone {node.zone}")
        click.echo("  ".join(["", name, *filter(None, details)]))
    click.echo(f"\n{directions(cluster)}")
    if len(named_zones(zones)) > 1:
        _warn_of_fatal_zones(cluster)


def _warn_of_fatal_zones(cluster: LocalCluster) -> None:
    """Warn if the loss of a single zone would cost the quorum."""
    voting = [cluster.zones[name] for name in cluster.voters()]
    has_tie_breaker = cluster.state.flag("--tie-breaker") is not None
    fatal = [
        zone
        for zone in named_zones(voting)
        if not survives_zone(zone, voting, len(voting), has_tie_breaker=has_tie_breaker)
    ]
    if fatal:
        click.echo(
            f"Warning: the cluster stops if it loses zone {' or '.join(fatal)}. Use three zones with `-- --voters 3`, "
            "or two with `--tie-breaker -- --voters 4`",
            err=True,
        )


@local.command()
@click.option("--json", "as_json", is_flag=True, help="Print a JSON object instead of a table.")
@cluster_option
def status(as_json: bool, cluster: LocalCluster) -> None:
    """Show the process, the zone and the Raft role of every node, and the network links that are cut."""
    with ExitStack() as stack:
        try:
            stack.enter_context(_signed_in(cluster))
        except LabError as error:  # The status helps to find out why the login failed.
            click.echo(f"Warning: {error}", err=True)
        nodes = cluster.status()
    cuts = [f"{a}>{b} {rule.mode.value}" for (a, b), rule in sorted(cluster.rules().items())]
    if as_json:
        click.echo(json.dumps({"nodes": [_node_as_json(node) for node in nodes], "links": cuts}))
        return
    Console(width=None if sys.stdout.isatty() else 200).print(_status_table(nodes))
    if cuts:
        click.echo("links: " + ", ".join(cuts))
    is_in_demo = click.get_current_context().obj is not None
    if not is_in_demo:
        click.echo(f"\n{directions(cluster)}")


@local.command()
@click.argument("names", nargs=-1, metavar="[NODE...]")
@zone_option
@cluster_option
def kill(names: tuple[str, ...], zones: tuple[str, ...], cluster: LocalCluster) -> None:
    """Kill nodes with SIGKILL. NODE can be the word leader, also for stop, pause and restart."""
    cluster.kill(*_victims(cluster, names, zones, "killing"))


@local.command()
@click.argument("names", nargs=-1, metavar="[NODE...]")
@zone_option
@cluster_option
def stop(names: tuple[str, ...], zones: tuple[str, ...], cluster: LocalCluster) -> None:
    """Stop nodes with SIGTERM. A leader transfers its leadership before it stops."""
    cluster.stop(*_victims(cluster, names, zones, "stopping"))


@local.command()
@click.argument("names", nargs=-1, metavar="[NODE...]")
@zone_option
@cluster_option
def pause(names: tuple[str, ...], zones: tuple[str, ...], cluster: LocalCluster) -> None:
    """Pause nodes with SIGSTOP. A paused node keeps its connections open, but does not respond."""
    cluster.pause(*_victims(cluster, names, zones, "pausing"))


@local.command()
@click.argument("names", nargs=-1, metavar="[NODE...]")
@zone_option
@cluster_option
def resume(names: tuple[str, ...], zones: tuple[str, ...], cluster: LocalCluster) -> None:
    """Resume paused nodes with SIGCONT, by default all of them."""
    chosen = [*names, *_running_in(cluster, zones)]
    cluster.resume(*(chosen or [name for name in cluster.names if cluster.process_state(name) == "paused"]))


@local.command()
@click.argument("names", nargs=-1, metavar="[NODE...]")
@zone_option
@cluster_option
def restart(names: tuple[str, ...], zones: tuple[str, ...], cluster: LocalCluster) -> None:
    """Restart nodes, and keep their data. Without NODE or --zone, start all nodes that are stopped."""
    absent = [name for name in cluster.names if cluster.pid(name) is None]
    if names or zones:
        together = list(dict.fromkeys(name for zone in zones for name in cluster.in_zone(zone)))
        cluster.restart(*(name for name in _nodes(cluster, names, "restarting") if name not in together))
        cluster.stop(*together)
        cluster.start(together)
    elif absent:
        cluster.start(absent)
    else:
        raise click.ClickException("all nodes are running; name those to restart: " + " ".join(cluster.names))


def _victims(cluster: LocalCluster, names: tuple[str, ...], zones: tuple[str, ...], verb: str) -> list[str]:
    """Return the named nodes, and the running ones of the named zones."""
    if not names and not zones:
        raise click.UsageError("missing argument NODE... or --zone NAME")
    return _nodes(cluster, (*names, *_running_in(cluster, zones)), verb)


def _running_in(cluster: LocalCluster, zones: tuple[str, ...]) -> list[str]:
    running = [name for zone in zones for name in cluster.in_zone(zone) if cluster.pid(name)]
    if zones and not running:
        raise click.ClickException(f"no node of zone {' or '.join(zones)} is running")
    return running


def _nodes(cluster: LocalCluster, names: tuple[str, ...], verb: str) -> list[str]:
    """Replace the word `leader` by the leader's name, and print this name on stderr."""
    if "leader" in names:
        leader = cluster.wait_for_leader()
        click.echo(f"{verb} {leader}, the leader", err=True)
        names = tuple(leader if name == "leader" else name for name in names)
    return list(dict.fromkeys(names))


def _signed_in(cluster: LocalCluster) -> AbstractContextManager[None]:
    """Log in to the cluster as the user that --user or $RAFTKV_USER names."""
    login = login_of_settings(settings_of(click.get_current_context()))
    return signed_in(cluster.endpoints.values(), cluster.tls, login)


@local.command("replace")
@click.argument("name", metavar="NODE")
@cluster_option
def replace_member_of(name: str, cluster: LocalCluster) -> None:
    """Remove a node from the cluster, and add it again as a new member with an empty data directory, while the other
    nodes keep running.
    """
    with _signed_in(cluster):
        old, new = replace_member(cluster, name)
    click.echo(f"member {old:x} is removed; {name} is member {new:x} now")


def load_option(command: Callable[..., Any]) -> Callable[..., Any]:
    return click.option(
        "--load",
        type=FiniteRange(0),
        default=500,
        show_default=True,
        help="Number of test writes per second while the nodes restart.",
    )(command)


@local.command("rolling-restart")
@load_option
@cluster_option
def restart_rolling(load: float, cluster: LocalCluster) -> None:
    """Restart all nodes one by one with SIGTERM, while clients read and write. The exit status is 1 if a client request
    failed, a write was lost, or the nodes have different data.
    """
    with _signed_in(cluster):
        _show_and_exit(asyncio.run(rolling_restart(cluster, load=load, tell=click.echo)))


@local.command("upgrade")
@click.option(
    "--to",
    "command",
    required=True,
    metavar="COMMAND",
    help="Server command with which the nodes are restarted; the flags of each node are appended to it.",
)
@click.option(
    "--kill-leader", is_flag=True, help="Kill the leader with SIGKILL halfway through the upgrade, and restart it."
)
@click.argument("names", nargs=-1, metavar="[NODE...]")
@load_option
@cluster_option
def upgrade_nodes(command: str, kill_leader: bool, names: tuple[str, ...], load: float, cluster: LocalCluster) -> None:
    """Restart nodes one by one with the server command given by --to, while clients read and write. The nodes keep
    their data. Without NODE, all nodes are restarted.

    The exit status is 1 if a client request failed, a write was lost, or the nodes have different data. If a node does
    not start with the new command, it is restarted with its previous command. To go back to the old version, run
    `upgrade` with the old command before the last node is restarted.

    The following command upgrades to the version of raftkv in /opt/raftkv-next. Python's flag -P ignores the version in
    the current directory.

    \b
    python cluster/local.py upgrade --to 'env PYTHONPATH=/opt/raftkv-next python -P -m raftkv serve'
    """  # noqa: D301 - click reads the \b
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise click.BadParameter(f"{command!r}: {error}", param_hint="--to") from error
    with _signed_in(cluster):
        _show_and_exit(
            asyncio.run(upgrade(cluster, words, load=load, kill_leader=kill_leader, tell=click.echo, names=names))
        )


@local.command()
@click.argument("groups", required=False, metavar="[GROUPS]")
@zone_option
@cluster_option
def partition(groups: str | None, zones: tuple[str, ...], cluster: LocalCluster) -> None:
    """Cut all links between GROUPS of nodes, such as 'n1|n2,n3'. Each --zone is a group. Connections between the groups
    stay open, but their data is held back until you run `heal`.
    """
    if groups is None and not zones:
        raise click.UsageError("missing argument GROUPS or --zone NAME")
    of_zones = [",".join(cluster.in_zone(zone)) for zone in zones]
    cut = cluster.partition("|".join(filter(None, [groups, *of_zones])))
    click.echo("cut: " + " | ".join(",".join(group) for group in cut))


@local.command("cut")
@click.argument("sources")
@click.argument("targets")
@cluster_option
def cut_one_way(sources: str, targets: str, cluster: LocalCluster) -> None:
    """Cut links in one direction, so that the nodes TARGETS receive nothing from the nodes SOURCES. SOURCES and TARGETS
    are names of nodes, separated by commas.
    """
    cluster.cut_one_way(sources.split(","), targets.split(","))


@local.command()
@cluster_option
def heal(cluster: LocalCluster) -> None:
    """Restore all links between the nodes."""
    cluster.heal()


@local.command("logs")
@click.argument("names", nargs=-1, metavar="[NODE...]")
@click.option("-f", "--follow", is_flag=True, help="Continue to print new log lines as they are written.")
@click.option(
    "-n",
    "--lines",
    type=click.IntRange(0),
    default=20,
    show_default=True,
    help="Number of lines to show for each node.",
)
@cluster_option
def show_logs(names: tuple[str, ...], follow: bool, lines: int, cluster: LocalCluster) -> None:
    """Show the last lines of the nodes' logs, by default of all nodes."""
    shown = names or tuple(cluster.names)
    for name in shown:
        for line in cluster.log_tail(name, lines):
            click.echo(f"{name} | {line}")
    if follow:
        for name, line in logs.follow({name: cluster.log_path(name) for name in shown}):
            click.echo(f"{name} | {line}")


@local.command()
@click.option("--keep-data", is_flag=True, help="Keep the data of the nodes, so that `up` can start them again.")
@cluster_option
def down(keep_data: bool, cluster: LocalCluster) -> None:
    """Stop all processes of the cluster, and delete its data and logs."""
    cluster.down(keep_data=keep_data)


def _show_and_exit(found: Rolling) -> None:
    click.echo(
        f"{found.requests + found.load_requests:,} requests with the default timeout, {found.failed.total()} failed; the longest "
        f"time without a write was {found.write_outage_s * 1000:.0f} ms, without a read {found.read_outage_s * 1000:.0f} ms; "
        f"{len(found.lost)} acknowledged writes lost; the history is {found.linearizable}; the nodes "
        + ("have the same data" if found.has_same_data else "have different data")
    )
    for kind, count in found.failed.items():
        click.echo(f"  {count} x {kind}")
    if not found.has_same_data:
        for name, value in found.hashes.items():
            click.echo(f"  {name}: {value}")
    sys.exit(0 if found.ok else 1)


def _status_table(nodes: list[NodeStatus]) -> Table:
    titles = ("NODE", "PROCESS", "PID", "ENDPOINT", "ROLE", "TERM", "APPLIED", "REVISION")
    table = Table(*titles, box=None, pad_edge=False)
    if any(node.zone for node in nodes):
        table.add_column("ZONE")
    for node in nodes:
        zone = [Text(node.zone)] if node.zone else []
        table.add_row(node.name, node.state, str(node.pid or "-"), node.endpoint, *_answer_columns(node.answer), *zone)
    return table


def _answer_columns(answer: NodeAnswer | str) -> tuple[str, ...]:
    if isinstance(answer, str):
        return (answer, "-", "-", "-")
    following = "spare" if answer.is_learner else "follower"
    role = "leader" if answer.leads else following if answer.leader_id else "no leader"
    return (role, str(answer.term), str(answer.applied_index), str(answer.revision))


def _node_as_json(node: NodeStatus) -> dict[str, Any]:
    raw = asdict(node) | {"answer": None, "error": None}
    if isinstance(node.answer, NodeAnswer):
        return raw | {"answer": asdict(node.answer) | {"leads": node.answer.leads}}
    return raw | {"error": node.answer}
