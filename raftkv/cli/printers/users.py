"""Prints responses about users, roles and permissions, as text or in another output format."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

from google.protobuf.message import Message

from raftkv.cli.exits import unsupported_format
from raftkv.cli.options import Settings
from raftkv.cli.printers import Style
from raftkv.cli.printers.fields import header_fields, write_fields
from raftkv.pb import auth_pb2
from raftkv.pb.descriptors import is_repeated

Show = Callable[[str, Message], None]


def answer_printer(settings: Settings) -> Show:
    """Return a function that takes a text and a response. It prints the text in the format `simple`, and the response
    in all other formats.
    """
    match settings.write_out:
        case "simple":
            return lambda text, _: _write(text.encode("utf-8", "surrogateescape"))
        case "json":
            from raftkv.cli.printers.as_json import json_line, message_as_json

            return lambda _, answer: _write(json_line(message_as_json(answer)))
        case "fields":
            return lambda _, answer: _write(_fields(answer, Style(hex=settings.hex)))
        case "protobuf":
            return lambda _, answer: _write(answer.SerializeToString())
    raise unsupported_format(settings.write_out)


def _fields(answer: Any, style: Style) -> bytes:
    fields = header_fields(answer.header, style)
    for field, value in answer.ListFields():
        for one in value if is_repeated(field) else (value,):
            if field.name == "perm":
                kind = auth_pb2.Permission.Type.Name(one.permType)
                fields += [("PermType", kind), ("Key", one.key), ("RangeEnd", one.range_end)]
            elif field.name != "header":
                name = {"users": "User", "roles": "Role"}.get(field.name, field.name)
                fields.append((name, one.encode() if isinstance(one, str) else one))
    return write_fields(fields)


def _write(data: bytes) -> None:
    sys.stdout.flush()
    sys.stdout.buffer.write(data)
    sys.stdout.buffer.flush()
