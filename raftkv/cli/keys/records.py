"""Reads the formats that list whole keys: those of `raftkv export`, `consul kv export` and `etcdctl get -w json`.

{"key": "app/mode", "value": "green"}
{"key": "app/logo", "value_base64": "iVBORw==", "ttl": 280}
{"key": "mails/jobs/0123456789abcdef=7", "value": "hello", "from_namespace": "shop/"}

Only the keys of queued jobs and schedules name their namespace: the prefix that the exporting client has put before all
keys. A full store may delete a key that is `evictable`. `raftkv.cli.keys.documents` defines the tree of a parsed file
(`Node`, `Table`, `Bare`), and `raftkv.cli.keys.rows` the `Row` that each key becomes.
"""

from __future__ import annotations

import json
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Final

from raftkv.cli.keys.documents import NULL, Bare, Node, Table, json_documents, value_of
from raftkv.cli.keys.rows import BadInput, Row
from raftkv.cli.options import TTL_MAX_S
from raftkv.cli.text_input import likely_cause

INCOMPLETE: Final = "incomplete_export"
"""The only field of the last line of an export that has failed."""
NAMESPACE: Final = "from_namespace"
_NAMESPACE_FIELDS: Final = frozenset({NAMESPACE, f"{NAMESPACE}_base64"})
FIELDS: Final = ("key", "key_base64", "value", "value_base64", "ttl", "evictable")
_TRUE: Final = Bare("true", "true")
_FALSE: Final = Bare("false", "false")


def rows_of_lines(lines: Iterable[str], namespaces: set[bytes]) -> Iterator[Row]:
    """Read JSON Lines, and add the namespaces that they record to `namespaces`."""
    decode = json.JSONDecoder().raw_decode
    for number, line in enumerate(lines, 1):
        row: Row | None = None
        try:  # Most lines have only a key and a value as text, and perhaps a TTL. These need no tree.
            record, end = decode(line)
            if end == len(line) - 1 and line[end] == "\n":
                if len(record) == 2:
                    row = record["key"].encode(), number, record["value"].encode(), None
                elif len(record) == 3 and type(ttl := record["ttl"]) is int and 0 < ttl <= TTL_MAX_S:
                    row = record["key"].encode(), number, record["value"].encode(), (ttl, False)
        except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
            row = None
        if row is None:
            yield from (_row_of(node, number, namespaces) for node in _nodes_of(line, number))
        else:
            yield row


def _nodes_of(line: str, number: int) -> list[Node]:
    try:
        return json_documents(line, number)
    except BadInput as error:
        is_last = not line.endswith("\n")
        cause = likely_cause(line, 1) or ("; the file ends in this line, so it might be cut off" if is_last else "")
        raise BadInput(number, error.reason + cause) from None


def is_record(node: Node) -> bool:
    """Return whether a JSON value is a line of an export, and not a document with nested names."""
    if not isinstance(node, Table):
        return False
    names = {name.removesuffix("_base64") for name, _, _ in node.fields}
    return names == {INCOMPLETE} or {"key", "value"} <= names <= {*FIELDS, NAMESPACE}


def rows_of_dump(documents: list[Node], namespaces: set[bytes]) -> Iterable[Row] | None:
    """Return the rows of JSON that lists whole keys, or None for one document with nested names."""
    root = documents[0]
    if len(documents) > 1 or is_record(root):
        return _rows_of_entries(documents, partial(_row_of, line=0, namespaces=namespaces))
    if isinstance(root, Table):
        fields = _fields(root, 1)
        header = fields.get("header")
        is_etcdctl = isinstance(header, Table) and {"cluster_id", "revision"} <= _fields(header, 1).keys()
        return _rows_of_etcdctl(fields) if is_etcdctl else None
    if not isinstance(root, list):
        return None
    if root and isinstance(root[0], Table) and {"key", "flags"} <= _fields(root[0], 1).keys():
        return _rows_of_entries(root, _row_of_consul)
    if root and not is_record(root[0]):
        return None
    return _rows_of_entries(root, partial(_row_of, line=0, namespaces=namespaces))


def _row_of(node: Node, line: int, namespaces: set[bytes]) -> Row:
    fields = _fields(node, line)
    if INCOMPLETE in fields:
        raise BadInput(line, "the export that wrote this file has failed here; export again")
    if unknown := [name for name in fields if name not in FIELDS and name not in _NAMESPACE_FIELDS]:
        raise BadInput(line, f"the field {json.dumps(unknown[0])} is unknown; allowed: {', '.join(FIELDS)}")
    if not _NAMESPACE_FIELDS.isdisjoint(fields):
        namespaces.add(_text_or_base64(fields, NAMESPACE, line))
    key, value = (_text_or_base64(fields, name, line) for name in ("key", "value"))
    ttl, evictable = fields.get("ttl", NULL), fields.get("evictable", _FALSE)
    if evictable not in (_TRUE, _FALSE) or (evictable == _TRUE and ttl == NULL):
        raise BadInput(line, '"evictable" is true or false, and needs a "ttl"')
    if ttl == NULL:
        return key, line, value, None
    seconds = value_of(ttl, line).removesuffix(b".0")
    if not (seconds.isdigit() and len(seconds) < 20 and 0 < int(seconds) <= TTL_MAX_S):
        raise BadInput(line, f'invalid "ttl"; allowed: whole seconds from 1 to {TTL_MAX_S}')
    return key, line, value, (int(seconds), evictable == _TRUE)


def _row_of_consul(node: Node) -> Row:
    fields = _fields(node, 0)
    if not {"key", "value"} <= fields.keys():
        raise BadInput(0, 'an entry of Consul needs "key" and "value"')
    return value_of(fields["key"], 0), 0, _base64(fields, "value", 0), None


def _rows_of_etcdctl(response: dict[str, Node]) -> list[Row]:
    kvs = response.get("kvs", [])
    if not isinstance(kvs, list) or value_of(response.get("count", "0"), 1) != b"%d" % len(kvs):
        raise BadInput(1, "etcdctl has printed only a part of the keys; run it without --limit and --count-only")
    if kvs and not any("value" in _fields(node, 1) for node in kvs):
        raise BadInput(1, "etcdctl has printed no values; run it without --keys-only")
    return _rows_of_entries(kvs, _row_of_etcdctl)


def _row_of_etcdctl(node: Node) -> Row:
    fields = _fields(node, 0)
    has_lease = value_of(fields.get("lease", "0"), 0) != b"0"  # Its TTL is not in the file.
    return _base64(fields, "key", 0), 0, None if has_lease else _base64(fields, "value", 0), None


def _rows_of_entries(entries: list[Node], row_of: Callable[[Node], Row]) -> list[Row]:
    """Convert the entries of a dump. They have no lines, so an error names the entry."""
    rows = []
    for number, entry in enumerate(entries, 1):
        try:
            rows.append(row_of(entry))
        except BadInput as error:
            key = _fields(entry, 0).get("key") if isinstance(entry, Table) else None
            named = f" with the key {json.dumps(key[:200])}" if isinstance(key, str) else ""
            raise BadInput(0, f"entry {number}{named}: {error.reason}") from None
    return rows


def _fields(node: Node, line: int) -> dict[str, Any]:
    if not isinstance(node, Table):
        raise BadInput(line, 'expected an object such as {"key": "a", "value": "1"}')
    return {name: value for name, _, value in node.fields}


def _text_or_base64(fields: dict[str, Node], name: str, line: int) -> bytes:
    if (name in fields) == (f"{name}_base64" in fields):
        raise BadInput(line, f'a line needs either "{name}" or "{name}_base64"')
    return value_of(fields[name], line) if name in fields else _base64(fields, f"{name}_base64", line)


def _base64(fields: dict[str, Node], name: str, line: int) -> bytes:
    try:
        return b64decode(value_of(fields.get(name, ""), line), validate=True)
    except ValueError:
        raise BadInput(line, f'"{name}" is not base64') from None
