"""Conversion between JSON and protobuf messages, as in etcd's gateway.

protobuf's `json_format` reads the requests. `_standardized` prepares them, for two reasons:

- `json_format` guesses. It skips characters that are not base64, reads 2.5, `true` or 2**32 as an enum value,
  rounds `9007199254740993.0`, and takes `[]` for a message. Such requests must be read exactly or be refused.
- Clients written for etcd 3.4 may use forms that the standard lacks: bytes as an array of numbers, null in an array,
  spaces around a quoted number, a field twice, or several fields of a oneof.

Unknown fields are ignored. Unlike in etcd 3.7, an unknown name of an enum value is an error, because ignoring it would
turn the comparison `"result": "not_equal"` into `EQUAL`.

Source: https://protobuf.dev/programming-guides/json/, and the options in server/embed/serve.go of etcd 3.7.
"""

from __future__ import annotations

import base64
import binascii
import json
import re
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal, InvalidOperation
from functools import cache
from typing import Any

from google.protobuf import json_format
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from raftkv.pb.descriptors import is_repeated
from raftkv.server.gateway.json_values import TOO_DEEP, Malformed, Number

DEPTH_MAX = 100
"""Levels of messages in a request. Protobuf does not parse more in its binary format either."""

_SURROGATE = re.compile("[\ud800-\udfff]")
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]*+)(?:\.[0-9]++)?(?:[eE][-+]?[0-9]++)?")
_RANGES = {
    FieldDescriptor.TYPE_INT64: (-(2**63), 2**63 - 1),
    FieldDescriptor.TYPE_UINT64: (0, 2**64 - 1),
    FieldDescriptor.TYPE_ENUM: (-(2**31), 2**31 - 1),
}


def read_message(message: Message, value: Any) -> None:
    """Set the fields of a message from a value of `json_values.next_value`. Raises Malformed if it does not fit."""
    try:
        fields = _standardized(message.DESCRIPTOR, value, depth=1)
        json_format.ParseDict(fields, message, max_recursion_depth=DEPTH_MAX)
    except json_format.ParseError as error:
        raise Malformed(str(error)) from None


def _standardized(descriptor: Any, value: Any, *, depth: int) -> dict[str, Any]:
    """Return the known fields of a JSON object, in the form that `json_format` reads without guessing."""
    if depth > DEPTH_MAX:
        raise Malformed(TOO_DEEP)
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise Malformed(f"{descriptor.name} must be a JSON object")
    fields: dict[Any, tuple[str, Any]] = {}
    for field, name, camel_case, slot in _fields_of(descriptor):
        given = value.get(camel_case if camel_case in value else name)
        if given is None:
            continue
        if not is_repeated(field):
            fields[slot] = name, _standard_value(field, given, depth)
        elif isinstance(given, list):
            fields[slot] = name, [_standard_value(field, item, depth) for item in given]
        else:
            raise _invalid(field, "an array")
    return dict(fields.values())


@cache
def _fields_of(descriptor: Any) -> list[tuple[FieldDescriptor, str, str, str]]:
    """Return each field with its two names and its slot. The fields of a oneof share a slot, so the last one counts."""
    return [
        (field, field.name, field.camelcase_name, (field.containing_oneof or field).name) for field in descriptor.fields
    ]


def _standard_value(field: FieldDescriptor, value: Any, depth: int) -> Any:
    """Return the value of a field, or an item of its array, where null stands for the default."""
    match field.type:
        case FieldDescriptor.TYPE_MESSAGE:
            return _standardized(field.message_type, value, depth=depth + 1)
        case FieldDescriptor.TYPE_BYTES:
            return "" if value is None else _base64(field, value)
        case FieldDescriptor.TYPE_STRING:
            return "" if value is None else _text(field, value)
        case FieldDescriptor.TYPE_BOOL:
            return value
        case FieldDescriptor.TYPE_ENUM if type(value) is str:
            return _enum_name(field, value)
    return 0 if value is None else _integer(field, value)


def _integer(field: FieldDescriptor, value: Any) -> int:
    """Return the exact value of a whole number, such as `30`, `30.0` or `"3e1"`."""
    low, high = _RANGES[field.type]
    text = value.strip(" \t\n\r") if isinstance(value, str) else ""
    if text == "null":
        return 0
    if _NUMBER.fullmatch(text):
        with suppress(InvalidOperation):  # The exponent is too large for a Decimal.
            number = Decimal(text)
            if low <= number <= high and number == int(number):
                return int(number)
    raise _invalid(field, f"an integer from {low} to {high}")


def _enum_name(field: FieldDescriptor, name: str) -> str:
    assert field.enum_type is not None, f"{field.name} is not an enum"
    names = [value.name for value in field.enum_type.values]  # A lookup in `values_by_name` fails on a surrogate.
    if name not in names:
        raise _invalid(field, f"one of {', '.join(names)}")
    return name


def _text(field: FieldDescriptor, value: Any) -> str:
    if type(value) is not str:
        raise _invalid(field, "a string")
    return _SURROGATE.sub("\ufffd", value)


def _base64(field: FieldDescriptor, value: Any) -> str:
    """Return valid base64 with the alphabet for URLs. The given one may have either alphabet, line breaks, and no padding.

    `json_format` calls `urlsafe_b64decode`. From Python 3.15 on, that warns that it will discard `+` and `/`.
    """
    with suppress(ValueError):
        if isinstance(value, list) and all(item is None or isinstance(item, Number) for item in value):
            return base64.urlsafe_b64encode(bytes(int(item or 0) for item in value)).decode()
        if type(value) is str:
            text = value.replace("\r", "").replace("\n", "").replace("-", "+").replace("_", "/")
            if not text.endswith("="):
                text += "=" * (-len(text) % 4)
            binascii.a2b_base64(text, strict_mode=True)
            if len(text) % 4 == 0:  # Even the strict mode accepts too much padding.
                return text.replace("+", "-").replace("/", "_")
    raise _invalid(field, "a string in base64")


def _invalid(field: FieldDescriptor, allowed: str) -> Malformed:
    """Return an error without the value, which may be a password, or megabytes long."""
    return Malformed(f"invalid value for the field {field.name}: it must be {allowed}")


def to_json(message: Message) -> str:
    """Return a response as JSON: 64-bit integers are strings, bytes are base64, and default values are omitted."""
    return f"{{{','.join([_written(field, value) for field, value in message.ListFields()])}}}"


def _written(field: FieldDescriptor, value: Any) -> str:
    name, write, is_list = _writer(field)
    return name + (f"[{','.join(map(write, value))}]" if is_list else write(value))


@cache
def _writer(field: FieldDescriptor) -> tuple[str, Callable[[Any], str], bool]:
    """Return the start of a field in JSON, such as `"key":`, the function that encodes a value, and if it is repeated."""
    name = f'"{field.name}":'
    is_list = is_repeated(field)
    if field.enum_type is not None:
        names = field.enum_type.values_by_number
        return name, (lambda number: f'"{names[number].name}"' if number in names else str(number)), is_list
    return name, _WRITE.get(field.type, str), is_list


_WRITE: dict[int, Callable[[Any], str]] = {
    FieldDescriptor.TYPE_MESSAGE: to_json,
    FieldDescriptor.TYPE_BOOL: lambda value: "true" if value else "false",
    FieldDescriptor.TYPE_STRING: lambda value: json.dumps(value, ensure_ascii=False),
    FieldDescriptor.TYPE_BYTES: lambda value: f'"{binascii.b2a_base64(value, newline=False).decode()}"',
    FieldDescriptor.TYPE_INT64: lambda value: f'"{value}"',
    FieldDescriptor.TYPE_UINT64: lambda value: f'"{value}"',
    FieldDescriptor.TYPE_FIXED64: lambda value: f'"{value}"',
}
