"""`raftkv serve`: runs a node until SIGTERM or Ctrl-C.

The flags are declared in `raftkv.config.serve_flags`. `flag_sources` reads them from the command line, the environment or a
file, and `node_config` turns their values into a `ServerConfig`.
"""

from __future__ import annotations

import logging
import os
import re
import textwrap
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import click

from raftkv.cli.options import Duration, Flag
from raftkv.cli.serve import etcd_flags
from raftkv.cli.serve.etcd_flags import EtcdFlag
from raftkv.cli.serve.flag_sources import gather, words_for
from raftkv.cli.serve.log_format import end_logged_in_files, set_up_logging
from raftkv.cli.serve.node_config import config_from
from raftkv.cli.units import parse_size
from raftkv.cli.version import show_version
from raftkv.config import ServerConfig
from raftkv.config.serve_flags import CLIENT_TLS, GENERAL, NUMBERS, PEER_TLS, RETENTION, SWITCH, TIE_BREAKER, ServeFlag
from raftkv.durations import parse_time
from raftkv.errors import ConfigError
from raftkv.net.tls_config import TlsConfig
from raftkv.server.founding_flags import with_founding_flags
from raftkv.startup.free_ports import chooses_peer_url, free_ports_chosen
from raftkv.startup.node_process import run, run_loop
from raftkv.startup.reachable import with_reachable_host
from raftkv.storage.data_dir import LOCK_FILE
from raftkv.storage.owners import owner_kept

log = logging.getLogger("raftkv")

EXAMPLES = """\b
Examples:
  raftkv serve
      start a single node that serves clients on 127.0.0.1:2379, with its data in ./default.raftkv
  raftkv serve --secret-file cluster.secret --listen-client-urls https://0.0.0.0:2379
      serve other hosts, which need a login; raftkv secret create makes the file
  raftkv serve --name n1 --initial-cluster n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380,n3=http://10.0.0.3:2380 \\
      --listen-peer-urls http://10.0.0.1:2380 --listen-client-urls https://10.0.0.1:2379 --secret-file cluster.secret
      start the first of three nodes; start the other two with their own names and addresses
"""


class Number(click.ParamType):  # type: ignore[type-arg]  # Not generic in older clicks.
    """A whole number, which can be hexadecimal as in Go (`0x200000000`). Sizes and times can have a unit (`8GB`)."""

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
"""By metavar: the end of the error message for an invalid value, and the parser of a value with a unit."""


class Retention(click.ParamType):  # type: ignore[type-arg]
    """A time or a number of revisions, depending on --auto-compaction-mode."""

    name = "retention"


def _option(flag: ServeFlag, defaults: ServerConfig | TlsConfig) -> click.Option:
    """Create the click option for a flag from `raftkv.config.serve_flags`."""
    names = [*filter(None, (flag.name, flag.etcd_name)), flag.key]
    default = _as_argument(flag, getattr(defaults, flag.field_name)) if flag.default is None else flag.default
    if flag.value == SWITCH:
        return Flag(names, default=default, help=flag.help)
    return click.Option(
        names,
        type=_type_of(flag),
        metavar=flag.value if isinstance(flag.value, str) else None,
        default=default,
        show_default=flag.shown or default != "",
        multiple=default == (),
        help=flag.help,
    )


def _as_argument(flag: ServeFlag, default: Any) -> Any:
    """Return the default of a field as a user would write it."""
    if default is None:
        return "" if flag.value == "FILE" else None
    if flag.value == "DURATION":
        unit, size = next((one for one in (("h", 3600), ("m", 60)) if default and default % one[1] == 0), ("s", 1))
        return f"{default / size:g}{unit}"
    if flag.value in NUMBERS:
        return int(default)
    return ",".join(default) if isinstance(default, tuple) else default


def _type_of(flag: ServeFlag) -> Any:
    if isinstance(flag.value, tuple):
        return click.Choice(flag.value, case_sensitive=False)
    if flag.value == "DURATION":
        return Duration(zero=flag.allowed is None or flag.allowed.or_zero or flag.allowed.low == 0)
    if flag.value in NUMBERS:
        return Number()
    return Retention() if flag.value == RETENTION else click.STRING


_NODE, _TLS = ServerConfig(), TlsConfig()
SECTIONS = {
    "Tie-breaker, with which half of the members can continue alone": [_option(one, _NODE) for one in TIE_BREAKER],
    "TLS for clients, at https:// URLs": [_option(one, _TLS) for one in CLIENT_TLS],
    "TLS between members, at https:// URLs": [_option(one, _TLS) for one in PEER_TLS],
}
"""The sections of --help that follow the general options."""
SECTION_OPTIONS = [option for options in SECTIONS.values() for option in options]
UNSET = {one.key: one.unset for one in (*GENERAL, *CLIENT_TLS, *PEER_TLS) if one.unset is not None}
"""By flag: a pattern of the values that count as if the flag were not set."""


class EtcdOption(click.Option):
    """A flag of etcd that raftkv rejects or ignores (`etcd_flags`)."""

    def __init__(self, row: EtcdFlag) -> None:
        super().__init__([f"--{row.name}"], hidden=True, expose_value=False, help=row.reason)
        self.is_switch = row.is_switch


ETCD_OPTIONS = tuple(map(EtcdOption, etcd_flags.FLAGS))


@dataclass(frozen=True, slots=True)
class ParsedFlag:
    """The source of each flag, and warnings about the flags.

    Attributes:
        notes: warnings to log as soon as logging is set up.
        where: environment variable, or file and line, that has set each flag, by option name; empty for the command
            line.
    """

    notes: list[str]
    where: dict[str, str]


class ServeCommand(click.Command):
    """Reads flags from the command line, the environment and a file, as etcd does, and divides --help into sections."""

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        return [*super().get_params(ctx), *ETCD_OPTIONS]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if ctx.resilient_parsing:  # Click sets `resilient_parsing` if the shell only requests completions.
            return super().parse_args(ctx, args)
        options = {name: one for one in self.get_params(ctx) if isinstance(one, click.Option) for name in one.opts}
        words = gather(args, options, os.environ)
        notes = etcd_flags.check_flags(one for one in words.given if isinstance(options[one.name], EtcdOption))
        ours = [one for one in words.given if not isinstance(options[one.name], EtcdOption)]
        last = {str(options[one.name].name): one.value for one in ours}
        unset = {key for key, value in last.items() if key in UNSET and re.fullmatch(UNSET[key], value)}
        ours = [one for one in ours if options[one.name].name not in unset]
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
        general = [one for one in self.get_params(ctx) if one not in SECTION_OPTIONS]
        sections: dict[str, Sequence[click.Parameter]] = {"Options": general, **SECTIONS}
        for title, shown in sections.items():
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
    params=[*(_option(one, _NODE) for one in GENERAL), *SECTION_OPTIONS],
    epilog=EXAMPLES,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 120},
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
                "--client-cert-file, --client-key-file have no effect here: a node needs no certificate to connect to its own client port"
            )
        with end_logged_in_files(config), free_ports_chosen(config) as chosen:
            # Record the operator's flags for a first start, before a join replaces them.
            reachable = with_founding_flags(with_reachable_host(chosen), join=flags["join"])
            # If root runs the node, the files in the data directory keep their owner.
            with owner_kept(config.data_dir, like=config.data_dir / LOCK_FILE):
                run_loop(run(reachable, join=flags["join"], is_url_chosen=chooses_peer_url(config)))
    except ConfigError as error:  # The error might concern a file that a flag names, and not the flag itself.
        name = str(error).partition(":")[0].removeprefix("--").replace("-", "_")
        where = said.where.get(name)
        raise ConfigError(f"{error} ({where})") if where else error from None
