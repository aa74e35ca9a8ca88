"""`raftkv serve`: runs a node until SIGTERM or Ctrl-C.

The flags have the same names as in etcd. This module defines the flags that raftkv implements, and
`raftkv.cli.serve.etcd_flags` lists all other flags of etcd. `raftkv.cli.serve.flag_sources` reads all flags from the command line,
environment variables or a file, and `raftkv.config` checks the values.
"""

from __future__ import annotations

import logging
import os
import textwrap
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeVar

import click

from raftkv.cli.options import Duration, Flag
from raftkv.cli.serve import etcd_flags
from raftkv.cli.serve.etcd_flags import EtcdFlag
from raftkv.cli.serve.flag_sources import gather, words_for
from raftkv.cli.serve.log_format import LOG_FORMATS, LOG_LEVELS, set_up_logging
from raftkv.cli.serve.node_config import PEER_TLS_FLAGS, TIE_BREAKER_FLAGS, TLS_FLAGS, config_from, with_reachable_host
from raftkv.cli.serve.node_process import run, run_loop
from raftkv.cli.units import parse_size, parse_time
from raftkv.cli.version import show_version
from raftkv.config import (
    AUTH_TOKEN_TTL_S,
    DEFAULT_TOKEN,
    QUOTA_BYTES,
)
from raftkv.errors import ConfigError
from raftkv.net.addresses import (
    DEFAULT_CLIENT_URL,
    DEFAULT_PEER_URL,
)
from raftkv.net.tls_config import TLS_VERSIONS

log = logging.getLogger("raftkv")

F = TypeVar("F", bound=Callable[..., Any])

EXAMPLES = """\b
Examples:
  raftkv serve
      start a single node that serves clients on 127.0.0.1:2379, with its data in ./default.raftkv
  raftkv serve --listen-client-urls https://127.0.0.1:2379 --cert-file node.pem --key-file node.key
      serve clients with TLS; add --trusted-ca-file ca.pem to accept only clients with a certificate of this CA
  raftkv serve --name n1 --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380 \\
      --listen-peer-urls http://10.0.0.1:2380 --listen-client-urls http://10.0.0.1:2379
      start the first of three nodes; start the other two with their own names and addresses
"""


class Number(click.ParamType):  # type: ignore[type-arg]  # Not generic in older clicks.
    """Type of flags with a whole number, which can be hexadecimal as in Go (`0x200000000`). Flags for sizes and times
    also accept a unit (`8GB`, `5m`).
    """

    name = "integer"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        with suppress(ValueError):
            return int(value, 0 if value.lower().startswith(("0x", "0o", "0b")) else 10)
        allowed = ""
        if param is not None and param.metavar in QUANTITIES:
            allowed, parse = QUANTITIES[param.metavar]
            with suppress(ValueError):
                if (number := parse(value)).is_integer():
                    return int(number)
        raise click.BadParameter(f"{value!r} is not a whole number{allowed}", ctx, param)


QUANTITIES: dict[str, tuple[str, Callable[[str], float]]] = {
    "BYTES": (" of bytes, nor a size such as 512MB", lambda text: float(parse_size(text))),
    "MS": (" of milliseconds, nor a time such as 300ms", lambda text: round(parse_time(text) * 1000, 6)),
    "SECONDS": (" of seconds, nor a time such as 5m", parse_time),
}
"""Maps the metavar of a flag, such as `BYTES`, to a pair: the last words of the error message for an invalid value, and
the function that parses a value with a unit, such as `5m`.
"""


class Retention(click.ParamType):  # type: ignore[type-arg]
    """Type of the flag --auto-compaction-retention: how much history is kept. The flag --auto-compaction-mode decides
    whether the value is a time or a number of revisions.
    """

    name = "retention"


def flag(name: str, *, etcd_name: str = "", **attributes: Any) -> Callable[[F], F]:
    """Add a flag to `raftkv serve`. `etcd_name` is another name that some versions of etcd use for the flag."""
    names = [name, etcd_name] if etcd_name else [name]
    if type(attributes.get("default")) is int:
        attributes.setdefault("type", Number())
    return click.option(*names, name.removeprefix("--").replace("-", "_"), **{"show_default": True, **attributes})


class EtcdOption(click.Option):
    """A flag of etcd that raftkv does not implement. `raftkv.cli.serve.etcd_flags` defines whether the flag is rejected, or
    accepted without effect.
    """

    def __init__(self, row: EtcdFlag) -> None:
        super().__init__([f"--{row.name}"], hidden=True, expose_value=False, help=row.reason)
        self.is_switch = row.is_switch


ETCD_OPTIONS = tuple(map(EtcdOption, etcd_flags.FLAGS))


@dataclass(frozen=True, slots=True)
class ParsedFlag:
    """Where each flag was set, and warnings about the flags.

    Attributes:
        notes: warnings to log as soon as logging is set up.
        where: environment variable, or file and line, that has set each flag, by option name; empty for the command
            line.
    """

    notes: list[str]
    where: dict[str, str]


class ServeCommand(click.Command):
    """Reads flags from the command line, environment variables and a file, as etcd does. In the text of --help, the
    flags for TLS are in separate sections.
    """

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        return [*super().get_params(ctx), *ETCD_OPTIONS]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if ctx.resilient_parsing:  # Click sets `resilient_parsing` if the shell only requests completions.
            return super().parse_args(ctx, args)
        options = {name: one for one in self.get_params(ctx) if isinstance(one, click.Option) for name in one.opts}
        words = gather(args, options, os.environ)
        notes = etcd_flags.judge(one for one in words.given if isinstance(options[one.name], EtcdOption))
        ours = [one for one in words.given if not isinstance(options[one.name], EtcdOption)]
        where = {str(options[one.name].name): one.where for one in ours}
        ctx.obj = ParsedFlag(notes + words.notes, where)
        try:
            return super().parse_args(ctx, words_for(options, ours) + words.others)
        except click.BadParameter as error:
            if error.param is not None and (place := where.get(str(error.param.name))):
                message = f"{error.message.rstrip('.')} ({place})"
                raise click.BadParameter(message, error.ctx, error.param) from None
            raise

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        peers = frozenset(PEER_TLS_FLAGS.values())
        others = frozenset(str(one.name) for one in self.get_params(ctx)) - TLS_FLAGS - peers - TIE_BREAKER_FLAGS
        for title, chosen in (
            ("Options", others),
            ("Tie-breaker, with which half of the members can continue alone", TIE_BREAKER_FLAGS),
            ("TLS for clients, at https:// URLs", TLS_FLAGS),
            ("TLS between members, at https:// URLs", peers),
        ):
            shown = (one for one in self.get_params(ctx) if one.name in chosen)
            with formatter.section(title):
                formatter.write_dl([record for one in shown if (record := one.get_help_record(ctx)) is not None])
        for title, refused in (
            ("Flags of etcd that are accepted without effect", False),
            ("Flags of etcd that are rejected", True),
        ):
            with formatter.section(title):
                for reason, names in etcd_flags.names_by_reason(refused=refused).items():
                    lines = textwrap.wrap(", ".join(f"--{name}" for name in names), 72, break_on_hyphens=False)
                    formatter.write("".join(f"  {line}\n" for line in lines))
                    formatter.write("".join(f"      {line}\n" for line in textwrap.wrap(reason, 68)))


@click.command(
    "serve",
    cls=ServeCommand,
    epilog=EXAMPLES,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 120},
)
@flag("--name", default="default", metavar="NAME", help="Name of this member.")
@flag(
    "--zone",
    default="",
    show_default=False,
    metavar="ZONE",
    help="Failure domain of this member, such as its rack or site. `raftkv doctor` checks whether the failure "
    "of one zone stops the cluster.",
)
@flag("--data-dir", default=None, metavar="DIR", show_default="NAME.raftkv", help="Data directory of this member.")
@flag("--listen-client-urls", default=DEFAULT_CLIENT_URL, metavar="URLS", help="URLs to listen on for client traffic.")
@flag(
    "--advertise-client-urls",
    default="",
    show_default="the listen URLs",
    metavar="URLS",
    help="Client URLs to advertise to the rest of the cluster and to clients.",
)
@flag(
    "--listen-client-http-urls",
    default="",
    show_default="the clients' URLs",
    metavar="URLS",
    help="Separate URLs to listen on for JSON requests (/v3/...), health checks and metrics, so that the "
    "client URLs serve only gRPC.",
)
@flag(
    "--listen-metrics-urls",
    default="",
    show_default="nowhere else",
    metavar="URLS",
    help="Additional URLs that serve only metrics and health checks.",
)
@flag(
    "--host-whitelist",
    default="*",
    metavar="HOSTS",
    help="Additional host names at which browsers may open the status page (/). API requests are accepted at "
    "any host name.",
)
@flag(
    "--listen-peer-urls",
    default=DEFAULT_PEER_URL,
    metavar="URLS",
    help="URLs to listen on for peer traffic, from the other members.",
)
@flag(
    "--initial-advertise-peer-urls",
    default="",
    show_default="the listen URLs",
    metavar="URLS",
    help="Peer URLs of this member to advertise to the rest of the cluster.",
)
@flag(
    "--initial-cluster",
    default="",
    show_default="this node alone",
    metavar="NAME=URL,...",
    help="Names and peer URLs of the initial members of a new cluster.",
)
@flag(
    "--join",
    default="",
    metavar="URLS",
    help="Client URLs of a running cluster that this node joins; no --initial-* flag is needed.",
)
@flag(
    "--initial-cluster-state",
    default="new",
    type=click.Choice(["new", "existing"]),
    help="Initial cluster state: start a new cluster, or join an existing one.",
)
@flag(
    "--initial-cluster-token",
    default=DEFAULT_TOKEN,
    metavar="TOKEN",
    help="Initial cluster token, which distinguishes clusters whose members have the same URLs.",
)
@flag(
    "--voters",
    default=None,
    type=int,
    show_default="all members vote",
    metavar="N",
    help="Number of voting members that a new cluster keeps; additional members are spares, which replace "
    "failed voters.",
)
@flag(
    "--replace-after",
    default=None,
    type=Duration(zero=True),
    show_default="5m",
    metavar="DURATION",
    help="If a voter does not answer for this long, a spare member replaces it; 0: never. In a running "
    "cluster, `raftkv cluster-size` changes --voters and --replace-after.",
)
@flag(
    "--force-new-cluster",
    cls=Flag,
    default=False,
    help="Start a new one-member cluster with this member's data. Use this flag only if the quorum is "
    "permanently lost.",
)
@flag(
    "--auto-rebuild",
    cls=Flag,
    default=True,
    help="If this member's data is damaged or lost, replace this member by a new one, which copies the data "
    "from the other members. With --auto-rebuild=false, a node with damaged data stops instead.",
)
@flag(
    "--heartbeat-interval",
    default=50,
    metavar="MS",
    help="Heartbeat interval: time between two heartbeats of the leader.",
)
@flag(
    "--election-timeout",
    default=300,
    metavar="MS",
    help="Election timeout: time without a heartbeat before a follower starts an election; at least 5 "
    "heartbeat intervals.",
)
@flag("--snapshot-count", default=10_000, metavar="N", help="Number of log entries to keep for slow followers.")
@flag(
    "--quota-backend-bytes",
    default=QUOTA_BYTES,
    metavar="BYTES",
    help="Storage quota: database size above which puts are rejected.",
)
@flag("--max-request-bytes", default=3 * 1024**2 // 2, metavar="BYTES", help="Maximum size of a client request.")
@flag("--max-txn-ops", default=128, metavar="N", help="Maximum number of operations in a transaction.")
@flag(
    "--max-watches-per-connection",
    default=20_000,
    metavar="N",
    help="Maximum number of watches on one client connection.",
)
@flag(
    "--watch-progress-notify-interval",
    etcd_name="--experimental-watch-progress-notify-interval",
    default="10m",
    type=Duration(),
    metavar="DURATION",
    help="Interval between progress notifications, which are sent to watches that request them and have no new events.",
)
@flag(
    "--auto-compaction-mode",
    default="periodic",
    type=click.Choice(["periodic", "revision"]),
    help="Meaning of --auto-compaction-retention: a time (periodic) or a number of revisions (revision).",
)
@flag(
    "--auto-compaction-retention",
    default="0",
    type=Retention(),
    metavar="HOURS|DURATION|N",
    help="Auto compaction: how much key history to keep, as a time or a number of revisions; 0: keep everything.",
)
@flag(
    "--limit-history",
    cls=Flag,
    default=False,
    help="Compact the key history before it fills the quota. Unless --auto-compaction-retention is set, also compact "
    "history that is older than an hour.",
)
@flag(
    "--corrupt-check-time",
    etcd_name="--experimental-corrupt-check-time",
    default="1h",
    type=Duration(zero=True),
    metavar="DURATION",
    help="Interval between corruption checks, in which the leader compares the data of all members; 0: no checks.",
)
@flag(
    "--log-level",
    default="info",
    type=click.Choice(list(LOG_LEVELS)),
    help="Log only messages of this level and above.",
)
@flag("--debug", cls=Flag, default=False, help="The same as --log-level debug.")
@flag(
    "--log-format",
    default="console",
    type=click.Choice(LOG_FORMATS),
    help="Log format: console (text), or json (one JSON object per line, with etcd's field names).",
)
@flag(
    "--log-outputs",
    default="default",
    metavar="WHERE,...",
    help="Log outputs: stderr, stdout or file names. A log file that was moved away, for example by "
    "logrotate, is created again.",
)
@flag(
    "--auth-token",
    default="simple",
    metavar="KIND",
    help="Type of the authentication tokens: simple, or jwt,OPTIONS.",
)
@flag(
    "--auth-token-ttl",
    default=int(AUTH_TOKEN_TTL_S),
    metavar="SECONDS",
    help="Time without a request after which an authentication token expires.",
)
@flag(
    "--audit-log",
    default="",
    show_default="nowhere",
    metavar="FILE",
    help="Where to write the audit log: a file name, or stderr.",
)
@flag("--enable-drills", cls=Flag, default=False, help="Allow `raftkv drill` to inject faults into this member.")
@flag(
    "--watchdog-fsync",
    default=300,
    metavar="MS",
    help="The leader transfers its leadership if a write to its log takes longer than this; 0: never.",
)
@flag(
    "--watchdog-apply",
    default=1_000,
    metavar="MS",
    help="The leader transfers its leadership if its state machine makes no progress for this long; 0: never.",
)
@flag(
    "--watchdog-loop",
    default=250,
    metavar="MS",
    help="The leader transfers its leadership if its event loop is repeatedly blocked for this long; 0: never.",
)
@flag(
    "--watchdog-disk-free",
    default=64 * 1024**2,
    metavar="BYTES",
    help="The leader transfers its leadership if its disk has less free space than this; 0: never.",
)
@flag(
    "--watchdog-recovery",
    default=10_000,
    metavar="MS",
    help="Time without problems after which an unhealthy member can become the leader again.",
)
@flag(
    "--peer-dial",
    default=(),
    multiple=True,
    metavar="NAME=HOST:PORT",
    help="Connect to the member NAME at this address instead of its peer URL; repeatable.",
)
@click.option(
    "--config-file",
    metavar="FILE",
    default="",
    show_default=False,
    help="YAML file with the flags; all other flags and environment variables are then ignored.",
)
@flag(
    "--cert-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="TLS certificate of the server, followed by intermediate certificates; the file is reloaded when it changes.",
)
@flag("--key-file", default="", show_default=False, metavar="FILE", help="Unencrypted private key of --cert-file.")
@flag(
    "--trusted-ca-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="Trusted CA certificates: every client must present a certificate that one of these CAs has signed.",
)
@flag(
    "--client-cert-auth",
    cls=Flag,
    default=False,
    help="Require client certificates. Without --trusted-ca-file, certificates of all CAs that the system "
    "trusts are accepted.",
)
@flag(
    "--client-crl-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="Certificate revocation list (CRL) for client certificates; the file is reloaded when it changes.",
)
@flag(
    "--client-cert-allowed-hostname",
    default="",
    show_default="any",
    metavar="HOSTS",
    help="Allowed host names: a client certificate must be valid for one of them.",
)
@flag(
    "--auto-tls",
    cls=Flag,
    default=False,
    help="Create a self-signed certificate if --cert-file is not given. A self-signed certificate encrypts "
    "traffic, but does not prove the identity of the server.",
)
@flag(
    "--self-signed-cert-validity",
    default=1,
    metavar="YEARS",
    help="Validity period of the certificates that --auto-tls and --peer-auto-tls create.",
)
@flag(
    "--tls-min-version",
    default="TLS1.2",
    metavar="VERSION",
    help=f"Minimum TLS version: {' or '.join(TLS_VERSIONS)}.",
)
@flag("--tls-max-version", default="", show_default="the highest", metavar="VERSION", help="Maximum TLS version.")
@flag(
    "--cipher-suites",
    default="",
    show_default="the safe ones",
    metavar="SUITES",
    help="Allowed cipher suites for TLS 1.2, by their names in Go.",
)
@flag(
    "--client-cert-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="No effect; accepted because etcd has this flag.",
)
@flag(
    "--client-key-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="No effect; accepted because etcd has this flag.",
)
@flag(
    "--peer-cert-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="TLS certificate for connections between members; the file is reloaded when it changes.",
)
@flag(
    "--peer-key-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="Unencrypted private key of --peer-cert-file.",
)
@flag(
    "--peer-trusted-ca-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="Trusted CA certificates for peer traffic: every member must present a certificate that one of these "
    "CAs has signed.",
)
@flag(
    "--peer-client-cert-auth",
    cls=Flag,
    default=False,
    help="Require certificates from other members. Without --peer-trusted-ca-file, certificates of all CAs "
    "that the system trusts are accepted.",
)
@flag(
    "--peer-crl-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="Certificate revocation list (CRL) for certificates of members; the file is reloaded when it changes.",
)
@flag(
    "--peer-cert-allowed-cn",
    default="",
    show_default="any",
    metavar="NAMES",
    help="Allowed common names (CN): the certificate of a member must have one of them.",
)
@flag(
    "--peer-cert-allowed-hostname",
    default="",
    show_default="any",
    metavar="HOSTS",
    help="Allowed host names: the certificate of a member must be valid for one of them.",
)
@flag(
    "--peer-auto-tls",
    cls=Flag,
    default=False,
    help="Create a self-signed certificate if --peer-cert-file is not given. A self-signed certificate "
    "encrypts traffic, but does not prove the identity of a member.",
)
@flag(
    "--peer-client-cert-file",
    default="",
    show_default="--peer-cert-file",
    metavar="FILE",
    help="Certificate for outgoing connections to other members.",
)
@flag(
    "--peer-client-key-file",
    default="",
    show_default="--peer-key-file",
    metavar="FILE",
    help="Private key of --peer-client-cert-file.",
)
@flag(
    "--tie-breaker",
    default="",
    show_default="none",
    metavar="URL",
    help="URL of the tie-breaker record outside the cluster: http(s)://HOST:2379,...[/KEY], s3://BUCKET/NAME "
    "or file:///DIRECTORY. In a running cluster, `raftkv tie-breaker` changes this URL.",
)
@flag(
    "--tie-breaker-wait",
    default=0,
    metavar="MS",
    help="Time for which half of the members wait for the other half before they use the tie-breaker record.",
)
@flag(
    "--tie-breaker-trusted-ca-file",
    default="",
    show_default="those of this host",
    metavar="FILE",
    help="CA certificates that verify the server of an https:// tie-breaker URL.",
)
@flag(
    "--tie-breaker-cert-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="Client certificate for the tie-breaker URL.",
)
@flag(
    "--tie-breaker-key-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="Private key of --tie-breaker-cert-file.",
)
@flag(
    "--tie-breaker-login-file",
    default="",
    show_default=False,
    metavar="FILE",
    help="File with the login for an http(s):// tie-breaker URL, as NAME:PASSWORD.",
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=show_version,
    help="Show the version and exit.",
)
@click.pass_context
def serve(ctx: click.Context, /, **flags: Any) -> None:
    """Run a node until SIGTERM or Ctrl-C.

    Without flags, this is a single node that serves clients on 127.0.0.1:2379. The flags have the same names as in
    etcd. Instead of a flag, you can set an environment variable, such as RAFTKV_DATA_DIR or ETCD_DATA_DIR for
    --data-dir. You can also set all flags in a file (--config-file).
    """
    said: ParsedFlag = ctx.obj
    try:
        config = config_from(flags, given=said.where.keys())
        set_up_logging(config)
        for note in said.notes:
            log.warning("%s", note)
        if flags["client_cert_file"] or flags["client_key_file"]:
            log.warning(
                "--client-cert-file, --client-key-file have no effect here: no node is a client of clients' ports"
            )
        config = with_reachable_host(config)
        run_loop(run(config, join=flags["join"]))
    except ConfigError as error:  # The error might concern a file that a flag names, and not the flag itself.
        name = str(error).partition(":")[0].removeprefix("--").replace("-", "_")
        where = said.where.get(name)
        raise ConfigError(f"{error} ({where})") if where else error from None
