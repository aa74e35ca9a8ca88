"""Reads JSON, YAML, TOML and .env files, and turns their nested names into keys.

Each parser's result is converted into the same tree, whose scalars have the text that was typed.
"""

from __future__ import annotations

import binascii
import io
import json
import math
import re
from base64 import b64decode
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from json.encoder import encode_basestring
from typing import TYPE_CHECKING, Any, Final

from raftkv.cli.keys.rows import BadInput, Row

if TYPE_CHECKING:
    import yaml

DEPTH_MAX: Final = 100
ALIASED_VALUES_MAX: Final = 100_000
ALIASED_BYTES_MAX: Final = 16 << 20
"""Limits for what the aliases of a YAML file stand for, because a few lines can describe billions of values."""
TOO_DEEP: Final = f"the values are nested too deeply; allowed: {DEPTH_MAX} levels"

_JSON_LITERAL: Final = re.compile(r"true|false|-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_JSON_CAUSES: Final = {r"//|/\*|#": "JSON has no comments", r"[\]}]|,\s*[\]}]": "check for a comma before the bracket"}
"""The likely cause of an error, by the text at its position."""
_BLANKS: Final = re.compile(r"\s*")
_QUOTED_WINDOWS_PATH: Final = re.compile(r"""[^=]*=\s*["']([A-Za-z]:|\.\.?|\\\\[\w.-]+)\\(?!\\)""")
_YAML_TAG: Final = "tag:yaml.org,2002:"
_YAML_TYPES: Final = {"str", "int", "float", "bool", "null", "timestamp", "binary", "merge", "value", "map", "seq"}


@dataclass(frozen=True, slots=True)
class Bare:
    """A scalar without quotes. `as_json` is its form inside a list."""

    text: str
    as_json: str


@dataclass(frozen=True, slots=True)
class Table:
    """Names with their lines and values. The parsers of JSON and TOML report no lines, which gives 0."""

    fields: list[tuple[str, int, Node]]


Node = str | bytes | Bare | Table | list["Node"]
NULL: Final = Bare("", "null")


def rows_of(root: Node) -> Iterator[Row]:
    """Yield a row for each scalar, list and empty table, whose key is the path of names, joined with `/`."""
    if not isinstance(root, Table):
        found = "a list" if isinstance(root, list) else "a single value"
        raise BadInput(1, f"the file has {found} at the top; allowed: names with values")
    return _rows_below(root, "")


def _rows_below(table: Table, path: str) -> Iterator[Row]:
    for name, line, node in table.fields:
        if isinstance(node, Table) and node.fields:
            yield from _rows_below(node, f"{path}{name}/")
            continue
        try:
            row = value_of(path + name, line), line, value_of(node, line), None
        except BadInput as error:
            raise BadInput(line, f"{json.dumps((path + name)[:200])}: {error.reason}") from None
        yield row


def value_of(node: Node, line: int) -> bytes:
    """Return a scalar as it was typed, and a list or a table as JSON."""
    if isinstance(node, bytes):
        return node
    text = node if isinstance(node, str) else node.text if isinstance(node, Bare) else _as_json(node, line)
    try:
        return text.encode()
    except UnicodeEncodeError:
        raise BadInput(line, "the text is not valid Unicode; save the file as UTF-8") from None


def _as_json(node: Node, line: int) -> str:
    if isinstance(node, str):
        return encode_basestring(node)
    if isinstance(node, Bare):
        return node.as_json
    if isinstance(node, bytes):
        raise BadInput(line, "a list is stored as JSON, which cannot contain !!binary")
    if isinstance(node, list):
        return f"[{','.join(_as_json(item, line) for item in node)}]"
    return f"{{{','.join(f'{encode_basestring(name)}:{_as_json(item, line)}' for name, _, item in node.fields)}}}"


def _bare(text: str) -> Bare:
    return Bare(text, text if _JSON_LITERAL.fullmatch(text) else encode_basestring(text))


# --- JSON -------------------------------------------------------------------------------------------------------------


def json_documents(text: str, first_line: int = 1) -> list[Node]:
    """Parse any number of JSON values, as `jq` prints them."""
    try:
        return [_from_json(value, 0) for value in _json_values(text)]
    except json.JSONDecodeError as error:
        line = first_line + text.count("\n", 0, min(error.pos, len(text.rstrip())))
        causes = (f"; {cause}" for pattern, cause in _JSON_CAUSES.items() if re.match(pattern, text[error.pos :]))
        reason = error.msg.removesuffix(" at").removesuffix(" starting") + next(causes, "")
        raise BadInput(line, f"invalid JSON: {reason}") from None
    except RecursionError:
        raise BadInput(first_line, TOO_DEEP) from None


def _json_values(text: str) -> Iterator[Any]:
    decoder = json.JSONDecoder(object_pairs_hook=tuple, parse_int=_bare, parse_float=_bare, parse_constant=_bare)
    at = 0
    while (blanks := _BLANKS.match(text, at)) and blanks.end() < len(text):
        value, at = decoder.raw_decode(text, blanks.end())
        yield value


def _from_json(value: Any, depth: int) -> Node:
    if depth > DEPTH_MAX:
        raise RecursionError
    if isinstance(value, str | Bare):
        return value
    if isinstance(value, tuple):
        return Table([(name, 0, _from_json(item, depth + 1)) for name, item in value])
    if isinstance(value, list):
        return [_from_json(item, depth + 1) for item in value]
    return NULL if value is None else _bare(json.dumps(value))


# --- YAML -------------------------------------------------------------------------------------------------------------


def yaml_document(text: str) -> Node:
    """Parse YAML without constructing objects. Aliases and `<<` are expanded."""
    root = yaml_root(text)
    return Table([]) if root is None else _YamlTree().convert(root, 1, 0)


def yaml_root(text: str) -> yaml.Node | None:
    """Return PyYAML's node for the only document; None if there is none. Raises BadInput."""
    import yaml

    loader = getattr(yaml, "CSafeLoader", yaml.SafeLoader)
    try:
        depth = 0
        for event in yaml.parse(text, loader):  # libyaml's composer would overflow the stack.
            depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
            if depth > DEPTH_MAX:
                raise BadInput(event.start_mark.line + 1 if event.start_mark else 0, TOO_DEEP)
        roots = [root for root in yaml.compose_all(text, loader) if root.tag != f"{_YAML_TAG}null"]
    except yaml.MarkedYAMLError as error:
        began = f" ({error.context} in line {error.context_mark.line + 1})" if error.context_mark else ""
        line = error.problem_mark.line + 1 if error.problem_mark else 0
        has_tab = re.match(r" *\t", text.split("\n", line)[line - 1]) if line <= text.count("\n") + 1 else None
        raise BadInput(
            line, f"invalid YAML: {'indent with spaces, not tabs' if has_tab else f'{error.problem}{began}'}"
        ) from None
    except yaml.reader.ReaderError as error:
        line = text.count("\n", 0, max(0, text.find(chr(error.character)))) + 1
        raise BadInput(line, f"invalid YAML: {error.reason}") from None
    if len(roots) > 1:
        raise BadInput(roots[1].start_mark.line + 1, "a second YAML document begins here; allowed: one")
    return roots[0] if roots else None


class _YamlTree:
    """Converts PyYAML's nodes, and counts the ones that aliases repeat."""

    def __init__(self) -> None:
        self._seen: set[int] = set()
        self._aliased_values = self._aliased_bytes = 0
        self._line = 1
        """The line of the last node that no alias has repeated."""

    def convert(self, node: yaml.Node, line: int, depth: int) -> Node:
        self._count(node)
        if depth > DEPTH_MAX:
            raise BadInput(line, f"an alias contains itself, or {TOO_DEEP}")
        kind = node.tag.removeprefix(_YAML_TAG)
        if kind not in _YAML_TYPES:
            raise BadInput(line, f"the tag {node.tag} is unknown; remove it, or put it in quotes with its value")
        if isinstance(node.value, str):
            return _yaml_scalar(node.value, kind, line)
        if kind == "seq" and not any(isinstance(item, tuple) for item in node.value[:1]):
            return [self.convert(item, line, depth + 1) for item in node.value]
        if kind != "map" or not all(isinstance(item, tuple) for item in node.value[:1]):
            raise BadInput(line, f"the tag !!{kind} does not fit its value")
        return self._table(node, depth)

    def _table(self, node: yaml.Node, depth: int) -> Table:
        own: list[tuple[str, int, Node]] = []
        merged: dict[str, tuple[str, int, Node]] = {}
        for name, item in node.value:
            line = name.start_mark.line + 1
            if not isinstance(name.value, str):
                raise BadInput(line, "a name is a list or a mapping; put {{ … }} and similar text in quotes")
            self._count(name)
            value = self.convert(item, line, depth + 1)
            if name.tag != f"{_YAML_TAG}merge":
                own.append((name.value, line, value))
                continue
            for table in value if isinstance(value, list) else [value]:
                if not isinstance(table, Table):
                    raise BadInput(line, "<< needs a mapping, or a list of mappings")
                for field in table.fields:
                    merged.setdefault(field[0], field)
        for name, _, _ in own:
            merged.pop(name, None)
        return Table([*merged.values(), *own])

    def _count(self, node: yaml.Node) -> None:
        if id(node) not in self._seen:
            self._seen.add(id(node))
            self._line = node.start_mark.line + 1
            return
        self._aliased_values += 1
        self._aliased_bytes += len(node.value)
        if self._aliased_values > ALIASED_VALUES_MAX or self._aliased_bytes > ALIASED_BYTES_MAX:
            limits = f"{ALIASED_VALUES_MAX:,} names and values, and {ALIASED_BYTES_MAX >> 20} MiB"
            raise BadInput(self._line, f"the aliases repeat too much; allowed: {limits}")


def _yaml_scalar(text: str, kind: str, line: int) -> Node:
    if kind == "binary":
        try:
            return b64decode("".join(text.split()), validate=True)
        except (binascii.Error, ValueError):
            raise BadInput(line, "the value of !!binary is not base64") from None
    if kind == "bool" and text.lower() in ("true", "false"):  # `no` might be Norway, and stays text.
        return Bare(text, text.lower())
    return text if kind == "str" else NULL if kind == "null" else _bare(text)


# --- TOML and .env ----------------------------------------------------------------------------------------------------


def toml_document(text: str) -> Node:
    """Parse TOML with tomlkit, which keeps the spelling of numbers and dates."""
    import tomllib

    import tomlkit
    from tomlkit.exceptions import TOMLKitError

    try:
        return _from_toml(tomlkit.parse(text), 0)
    except RecursionError:
        raise BadInput(0, TOO_DEEP) from None
    except TOMLKitError as error:
        reason = str(error)
    try:
        with suppress(RecursionError):
            tomllib.loads(text)  # Some errors of tomlkit have no line, or that of the table's end.
    except tomllib.TOMLDecodeError as error:
        reason = str(error)
    place = re.search(r" \(?at line (\d+).*", reason)
    line = int(place[1]) if place else len(text.splitlines())
    raise BadInput(line, f"invalid TOML: {reason[: place.start()] if place else reason}")


def _from_toml(value: Any, depth: int) -> Node:
    if depth > DEPTH_MAX:
        raise RecursionError
    if isinstance(value, Mapping):
        return Table([(str(name), 0, _from_toml(item, depth + 1)) for name, item in value.items()])
    if isinstance(value, list):
        return [_from_toml(item, depth + 1) for item in value]
    if isinstance(value, str):
        return str(value)
    text = json.dumps(value) if isinstance(value, bool) else value.as_string()
    is_number = isinstance(value, int) or (isinstance(value, float) and math.isfinite(value))
    return Bare(text, json.dumps(value)) if is_number and not _JSON_LITERAL.fullmatch(text) else _bare(text)


def env_document(text: str) -> Node:
    """Parse `NAME=value` lines without expanding variables. As in a shell, the last value of a name counts."""
    from dotenv.parser import parse_stream

    fields: dict[str, tuple[str, int, Node]] = {}
    for binding in parse_stream(io.StringIO(text)):
        typed = binding.original.string
        line = binding.original.line + typed.count("\n", 0, len(typed) - len(typed.lstrip()))
        if binding.error or (binding.key is not None and binding.value is None):
            raise BadInput(line, "invalid .env line; allowed: NAME=value, with or without quotes, or a # comment")
        if binding.key is not None and binding.value is not None:
            if (path := _QUOTED_WINDOWS_PATH.match(typed)) and not typed.startswith(binding.value, path.start(1)):
                raise BadInput(line, "escapes would change this Windows path; remove its quotes, or double each \\")
            fields[binding.key] = binding.key, line, binding.value
    return Table(list(fields.values()))
