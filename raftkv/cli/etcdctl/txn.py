"""`raftkv txn`: reads compares, success requests and failure requests, each ended by an empty line.

Source: section "TXN" in the README of etcdctl, with the same error messages.
"""

from __future__ import annotations

import os
import re
import stat
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import repeat
from typing import Any, TextIO, TypeVar

import click

from raftkv.cli.answers import call
from raftkv.cli.etcdctl import kv, requests
from raftkv.cli.exits import Exit, Failure
from raftkv.cli.goformat import parse_int, unquote
from raftkv.cli.lazy import command, positional_args
from raftkv.cli.options import Settings, flag, given
from raftkv.cli.text_input import NOT_UTF8, as_text, bad_line
from raftkv.pb import paths
from raftkv.pb.rpc_pb2 import Compare, RequestOp, TxnRequest

T = TypeVar("T")

PARTS = ("compares:", "success requests (get, put, del):", "failure requests (get, put, del):")
EXAMPLES = r"""
raftkv txn -i                                   print a prompt before each of the three parts
raftkv txn <<'END'
mod("config") = "0"

put config "first \x41"

get config

END

Compares: mod("k"), create("k"), ver("k"), val("k") or lease("k"); then = != < or > between spaces; then a quoted value.
"""

_QUOTED = r'"(?:[^"\\]|\\.)*"|`[^`]*`'
_COMPARE = re.compile(rf"\s*({_QUOTED})\)\s+(\S+)\s+({_QUOTED})")
_WORD = re.compile(r'"(?:[^"\\]|\\.)*"|\'[^\']*\'|[^\'"\s]\S*')
_OPERATORS = {"=": Compare.EQUAL, "!=": Compare.NOT_EQUAL, ">": Compare.GREATER, "<": Compare.LESS}
_TARGETS = {
    "ver": Compare.VERSION,
    "version": Compare.VERSION,
    "c": Compare.CREATE,
    "create": Compare.CREATE,
    "m": Compare.MOD,
    "mod": Compare.MOD,
    "val": Compare.VALUE,
    "value": Compare.VALUE,
    "lease": Compare.LEASE,
}
_FIELDS = {
    Compare.VERSION: "version",
    Compare.CREATE: "create_revision",
    Compare.MOD: "mod_revision",
    Compare.LEASE: "lease",
}


@command("txn", examples=EXAMPLES)
@positional_args("", "txn command does not accept argument")
@flag("-i", "--interactive", help="Print a prompt before each part of the transaction.")
def txn(settings: Settings, interactive: bool) -> None:
    """Read a transaction from stdin, and apply it atomically.

    A transaction has three parts, each ended by an empty line: the compares, the requests to run if all compares are
    true, and the requests to run otherwise.
    """
    from raftkv.cli.printers import printer

    show = printer(settings, "txn")
    lines: Iterator[str] = map(_checked, as_text(sys.stdin.buffer))
    if _is_file(sys.stdin):
        lines = completed(lines)
    request = read_txn(lines, prompt=_prompt if interactive else _no_prompt)
    show(call(settings, paths.TXN, request))


def _checked(line: str) -> str:
    """Keys and values can be any bytes, but every line begins with a word."""
    if bad_line(line[:2]):
        raise _invalid(f"the input {NOT_UTF8}")
    return line


def _is_file(stream: TextIO) -> bool:
    with suppress(OSError):
        return stat.S_ISREG(os.fstat(stream.fileno()).st_mode)
    return False


def completed(lines: Iterable[str]) -> Iterator[str]:
    """Yield the lines of a file, and add the empty lines that editors remove from its end. Do not use this function for
    a pipe, which might end in the middle of a transaction.
    """
    has_text = False
    for line in lines:
        has_text = has_text or not line.isspace()
        yield line if line.endswith("\n") else f"{line}\n"
    if has_text:
        yield from repeat("\n", len(PARTS))


def _prompt(text: str) -> None:
    click.echo(text)
    sys.stdout.flush()


def _no_prompt(_: str) -> None:
    pass


def read_txn(lines: Iterable[str], *, prompt: Any = _no_prompt) -> TxnRequest:
    """Parse a transaction in etcdctl's syntax. `prompt` is called with the name of each part before the part is read.

    Raises:
        Failure: a line is invalid, or the input ends before the empty line after the third part. An incomplete
            transaction is not applied.
    """
    source = enumerate(lines, 1)
    compares, success, failure = PARTS
    prompt(compares)
    request = TxnRequest(compare=_part(source, compares, parse_compare))
    prompt(success)
    request.success.extend(_part(source, success, parse_operation))
    prompt(failure)
    request.failure.extend(_part(source, failure, parse_operation))
    return request


def _part(source: Iterator[tuple[int, str]], name: str, parse: Callable[[str], T]) -> list[T]:
    """Parse the lines of one part of a transaction, up to an empty line."""
    found: list[T] = []
    for number, line in source:
        if not line.endswith("\n"):
            break
        text = line.strip()
        if not text:
            return found
        try:
            found.append(parse(text))
        except Failure as error:
            raise Failure(f"{error.message} (line {number})", error.code) from None
    raise _invalid(f"EOF: the input ends inside {name} an empty line must end each of the three parts")


def parse_compare(line: str) -> Compare:
    """Parse a compare such as `mod("key") > "0"`.

    Raises:
        Failure: the compare has another form, an unknown target or operator, or a value that is not a number.
    """
    target, parenthesis, rest = line.partition("(")
    found = _COMPARE.match(rest)
    if not parenthesis or found is None:
        raise _invalid(f"malformed comparison: {line}")
    if target not in _TARGETS:
        raise _invalid(f"malformed comparison: {line} (unknown target {target}; allowed: {', '.join(_TARGETS)})")
    key, operator, value = found.groups()
    if operator not in _OPERATORS:
        raise _invalid(f"malformed comparison: {line} (unknown operator {operator}; allowed: {' '.join(_OPERATORS)})")
    kind = _TARGETS[target]
    try:
        compare = Compare(result=_OPERATORS[operator], target=kind, key=unquote(key))
        if kind == Compare.VALUE:
            compare.value = unquote(value)
        else:
            number = unquote(value).decode("ascii", "replace")
            setattr(compare, _FIELDS[kind], parse_int(number, 16 if kind == Compare.LEASE else 10))
    except ValueError:
        raise _invalid(f"invalid txn compare request: {line}") from None
    return compare


def parse_operation(line: str) -> RequestOp:
    """Parse `put`, `get` or `del`, with the arguments and flags of these commands.

    Raises:
        Failure: the text is not a valid operation.
    """
    words = split_words(line)
    if len(words) < 2:
        raise _invalid(f"invalid txn compare request: {line}")
    name, *arguments = words
    match name:
        case "put":
            keys, options = _parse(kv.put, arguments, line)
            if options.pop("ttl") is not None:
                raise _invalid(f"invalid txn request: {line} (a txn cannot grant a lease; use --lease)")
            return RequestOp(request_put=requests.put_request(keys, **options))
        case "get":
            keys, options = _parse(kv.get, arguments, line)
            for name in ("raw", "print_value_only", "stream"):  # In a transaction, these flags of `get` have no effect.
                options.pop(name)
            return RequestOp(request_range=requests.range_request(keys, **options))
        case "del":
            keys, options = _parse(kv.delete, arguments, line)
            is_meant = options.pop("range")
            request = requests.delete_request(keys, **options)
            if len(keys) == 2 and request.range_end and not is_meant:
                raise _invalid(f"invalid txn request: {line} (two arguments are a range, which needs --range)")
            return RequestOp(request_delete_range=request)
    raise _invalid(f"invalid txn request: {line}")


def _parse(command: click.Command, arguments: list[str], line: str) -> tuple[tuple[str, ...], dict[str, Any]]:
    try:
        with command.make_context(command.name, list(arguments), help_option_names=[]) as ctx:
            options = dict(ctx.params)
            extra = list(given(ctx))
    except click.UsageError as error:
        raise _invalid(f"invalid txn request: {line} ({error.message.rstrip('.')})") from None
    if extra:
        raise _invalid(
            f"invalid txn request: {line} (--{extra[0].replace('_', '-')} applies only to the whole command)"
        )
    return options.pop("arguments"), options


def split_words(line: str) -> list[str]:
    """Split a line into words at spaces. Words in double quotes may contain Go's escape sequences; words in single
    quotes are taken literally.

    Raises:
        Failure: a quote is not closed, or an escape is unknown.
    """
    words = []
    at = 0
    for found in _WORD.finditer(line):
        if line[at : found.start()].strip():
            break
        at = found.end()
        word = found[0]
        if word[0] == '"':
            try:
                word = os.fsdecode(unquote(word))
            except ValueError as error:
                raise _invalid(f"{error}: {found[0]}") from None
        elif word[0] == "'":
            word = word[1:-1]
        words.append(word)
    if line[at:].strip():
        raise _invalid(f"a quote is not closed: {line}")
    return words


def _invalid(message: str) -> Failure:
    return Failure(message, Exit.INVALID_INPUT)
