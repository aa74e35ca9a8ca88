"""Global flags, the types of flag values, and `Settings`.

A global flag such as --write-out is taken from the first of these that sets it: the arguments after the subcommand, the
arguments before it, `$RAFTKV_WRITE_OUT`, `$ETCDCTL_WRITE_OUT`. No variable sets --namespace.
"""

from __future__ import annotations

import math
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

import click

from raftkv.cli import goformat
from raftkv.cli.exits import unsupported_format
from raftkv.durations import parse_time
from raftkv.errors import ConfigError
from raftkv.net.endpoints import LOGIN_IGNORED, EndpointOrder, parse_endpoints, without_login
from raftkv.net.login_file import LOGIN_IN_VARIABLE, is_text_of_login
from raftkv.net.login_file import VARIABLE as LOGIN_VARIABLE

ENVIRONMENT_PREFIXES = ("RAFTKV_", "ETCDCTL_")
SECRET_VARIABLE = "RAFTKV_SECRET"  # noqa: S105 - a name
FORMATS = ("simple", "json", "table", "fields", "protobuf")
TTL_MAX_S = 9_000_000_000  # The longest TTL that servers grant.
_META = "raftkv.cli.globals"  # Key in click's `ctx.meta` under which the global flags are stored.


class Duration(click.ParamType):  # type: ignore[type-arg]  # Not generic in older clicks.
    """A duration such as `5s`, converted to seconds. It must be above zero, unless `zero` is set."""

    name = "duration"

    def __init__(self, *, zero: bool = False) -> None:
        self.zero = zero

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if isinstance(value, float):
            return value
        try:
            seconds = parse_time(value)
        except ValueError:
            seconds = -1.0
        if seconds < 0 or (seconds == 0 and not self.zero):
            above = "" if self.zero else " above zero"
            self.fail(f'"{value}" is not a duration{above}, such as 300ms, 5s or 1m30s', param, ctx)
        return seconds


class Lifetime(click.ParamType):  # type: ignore[type-arg]
    """A TTL such as `5m` or `300`, converted to whole seconds."""

    name = "duration"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        text = str(value)
        try:
            seconds = parse_time(f"{text}s" if text.isdigit() else text)
        except ValueError:
            seconds = 0.0
        if not (1 <= seconds <= TTL_MAX_S and math.isclose(seconds, round(seconds), rel_tol=0, abs_tol=0.004)):
            self.fail(f'"{value}" is not whole seconds from 1s to 285 years, such as 90s, 5m or 7d', param, ctx)
        return round(seconds)


class FiniteRange(click.FloatRange):
    """A range of numbers that rejects `nan` and `inf`, which `click.FloatRange` accepts."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        number: float = super().convert(value, param, ctx)
        if not math.isfinite(number):
            self.fail(f"{value} is not a finite number.", param, ctx)
        return number


class Integer(click.ParamType):  # type: ignore[type-arg]
    """Type of flags with a 64-bit integer of at least `minimum`, which is written in hexadecimal if `base` is 16."""

    name = "integer"

    def __init__(self, *, minimum: int = 0, base: int = 10, what: str = "a number") -> None:
        self.minimum = minimum
        self.base = base
        self.what = what

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> int:
        if isinstance(value, int):
            return value
        try:
            number = goformat.parse_int(value, self.base)
        except ValueError:
            number = self.minimum - 1
        if number < self.minimum:
            limits = f"{self.minimum} to {2**63 - 1}" if self.base == 10 else f"{self.minimum:x} to {2**63 - 1:x}"
            self.fail(f'"{value}" is not {self.what} ({limits})', param, ctx)
        return number


class OneOf(click.ParamType):  # type: ignore[type-arg]
    """One of several words. `any_case` also accepts lower case, and an empty value for the default."""

    name = "word"

    def __init__(self, *words: str, any_case: bool = False) -> None:
        self.words = words
        self.any_case = any_case

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        word = str(value).upper() if self.any_case else str(value)
        if word not in self.words and not (self.any_case and not word):
            self.fail(f'"{value}" is not one of {", ".join(self.words)}', param, ctx)
        return word

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[Any]:
        from click.shell_completion import CompletionItem

        wanted = incomplete.upper() if self.any_case else incomplete
        return [CompletionItem(word) for word in self.words if word.startswith(wanted)]


class Endpoints(click.ParamType):  # type: ignore[type-arg]
    """A list such as `HOST:PORT,HOST:PORT`, in which each endpoint may begin with http:// or https://."""

    name = "endpoints"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, ...]:
        if isinstance(value, tuple):
            return value
        given = [word.strip() for word in str(value).split(",") if word.strip()]
        endpoints = tuple(map(without_login, given))
        try:
            parse_endpoints(endpoints)
        except ConfigError as error:
            self.fail(str(error), param, ctx)
        if endpoints != tuple(given):
            click.echo(f"warning: {LOGIN_IGNORED}, as --user", err=True)
        return endpoints  # The output shows the endpoints exactly as they were given.


class Prefix(click.ParamType):  # type: ignore[type-arg]
    """A namespace such as `shop/`."""

    name = "prefix"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        from raftkv.net.namespace import namespace_of  # It imports protobuf, which is slow.

        try:
            namespace_of(value, "it")
        except ConfigError as error:
            self.fail(str(error), param, ctx)
        return str(value)


class Flag(click.Option):
    """A boolean flag with the hidden name `--no-flag`, to which `lazy.spell_out_flags` rewrites `--flag=false`."""

    def __init__(self, param_decls: Sequence[str], **settings: Any) -> None:
        both = [name if not name.startswith("--") else f"{name}/--no-{name[2:]}" for name in param_decls]
        super().__init__(both, is_flag=True, **settings)

    def get_help_record(self, ctx: click.Context) -> tuple[str, str] | None:
        return None if self.hidden else (", ".join(sorted(self.opts, key=len)), self.help or "")


def flag(*names: str, **settings: Any) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Add a boolean flag to a command. The default is False."""
    return click.option(*names, cls=Flag, default=False, **settings)


def _remember(ctx: click.Context, param: click.Parameter, value: Any) -> None:
    """Store the value of a global flag. A value after the subcommand replaces an earlier one, or extends it if the flag
    is repeatable.
    """
    assert param.name is not None
    if value is not None and value != ():
        given = ctx.meta.setdefault(_META, {})
        if param.multiple if isinstance(param, click.Option) else False:
            value = given.get(param.name, ()) + tuple(word for words in value for word in words)
        given[param.name] = value


def shared_option(*names: str, **settings: Any) -> click.Option:
    """Create an option for a command group and each of its subcommands, which read it with `given`."""
    return click.Option(names, expose_value=False, callback=_remember, **settings)


def shared_flag(*names: str, **settings: Any) -> click.Option:
    """Create a boolean option like `shared_option`."""
    return Flag(names, default=None, expose_value=False, callback=_remember, **settings)


def given(ctx: click.Context) -> dict[str, Any]:
    """Return the values of all shared and global flags on the command line, by parameter name."""
    flags: dict[str, Any] = ctx.meta.get(_META, {})
    return flags


NAMESPACE = shared_option(
    "--namespace", type=Prefix(), help="Prefix of all keys, such as shop/. Only for commands that use the store."
)
"""It is never read from the environment: on Kubernetes, `$RAFTKV_NAMESPACE` is a likely name for something else."""

GLOBAL_OPTIONS: tuple[click.Option, ...] = (
    shared_option(
        "--endpoints",
        type=Endpoints(),
        multiple=True,
        help="Addresses of the servers, which are tried in turn.  [default: 127.0.0.1:2379]",
    ),
    shared_flag(
        "--discover",
        help="Also use the members' advertised URLs. For commands that keep running, such as watch or lock.",
    ),
    NAMESPACE,
    shared_option(
        "-w",
        "--write-out",
        type=OneOf(*FORMATS),
        metavar="FORMAT",
        help=f"Output format: {', '.join(FORMATS)}.  [default: simple]",
    ),
    shared_flag("--hex", help="Print keys and values as hexadecimal bytes: \\xNN."),
    shared_option(
        "--command-timeout",
        type=Duration(),
        help="Timeout for each request. A command with many requests, such as import, can take longer.  [default: 5s]",
    ),
    shared_option("--dial-timeout", type=Duration(), help="Timeout for connecting to a server.  [default: 2s]"),
    shared_option(
        "--keepalive-time",
        type=Duration(),
        help="Time without data after which a waiting request, a download or a watch checks its server. Locks and "
        "leases need no such checks, because they are renewed.  [default: 2s; watch: 400ms]",
    ),
    shared_option(
        "--keepalive-timeout",
        type=Duration(),
        help="Time for the server to answer that check, before another one is tried.  [default: 6s; watch: 350ms]",
    ),
    shared_option(
        "--login",
        type=click.Path(),
        help="Login file from `raftkv login create`, with its endpoints; or its text in $RAFTKV_LOGIN.",
    ),
    shared_option(
        "--secret-file",
        type=click.Path(),
        help="Secret of the cluster, with which the command acts as root; or its text in $RAFTKV_SECRET.",
    ),
    shared_option(
        "--cacert",
        type=click.Path(),
        help="CA certificates that verify TLS servers.  [default: those of the system]",
    ),
    shared_option("--cert", type=click.Path(), help="Client certificate."),
    shared_option("--key", type=click.Path(), help="Private key of --cert."),
    shared_flag(
        "--insecure-transport",
        help="Connect without TLS, unless an endpoint begins with https:// or a certificate is given.  [default: true]",
    ),
    shared_flag(
        "--insecure-skip-tls-verify", help="Do not verify server certificates, which allows man-in-the-middle attacks."
    ),
    shared_option(
        "--user",
        metavar="NAME[:PASSWORD]",
        help="User for the login. If no password is given, the command asks for it.",
    ),
    shared_option("--password", help="Password of --user."),
    shared_option(
        "--auth-jwt-token", metavar="TOKEN", help="Authentication token to use instead of --user and --password."
    ),
    shared_flag("--debug", help="Log failed attempts and changes of the server on stderr."),
    shared_option("-d", "--discovery-srv", hidden=True),
    shared_option("--discovery-srv-name", hidden=True),
    shared_flag("--insecure-discovery", hidden=True),
    shared_option("--max-request-bytes", type=Integer(), hidden=True),
    shared_option("--max-recv-bytes", type=Integer(), hidden=True),
)
WITHOUT_EFFECT = (
    *("discovery_srv", "discovery_srv_name", "insecure_discovery"),  # Endpoints are not looked up in DNS.
    *("max_request_bytes", "max_recv_bytes"),  # Only the server limits the size of messages.
)
"""Flags of etcdctl that are accepted, but have no effect."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settings:
    r"""The values of all global flags for one command.

    Attributes:
        endpoints: one or more addresses such as `HOST:PORT`, with or without http:// or https://.
        discover: whether long-running commands also use the members' advertised URLs.
        namespace: the prefix of all keys; empty: the whole store.
        write_out: output format, which is one of FORMATS.
        hex: whether to print the bytes of keys and values as `\xNN`.
        command_timeout: time limit of the command in seconds, for all endpoints together.
        dial_timeout: seconds in which a server must accept a connection.
        keepalive_time: seconds without data after which the client pings the server.
        keepalive_timeout: seconds in which the server must answer a ping.
        login: path of a login file (an application's certificate and endpoints), `LOGIN_IN_VARIABLE`, or empty.
            It replaces the secret.
        secret_file: path of the cluster's secret, from which all its certificates are derived; or empty.
        has_secret: whether there is such a file, or `$RAFTKV_SECRET`.
        cacert, cert, key: paths of PEM files, or empty.
        insecure_transport: if False, use TLS for every endpoint.
        insecure_skip_tls_verify: whether to accept any server certificate.
        user, password: name and password for the login; empty: no login.
        auth_jwt_token: token to use instead of a login; empty: no token.
        debug: whether to log failed attempts on stderr.
        chosen: the names of the attributes that the user has set.
        order: not a flag, but the order of endpoints that all connections of the command share.
    """

    endpoints: tuple[str, ...] = ("127.0.0.1:2379",)
    discover: bool = False
    namespace: str = ""
    write_out: str = "simple"
    hex: bool = False
    command_timeout: float = 5.0
    dial_timeout: float = 2.0
    keepalive_time: float = 2.0
    keepalive_timeout: float = 6.0
    login: str = ""
    secret_file: str = ""
    has_secret: bool = False
    cacert: str = ""
    cert: str = ""
    key: str = ""
    insecure_transport: bool = True
    insecure_skip_tls_verify: bool = False
    user: str = ""
    password: str = ""
    auth_jwt_token: str = ""
    debug: bool = False
    chosen: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    order: EndpointOrder = field(default_factory=EndpointOrder, compare=False, repr=False)

    def with_certificates(self, cacert: str, cert: str, key: str) -> Settings:
        """Return these settings with other certificates, and without the login and the secret."""
        return replace(self, login="", secret_file="", has_secret=False, cacert=cacert, cert=cert, key=key)

    @property
    def program(self) -> str:
        """The beginning of a command line that a message suggests, so that it refers to the same keys."""
        import shlex

        return f"raftkv --namespace {shlex.quote(self.namespace)}" if self.namespace else "raftkv"


def settings_of(ctx: click.Context) -> Settings:
    """Return the values of all global flags, from the command line, environment variables or the defaults.

    Raises:
        click.UsageError: the value of an environment variable is invalid.
    """
    values: dict[str, Any] = {}
    for parameter in GLOBAL_OPTIONS:
        name = parameter.name
        assert name is not None
        if name in given(ctx):
            values[name] = given(ctx)[name]
        elif parameter is not NAMESPACE and (found := _from_environment(parameter, ctx)) is not None:
            values[name] = found
    domain, *_ = [values.pop(name, None) for name in WITHOUT_EFFECT]
    if domain and "endpoints" not in values:
        raise click.UsageError("--discovery-srv: SRV records are not looked up; allowed: --endpoints", ctx)
    values = _with_one_credential(values, given(ctx), ctx)
    if is_text_of_login(values.get("login", "")):
        if "login" in given(ctx) or values["login"] != os.environ.get(LOGIN_VARIABLE):
            raise click.UsageError(f"--login: is a login itself; allowed: its path, or its text in {LOGIN_IN_VARIABLE}")
        values["login"] = LOGIN_IN_VARIABLE
    if values.get("login") and "endpoints" not in values and (listed := _endpoints_in(values["login"])):
        values["endpoints"] = listed
    if values.get("auth_jwt_token"):
        values |= {"user": "", "password": ""}
    user = values.get("user", "")
    values["password"] = password_of(ctx, user, values.get("password") or _password_in_environment(user))
    return Settings(**values, chosen=frozenset(values), order=ctx.meta.setdefault("raftkv.order", EndpointOrder()))


def _with_one_credential(values: dict[str, Any], typed: Mapping[str, Any], ctx: click.Context) -> dict[str, Any]:
    """Keep one kind of certificate. A flag beats the variables. Among those, a login and the secret beat the others,
    including the variables for a user.
    """
    kinds = (("login",), ("secret_file",), ("cacert", "cert", "key"))
    typed_kinds = [kind for kind in kinds if any(typed.get(name) for name in kind)]
    if len(typed_kinds) > 1:
        raise click.UsageError("allowed is only one of --login, --secret-file, and --cacert, --cert and --key", ctx)
    dropped = {name for kind in kinds for name in kind if typed_kinds and kind not in typed_kinds}
    is_variable_used = bool(os.environ.get(SECRET_VARIABLE)) and not typed_kinds and "secret_file" not in typed
    has_secret = is_variable_used or (bool(values.get("secret_file")) and "secret_file" not in dropped)
    if has_secret or (values.get("login") and "login" not in dropped):
        dropped |= {*kinds[2], "insecure_skip_tls_verify"} | ({"user", "auth_jwt_token"} - set(typed))
    return {name: value for name, value in values.items() if name not in dropped} | {"has_secret": has_secret}


def _endpoints_in(login: str) -> tuple[str, ...]:
    from raftkv.cli.certificate_flags import tls_of_login

    with suppress(ConfigError):  # A command that connects reports it, and the others do not need the file.
        return tls_of_login(login).login_endpoints
    return ()


def _password_in_environment(user: str) -> str:
    """Return the password for `--user NAME` from `$RAFTKV_USER`, if that is NAME:PASSWORD."""
    for prefix in ENVIRONMENT_PREFIXES:
        name, _, password = os.environ.get(f"{prefix}USER", "").partition(":")
        if user and name == user:
            return password
    return ""


def wants_json(settings: Settings) -> bool:
    """Return whether the output format is JSON, for commands that otherwise print the same for `simple` and `table`.

    Raises:
        Failure: it is another format.
    """
    if settings.write_out not in ("simple", "table", "json"):
        raise unsupported_format(settings.write_out)
    return settings.write_out == "json"


def password_of(ctx: click.Context, user: str, password: str, prefix: str = "--") -> str:
    """Return `password`, or ask for it on the terminal if `user` is a name without `:PASSWORD`.

    `prefix` is for the flag names in messages: `--from-` gives `--from-user` and `--from-password`.

    Raises:
        click.UsageError: there is no terminal.
    """
    if not user or ":" in user or password:
        return password
    if not sys.stdin.isatty():
        raise click.UsageError(
            f"{prefix}user has no password; allowed: {prefix}user NAME:PASSWORD, or {prefix}password", ctx
        )
    whose = "Password" if prefix == "--" else f"Password for {prefix}user {user}"
    asked: str = click.prompt(whose, hide_input=True, err=True)
    return asked


def _from_environment(parameter: click.Option, ctx: click.Context) -> Any:
    assert parameter.name is not None
    for prefix in ENVIRONMENT_PREFIXES:
        variable = prefix + parameter.name.upper()
        text = os.environ.get(variable, "")
        if text:
            try:
                return parameter.type.convert(text, parameter, ctx)
            except click.BadParameter as error:
                raise click.UsageError(f"invalid value of ${variable}: {error.message}", ctx) from None
    return None
