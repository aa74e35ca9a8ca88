"""JSON responses are equal to those of protobuf's own `json_format`, which takes four times as long."""

from __future__ import annotations

import json
import random
from typing import Any

import pytest
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.json_format import MessageToDict

from raftkv.pb.services import Method, methods
from raftkv.server.gateway.messages import to_json

METHODS = [method for service in methods().values() for method in service.values()]
METHODS = [method for method in METHODS if not method.path.startswith("/raftkv.peer.")]  # Peers send no JSON.
DEPTH_MAX = 3


def value_of(field: Any, choose: random.Random) -> Any:
    if field.enum_type is not None:
        return choose.choice([0, 1, 2, 77])
    match field.type:
        case FieldDescriptor.TYPE_BOOL:
            return choose.random() < 0.5
        case FieldDescriptor.TYPE_STRING:
            return choose.choice(["", 'a"b\\\n\x7f é\u2028</'])
        case FieldDescriptor.TYPE_BYTES:
            return choose.randbytes(choose.randrange(5))
        case FieldDescriptor.TYPE_INT64:
            return choose.choice([0, -(2**63), 2**63 - 1])
    return choose.choice([0, 1, 2**31 - 1])


def fill(message: Any, choose: random.Random, depth: int = 0) -> Any:
    """Set about half of the fields at random."""
    for field in message.DESCRIPTOR.fields:
        is_message = field.message_type is not None
        if choose.random() < 0.5 or (is_message and depth == DEPTH_MAX):
            continue
        if field.is_repeated:
            items = getattr(message, field.name)
            for _ in range(choose.randrange(3)):
                if is_message:
                    fill(items.add(), choose, depth + 1)
                else:
                    items.append(value_of(field, choose))
        elif is_message:
            getattr(message, field.name).SetInParent()
            fill(getattr(message, field.name), choose, depth + 1)
        else:
            setattr(message, field.name, value_of(field, choose))
    return message


@pytest.mark.parametrize("method", METHODS, ids=lambda method: method.path)
def test_json_responses_equal_those_of_protobufs_encoder(method: Method) -> None:
    for seed in range(20):
        message = fill(method.response_type(), random.Random(seed))

        expected = MessageToDict(message, preserving_proto_field_name=True)
        assert to_json(message) == json.dumps(expected, ensure_ascii=False, separators=(",", ":"))
