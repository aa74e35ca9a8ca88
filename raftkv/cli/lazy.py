"""Click classes that import a command only when it is used, accept global flags anywhere, and show examples in --help.

As in etcdctl, a global flag can stand before or after the subcommand (`raftkv -w json get k`, `raftkv get k -w json`),
and a boolean flag can have a value (`--prefix=true`). Click itself accepts neither.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any

import click
from click.shell_completion import CompletionItem

from raftkv.cli.exits import Failure, bad_arguments
from raftkv.cli.namespaces import check_namespace
from raftkv.cli.options import GLOBAL_OPTIONS, Flag, settings_of
from raftkv.system.extras import how_to_install
from raftkv.system.platforms import IS_WINDOWS, not_on_windows

_TRUE = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE = frozenset({"0", "f", "F", "FALSE", "false", "False"})


@dataclass(frozen=True, slots=True)
class Lazy:
    """A subcommand that is not imported yet.

    Attributes:
        module: name of the module in `raftkv.cli` that defines the subcommand.
        name: name of the click command object in that module.
        help: one line for --help of the parent command, which therefore does not import the module.
        extra: name of the extra in pyproject.toml that installs the packages of the subcommand.
        is_hidden: whether --help of the parent command leaves out the subcommand. An abbreviation can stand for a
            hidden subcommand only if it matches no visible subcommand.
        shortest: the shortest abbreviation, if shorter ones belong to an older subcommand.
        needs_posix: whether the subcommand cannot work on Windows. The extra `server` implies this.
    """

    module: str
    name: str
    help: str
    extra: str = "cli"
    is_hidden: bool = False
    shortest: str = ""
    needs_posix: bool = False


class _Shared(click.Command):
    """Base of CliCommand and LazyGroup: accepts global options and `--flag=value`, and adds examples to --help."""

    examples: str = ""
    shared_options: Sequence[click.Option] = ()

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        return [*super().get_params(ctx), *self.shared_options, *GLOBAL_OPTIONS]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        parameters = self.get_params(ctx)
        # For a command group, rewrite only the flags before the name of the subcommand, because the subcommand rewrites
        # its own flags.
        end = first_argument(args, parameters) if isinstance(self, click.Group) else len(args)
        return super().parse_args(ctx, spell_out_flags(args[:end], parameters, ctx) + args[end:])

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        own: list[tuple[str, str]] = []
        everywhere: list[tuple[str, str]] = []
        for parameter in self.get_params(ctx):
            record = parameter.get_help_record(ctx)
            if record is not None and isinstance(parameter, click.Option):
                (everywhere if parameter in GLOBAL_OPTIONS else own).append(record)
        for title, rows in (("Options", own), ("Global options", everywhere)):
            if rows:
                with formatter.section(title):
                    formatter.write_dl(rows)
        if isinstance(self, click.Group):
            self.format_commands(ctx, formatter)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        if self.examples:
            with formatter.section("Examples"):
                for line in self.examples.strip("\n").splitlines():
                    formatter.write(f"  {line}\n" if line else "\n")


class CliCommand(_Shared):
    """A command whose --help ends with examples."""

    def __init__(
        self, *args: Any, examples: str = "", shared_options: Sequence[click.Option] = (), **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self.examples = examples
        self.shared_options = shared_options

    def invoke(self, ctx: click.Context) -> Any:
        check_namespace(ctx, ctx.command_path)
        return super().invoke(ctx)


def command(
    name: str, *, examples: str, shared_options: Sequence[click.Option] = ()
) -> Callable[[Callable[..., None]], CliCommand]:
    """Turn a function into a command. The function has one parameter for each option. These may be preceded by `ctx`
    for click's context, and by `settings` for the global flags.

    Args:
        name: name of the command.
        examples: command lines for --help, one per line.
        shared_options: see `shared_option`.
    """

    def define(function: Callable[..., None]) -> CliCommand:
        wanted = [one for one in inspect.signature(function).parameters if one in ("ctx", "settings")]

        @functools.wraps(function)
        def run(**options: Any) -> None:
            ctx = click.get_current_context()
            function(*(ctx if one == "ctx" else settings_of(ctx) for one in wanted), **options)

        return click.command(name, cls=CliCommand, examples=examples, shared_options=shared_options)(run)

    return define


def positional_args(usage: str, error: str = "") -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Declare the arguments of a command, which receives them as the tuple `arguments` unless `usage` is empty.

    Args:
        usage: the arguments for --help, such as `KEY [VALUE]` or `NAME [ARG]...`.
        error: message for a wrong number of arguments, usually etcdctl's. If empty, any number is accepted.
    """
    count_min = len(usage.partition(" [")[0].split()) if not usage.startswith("[") else 0
    count_max = math.inf if "..." in usage else len(usage.split())

    def define(function: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(function)
        def counted(*context: object, **options: Any) -> None:
            arguments = options["arguments"] if usage else options.pop("arguments")
            if error and not count_min <= len(arguments) <= count_max:
                raise bad_arguments(error)
            function(*context, **options)

        return click.argument("arguments", nargs=-1, metavar=usage)(counted)

    return define


class LazyGroup(_Shared, click.Group):
    """A command group that imports a subcommand only when it is used. `sections` groups the names in --help.
    Without a subcommand, it runs `default`, or else shows its help.
    """

    def __init__(
        self,
        *args: Any,
        lazy: Mapping[str, Lazy] = MappingProxyType({}),
        sections: Mapping[str, Sequence[str]] = MappingProxyType({}),
        examples: str = "",
        shared_options: Sequence[click.Option] = (),
        default: str = "",
        **kwargs: Any,
    ) -> None:
        kwargs |= {"invoke_without_command": True, "callback": show_help_if_alone}
        super().__init__(*args, **kwargs)
        self.default = default
        self.lazy = dict(lazy)
        self.sections = sections
        self.examples = examples
        self.shared_options = shared_options

    def subcommand(
        self, name: str, help_line: str, *, extra: str = "cli", **settings: Any
    ) -> Callable[[Callable[..., None]], CliCommand]:
        """Define a subcommand in the module of its group. See `Lazy` and `command`."""

        def define(function: Callable[..., None]) -> CliCommand:
            self.lazy[name] = Lazy(function.__module__.removeprefix("raftkv.cli."), function.__name__, help_line, extra)
            return command(name, **settings)(function)

        return define

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if self.default and not ctx.resilient_parsing and first_argument(args, self.get_params(ctx)) == len(args):
            args = args if set(args) & set(ctx.help_option_names) else [self.default, *args]
        return super().parse_args(ctx, args)

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.lazy)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        entry = self.lazy.get(cmd_name)
        if entry is None:
            return None
        path = f"{ctx.command_path} {cmd_name}"
        found = load(entry, path)
        if not isinstance(found, _Shared) and not ctx.resilient_parsing:  # It would not notice a flag before its name.
            check_namespace(ctx, path)
        return found

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name, *rest = args
        if name in self.lazy or ctx.resilient_parsing:
            return super().resolve_command(ctx, args)
        matching = [known for known in self.lazy if known.startswith(name)] if name else []
        matching = [known for known in matching if name.startswith(self.lazy[known].shortest)]
        meant = [known for known in matching if not self.lazy[known].is_hidden] or matching
        if len(meant) == 1:  # A command can be abbreviated, as in etcdctl, such as `compact` for `compaction`.
            return super().resolve_command(ctx, [meant[0], *rest])
        if meant:
            raise click.UsageError(f'"{name}" for "{ctx.command_path}" could mean {", ".join(meant)}', ctx)
        allowed = ", ".join(self.lazy)
        raise click.UsageError(f'unknown command "{name}" for "{ctx.command_path}"; allowed: {allowed}', ctx)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, names in (self.sections or {"Commands": list(self.lazy)}).items():
            with formatter.section(title):
                formatter.write_dl([(name, self.lazy[name].help) for name in names if not self.lazy[name].is_hidden])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        names = [
            CompletionItem(name, help=entry.help) for name, entry in self.lazy.items() if name.startswith(incomplete)
        ]
        return names + click.Command.shell_complete(self, ctx, incomplete)


def load(entry: Lazy, path: str) -> click.Command:
    """Import a subcommand.

    Raises:
        Failure: an optional dependency or the module of the subcommand is missing, or it cannot work on this system.
    """
    if IS_WINDOWS and (entry.needs_posix or entry.extra == "server"):
        raise Failure(not_on_windows(path))
    name = f"raftkv.cli.{entry.module}"
    try:
        module = importlib.import_module(name)
    except ModuleNotFoundError as error:
        missing = error.name or ""
        if missing == name:
            raise Failure(f"{path} is not part of this installation of raftkv") from None
        if missing.partition(".")[0] == "raftkv":
            raise
        raise Failure(
            f"{path} needs the {entry.extra} extra: {how_to_install(entry.extra)} (no module named {missing})"
        ) from None
    command = getattr(module, entry.name)
    assert isinstance(command, click.Command), f"{name}.{entry.name} is a {type(command)}"
    return command


def show_help_if_alone(**_: Any) -> None:
    """If a command group is called without a subcommand, show its help, as in etcdctl."""
    ctx = click.get_current_context()
    if ctx.invoked_subcommand is None:
        click.echo(ctx.get_help())


def first_argument(args: Sequence[str], parameters: Sequence[click.Parameter]) -> int:
    """Return the index of the first argument that is neither a flag nor the value of a flag."""
    with_value = {name for p in parameters if isinstance(p, click.Option) and not p.is_flag for name in p.opts}
    at = 0
    while at < len(args) and args[at].startswith("-") and args[at] not in ("-", "--"):
        at += 2 if args[at] in with_value else 1
    return min(at, len(args))


def spell_out_flags(args: Sequence[str], parameters: Sequence[click.Parameter], ctx: click.Context) -> list[str]:
    """Rewrite `--flag=true` to `--flag`, `--flag=false` to `--no-flag`, and `-w=json` to `-wjson`. Arguments after `--`
    are not rewritten.

    Raises:
        click.BadParameter: a boolean flag has a value that is not a boolean.
    """
    flags = {name: p for p in parameters if isinstance(p, Flag) for name in p.opts}
    shorts = {name for p in parameters for name in p.opts if len(name) == 2}
    spelled: list[str] = []
    for at, word in enumerate(args):
        if word == "--":
            return [*spelled, *args[at:]]
        name, equals, value = word.partition("=")
        if equals and name in flags:
            if value not in _TRUE | _FALSE:
                raise click.BadParameter(f'"{value}" is neither true nor false', ctx, flags[name])
            spelled.append(name if value in _TRUE else flags[name].secondary_opts[0])
        else:
            spelled.append(name + value if equals and name in shorts else word)
    return spelled
