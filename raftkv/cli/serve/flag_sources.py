"""Reads a node's flags from the command line, variables or a file, and turns them into arguments for one parser.

    -name n1 --auto-tls ─┐
    $RAFTKV_NAME         ├─► --name=n1 --auto-tls=true …, and the source of each flag
    $ETCD_NAME           │
    etcd.conf.yml, alone ┘

The command line takes precedence over `$RAFTKV_*`, and `$RAFTKV_*` over `$ETCD_*`. As in etcd, a node with a
configuration file ignores all three, and logs what it has ignored. It does not start if it would ignore a *protection*:
a security setting, such as a TLS flag (`raftkv.cli.serve.protection`). Only `--insecure` also counts beside a file that
does not set it. The image sets it to false for every file, and etcd's files do not have it.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal, InvalidOperation
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import click

from raftkv.cli.options import GLOBAL_OPTIONS, NAMESPACE, Duration
from raftkv.cli.serve.etcd_flags import FALSE, Given, is_on
from raftkv.cli.serve.protection import first_lost, refuse_bitnami_login, refuse_misspelt
from raftkv.cli.text_input import NO_BREAK_SPACE, NOT_UTF8, as_text, bad_line, likely_cause
from raftkv.errors import ConfigError
from raftkv.system.variables import setting_in

PREFIXES = ("RAFTKV_", "ETCD_")
CONFIG_FILE = "--config-file"
INSECURE = "--insecure"

_OTHERS = re.compile(
    r"(RAFTKV|ETCD)_(\w+_)?(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP)(_(PROTO|PORT|ADDR))?)?)"
    r"|ETCD_(LOCK|WATCH)_\w+|RAFTKV_(LOCAL_DIR|FENCING_TOKEN|NO_MEMBER|SECRET)"
)
"""Matches variables that begin with `RAFTKV_` or `ETCD_` but are not flags, and so cause no warning. They come from
Kubernetes (for a service named etcd or raftkv), `raftkv lock`, `raftkv watch`, `raftkv cluster` and `raftkv.member`.
The text of the cluster's shared secret has no flag, because other users can read the arguments of a process.
"""

SECTIONS = {"client-transport-security": "client-", "peer-transport-security": "peer-"}
"""The sections of etcd's configuration file, each with the prefix that turns its keys into names of flags."""
SOCKET_SECTION = "socket-options"
"""The section whose keys are the flags `--socket-*`."""
_IN_SECTIONS = {
    "client-cert-file": "cert-file",
    "client-key-file": "key-file",
    "client-client-cert-file": "client-cert-file",
    "client-client-key-file": "client-key-file",
    "client-client-cert-auth": "client-cert-auth",
    "client-trusted-ca-file": "trusted-ca-file",
    "client-auto-tls": "auto-tls",
    "client-allowed-hostname": "client-cert-allowed-hostname",
    "client-allowed-hostnames": "client-cert-allowed-hostname",
    "peer-allowed-cn": "peer-cert-allowed-cn",
    "peer-allowed-hostname": "peer-cert-allowed-hostname",
    "peer-allowed-hostnames": "peer-cert-allowed-hostname",
}
"""Exceptions to `SECTIONS`: maps a section's prefix plus a key to the real name of the flag."""
ETCD_TLS_KEYS = (
    *("cert-file", "key-file", "client-cert-file", "client-key-file", "client-cert-auth", "trusted-ca-file", "ca-file"),
    *("auto-tls", "allowed-cn", "allowed-hostname", "skip-client-san-verification"),
)
"""The keys that any release of etcd from 3.0 to 3.7 accepts in these sections, in upper or lower case.

Source: `securityConfig` in etcd's embed/config.go. Up to 3.3, `ca-file` is another name of `trusted-ca-file`.
"""
NUMERIC_TYPES = ("integer", "duration", "retention")
"""Names of the flag types that accept numbers."""
WHOLE_DIGITS_MAX = 30

_MARK = "\N{ZERO WIDTH NO-BREAK SPACE}"
"""The byte-order mark of an environment file can become part of the name of its first variable."""


@dataclass(frozen=True, slots=True)
class Words:
    """Flags from all sources.

    Attributes:
        given: the known flags with their values.
        others: all other arguments, which click handles (such as --help) or rejects.
        notes: warnings for the log.
    """

    given: list[Given]
    others: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


def gather(arguments: Sequence[str], options: Mapping[str, click.Option], environment: Mapping[str, str]) -> Words:
    """Collect the flags from the command line, the environment and the configuration file.

    `options` has an entry for each name of each known flag, with its dashes.

    Raises:
        ConfigError: the configuration file cannot be read or does not contain flags, or a protection would be ignored.
    """
    given, others = from_command_line(arguments, options)
    if any(word in options and options[word].is_eager for word in others):
        return Words([], others)
    refuse_bitnami_login(environment)
    variables, notes = from_environment(environment, options, beside=given)
    file = next((one for one in reversed(given) if one.name == CONFIG_FILE and one.value), None) or next(
        (one for one in variables if one.name == CONFIG_FILE), None
    )
    said = {options[one.name] for one in given}
    without_file = given + [one for one in variables if options[one.name] not in said]
    if file is None:
        return Words(without_file, others, notes)
    in_file, notes_on_file = from_file(file, options)
    if lost := first_lost(given + variables, in_file):
        raise ConfigError(f"{lost.called}: would be ignored, because {file.value} replaces all flags; set it there")
    kept = {INSECURE} - {one.name for one in in_file}
    beside = [one.where or one.name for one in given + variables if one.name not in {CONFIG_FILE, *kept}]
    if beside:
        notes_on_file.append(
            f"{file.value} replaces all other flags and variables, as in etcd; ignored: {', '.join(beside)}"
        )
    return Words(in_file + [one for one in without_file if one.name in kept], others, notes + notes_on_file)


def from_command_line(arguments: Sequence[str], options: Mapping[str, click.Option]) -> tuple[list[Given], list[str]]:
    """Parse flags like Go's `flag` package: one dash or two, and a value after `=` or in the next argument."""
    given: list[Given] = []
    others: list[str] = []
    words = iter(arguments)
    for word in words:
        name, equals, value = word.partition("=")
        name = "--" + name.lstrip("-")
        option = options.get(name) if re.match(r"--?\w", word) else None
        if option is None:
            others.append(word)
        elif option.is_eager:
            others.append(name)
        elif equals or is_switch(option):
            given.append(Given(name, value if equals else "true"))
        elif (following := next(words, None)) is not None:
            given.append(Given(name, following))
        else:
            others.append(name)
    return given, others


def is_switch(option: click.Option) -> bool:
    """Return whether a flag is boolean, so that it needs no value."""
    return option.is_flag or bool(getattr(option, "is_switch", False))


def from_environment(
    environment: Mapping[str, str], options: Mapping[str, click.Option], *, beside: Sequence[Given] = ()
) -> tuple[list[Given], list[str]]:
    """Return the flags in environment variables, and a log line for each unknown variable.

    Raises:
        ConfigError: a variable is a misspelt protection, which is not among the flags `beside` either.
    """
    names = {
        name.removeprefix("--").replace("-", "_").upper(): name
        for name, option in options.items()
        if name.startswith("--") and not option.is_eager  # $ETCD_VERSION does not set the flag --version.
    }
    of_commands = {
        f"RAFTKV_{option.name.upper()}" for option in GLOBAL_OPTIONS if option.name and option is not NAMESPACE
    }
    environment = {name.removeprefix(_MARK): value for name, value in environment.items()}
    given: dict[click.Option, list[Given]] = {}
    notes = []
    unknown = []
    for variable in sorted(environment, key=lambda name: (not name.startswith(PREFIXES[0]), name)):
        prefix = next((one for one in PREFIXES if variable.startswith(one)), None)
        if prefix is None:
            continue
        value = setting_in(environment[variable])
        name = names.get(variable.removeprefix(prefix))
        if name is None:
            if variable not in of_commands and not _OTHERS.fullmatch(variable):
                notes.append(f"${variable} is unknown, and has no effect{_nearest(variable, prefix, names)}")
                as_flag = "--" + variable.removeprefix(prefix).lower().replace("_", "-")
                unknown.append(Given(as_flag, value, f"${variable}"))
        elif value:
            values = value.split() if options[name].multiple else [value]
            given.setdefault(options[name], [Given(name, one, f"${variable}") for one in values])
    flags = [one for found in given.values() for one in found]
    for one in unknown:
        refuse_misspelt(one, [*beside, *flags])
    return flags, notes


def _nearest(word: str, prefix: str, names: Mapping[str, Any] | Sequence[str]) -> str:
    near = get_close_matches(word.removeprefix(prefix), list(names), n=1, cutoff=0.65)
    return f"; did you mean {'$' if prefix else ''}{prefix}{near[0]}?" if near else ""


def from_file(file: Given, options: Mapping[str, click.Option]) -> tuple[list[Given], list[str]]:
    """Return the flags in a YAML file of etcd's format, and a log line for each unknown key.

    Raises:
        ConfigError: the file is invalid; the message names the line.
    """
    given: list[Given] = []
    notes: list[str] = []
    unknown: list[Given] = []
    line_of_name: dict[str, int] = {}
    entries = list(_entries(file))
    names_with_values = {_flag_name(section, key) for section, key, value, _ in entries if any(value)}
    for section, key, value, line in entries:
        name = _flag_name(section, key)
        where = f"{file.value}, line {line}"
        if name in line_of_name:
            raise ConfigError(f"{where}: {name.removeprefix('--')}: is already set in line {line_of_name[name]}")
        line_of_name[name] = line
        if section and key == "ca-file" and _flag_name(section, "trusted-ca-file") not in names_with_values:
            name = _flag_name(section, "trusted-ca-file")
        option = options.get(name)
        if section and option is None:
            if any(value):
                notes.append(_without_effect(section, key, where))
                _refuse_lost_check(
                    section, key, value, where, has_ca=_flag_name(section, "trusted-ca-file") in names_with_values
                )
            continue
        if option is None or option.is_eager or name == CONFIG_FILE:
            known = [one.removeprefix("--") for one in options if one.startswith("--")]
            notes.append(f"{where}: {key} is unknown, and has no effect{_nearest(key, '', known)}")
            unknown.append(Given(name.lower().replace("_", "-"), ",".join(value), f"{where}: {key}"))
            continue
        values = value if option.multiple else [",".join(value)]
        if option.type.name in NUMERIC_TYPES:
            values = [_without_exponent(one) for one in values]
        if isinstance(option.type, Duration):
            # In etcd's configuration file, a duration without a unit is in nanoseconds.
            values = [f"{one}ns" if one.isdecimal() else one for one in values]
        given += [Given(name, one, where) for one in values if one]
    for one in unknown:
        refuse_misspelt(one, given)
    return given, notes


def _flag_name(section: str, key: str) -> str:
    name = SECTIONS.get(section, "") + key
    return f"--{_IN_SECTIONS.get(name, name) if section else name}"


def _without_effect(section: str, key: str, where: str) -> str:
    """Return the warning for one of etcd's TLS keys that has no flag here.

    Raises:
        ConfigError: the key is unknown. If it is misspelt, the port might be open to anybody.
    """
    if key == "peer-client-cert-auth":  # The sample file of etcd 3.3 has this key, although etcd ignores it.
        return f"{where}: {key} in {section} has no effect, because its name is client-cert-auth there"
    if key not in ETCD_TLS_KEYS:
        hint = _nearest(key, "", ETCD_TLS_KEYS) or f"; allowed: {', '.join(ETCD_TLS_KEYS)}"
        raise ConfigError(f"{where}: {key} is unknown in {section}{hint}")
    reason = "trusted-ca-file replaces it" if key == "ca-file" else "raftkv does not support it there"
    return f"{where}: {key} in {section} has no effect, because {reason}"


def _refuse_lost_check(section: str, key: str, values: list[str], where: str, *, has_ca: bool) -> None:
    """Raise a ConfigError if a TLS key without a flag asks for a check of certificates that would not take place."""
    if key == "allowed-cn":
        raise ConfigError(
            f"{where}: {key} in {section} is not supported; allowed: allowed-hostname, or users and roles"
        )
    if key == "peer-client-cert-auth" and values[0].lower() not in FALSE and not has_ca:
        raise ConfigError(
            f"{where}: {key} in {section} would protect nothing; allowed: client-cert-auth and trusted-ca-file"
        )


def _without_exponent(text: str) -> str:
    """Expand a whole number in exponent notation, such as Helm's `8.589934592e+09`. Other text is unchanged."""
    try:
        number = Decimal(text)
    except InvalidOperation:
        return text
    is_whole = number.is_finite() and number.adjusted() < WHOLE_DIGITS_MAX and number == int(number)
    return str(int(number)) if is_whole else text


def _entries(file: Given) -> Iterator[tuple[str, str, list[str], int]]:
    """Yield the section (or an empty string), the key, the values and the line number of each entry in the file."""
    path = Path(file.value)
    root = _parsed(path, file.where or file.name)
    if root is None:
        return
    for key, node in _pairs(root, path):
        if key.value in SECTIONS:
            for inner, value in _pairs(node, path):
                yield key.value, inner.value.lower(), _values(inner, value, path), inner.start_mark.line + 1
        elif key.value == SOCKET_SECTION:
            for inner, value in _pairs(node, path):
                yield "", f"socket-{inner.value.lower()}", _values(inner, value, path), inner.start_mark.line + 1
        else:
            yield "", key.value, _values(key, node, path), key.start_mark.line + 1


def _parsed(path: Path, called: str) -> Any:
    """Return the YAML node of the file; None if it has only comments."""
    from raftkv.cli.keys.documents import yaml_root  # Most nodes have no configuration file.
    from raftkv.cli.keys.rows import BadInput

    try:
        with as_text(path.open("rb")) as file:
            text = file.read()
    except OSError as error:
        raise ConfigError(f"{called}: {path}: {error.strerror or error}") from None
    if bad_line(text):
        raise ConfigError(f"{called}: {path}: {NOT_UTF8}")
    if not text.strip():  # An empty file is probably a mistake, and must not start a new, empty store.
        raise ConfigError(f"{called}: {path}: is empty; expected lines such as name: n1")
    for number, line in enumerate(text.split("\n"), 1):
        if "\N{NO-BREAK SPACE}" in line.partition("#")[0]:  # YAML would take it for a part of a name or a value.
            raise ConfigError(f"{path}, line {number}: {NO_BREAK_SPACE}")
    try:
        return yaml_root(text)
    except BadInput as error:
        raise ConfigError(f"{path}, line {error.line}: {error.reason}{likely_cause(text, error.line)}") from None


def _pairs(node: Any, path: Path) -> list[tuple[Any, Any]]:
    if node.id == "scalar" and _is_nothing(node):
        return []
    if node.id != "mapping" or any(key.id != "scalar" for key, _ in node.value):
        raise ConfigError(f"{path}, line {node.start_mark.line + 1}: expected lines such as name: n1")
    return list(node.value)


def _values(key: Any, node: Any, path: Path) -> list[str]:
    nodes = node.value if node.id == "sequence" else [node]
    if any(one.id != "scalar" for one in nodes):
        raise ConfigError(
            f"{path}, line {node.start_mark.line + 1}: {key.value}: is a section; allowed: a value, or a list of values"
        )
    return [one.value for one in nodes if not _is_nothing(one)]


def _is_nothing(node: Any) -> bool:
    return bool(node.tag == "tag:yaml.org,2002:null")


def words_for(options: Mapping[str, click.Option], given: Sequence[Given]) -> list[str]:
    """Convert flags to arguments for click. Raises ConfigError if a boolean flag is neither true nor false."""
    words = []
    for one in given:
        option = options[one.name]
        if option.is_flag:
            words += [one.name] if is_on(one.value, one.called) else option.secondary_opts[:1]
        else:
            words.append(f"{one.name}={one.value}")
    return words
