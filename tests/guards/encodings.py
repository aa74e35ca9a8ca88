"""Encodes a message in ways that protobuf and JSON allow, but that no usual library chooses.

A *dialect* is a few tricks, which it uses wherever it can. A fault that needs three tricks at once is found much sooner
than if each field drew from all of them.

Source: protobuf.dev/programming-guides/encoding; Groce et al., "Swarm testing", 2012.
"""

from __future__ import annotations

import json

from google.protobuf.descriptor import FieldDescriptor as Field
from google.protobuf.json_format import MessageToDict
from google.protobuf.message_factory import GetMessageClass

from raftkv.pb.varint import varint

TRICKS = ("reordered", "repeated", "split", "long varints", "oneof", "unknown", "deep", "usual size", "defaults")
UNKNOWN_NUMBER = 1999
PARSER_LEVELS = 100
VARINT, FIXED64, LENGTH, GROUP, GROUP_END, FIXED32 = range(6)
_TEXTS = (Field.TYPE_BYTES, Field.TYPE_STRING)
_SIGNED_32 = (Field.TYPE_ENUM, Field.TYPE_INT32)


class Dialect:
    """`decoy` returns a message of a given class, for values that later ones replace."""

    def __init__(self, rng, decoy):
        self.tricks = set(rng.sample(TRICKS, rng.choice((1, 2, 2, 3, 5))))
        self._rng = rng
        self._decoy = decoy
        self._levels = rng.randint(PARSER_LEVELS - 4, PARSER_LEVELS + 1)
        self._padding = 0

    def encode(self, message):
        """With the trick `usual size`, negative numbers are shortened, and varints are padded to make up for it."""
        state = self._rng.getstate()
        data = self._message(message, 0)
        if "usual size" in self.tricks and len(data) < message.ByteSize():
            self._rng.setstate(state)
            self._padding = message.ByteSize() - len(data)
            data = self._message(message, 0)
        return data

    def _uses(self, trick, share=1.0):
        return trick in self.tricks and self._rng.random() < share

    def _varint(self, number, bytes_max=10, *, is_padded=False):
        data = varint(number)
        size = self._rng.randint(len(data), bytes_max) if self._uses("long varints", 0.5) else len(data)
        if is_padded:
            added = min(self._padding, bytes_max - size)
            self._padding -= added
            size += added
        if size == len(data):
            return data
        return data[:-1] + bytes([data[-1] | 0x80]) + b"\x80" * (size - len(data) - 1) + b"\0"

    def _tag(self, number, wire_type):
        return self._varint(number << 3 | wire_type, 5)

    def _with_length(self, number, data, depth):
        return self._tag(number, LENGTH) + self._varint(len(data), 5, is_padded=depth == 0) + data

    def _message(self, message, depth):
        fields = [self._field(message, field, value, depth) for field, value in message.ListFields()]
        if self._uses("defaults") and "split" not in self.tricks:  # A default would replace the value of another part.
            present = {field for field, _ in message.ListFields()}
            plain = (one for one in message.DESCRIPTOR.fields if not (one.is_repeated or one.has_presence))
            fields += [self._value(one, one.default_value, depth) for one in plain if one not in present]
        if self._uses("unknown", 0.5):
            fields.append(self._unknown(depth))
        if self._uses("deep") and not any(field.type == Field.TYPE_MESSAGE for field, _ in message.ListFields()):
            count = max(1, self._levels - depth)
            fields.append(varint(UNKNOWN_NUMBER << 3 | GROUP) * count + varint(UNKNOWN_NUMBER << 3 | GROUP_END) * count)
        if self._uses("reordered"):
            self._rng.shuffle(fields)
        return b"".join(fields)

    def _field(self, message, field, value, depth):
        """All occurrences of a field, whose order matters."""
        if field.is_repeated:
            return b"".join(self._value(field, one, depth) for one in value)
        return self._replaced(message, field, depth) + self._value(field, value, depth, is_single=True)

    def _replaced(self, message, field, depth):
        """An earlier value, or another field of the same oneof. The parser keeps the last."""
        oneof = field.containing_oneof
        if oneof is not None and field is not oneof.fields[0] and self._uses("oneof"):
            first = oneof.fields[0]
            value = getattr(message, first.name)
            return self._value(first, self._decoy(type(value)) if first.type == Field.TYPE_MESSAGE else value, depth)
        if field.type != Field.TYPE_MESSAGE and self._uses("repeated", 0.7):
            return self._value(field, getattr(self._decoy(type(message)), field.name), depth)
        return b""

    def _value(self, field, value, depth, *, is_single=False):
        number = field.number
        if field.type == Field.TYPE_MESSAGE:
            parts = self._halves(value) if is_single and self._uses("split") else [value]
            return b"".join(self._with_length(number, self._message(part, depth + 1), depth) for part in parts)
        if field.type in _TEXTS:
            return self._with_length(number, value.encode() if isinstance(value, str) else value, depth)
        if field.type in (Field.TYPE_FIXED64, Field.TYPE_DOUBLE):
            alone = GetMessageClass(field.containing_type)(**{field.name: value}).SerializeToString()
            return self._tag(number, FIXED64) + (alone[-8:] or bytes(8))
        if field.type == Field.TYPE_SINT64:
            value = value << 1 ^ value >> 63
        bits = 32 if field.type in _SIGNED_32 and "usual size" in self.tricks else 64
        return self._tag(number, VARINT) + self._varint(int(value) % 2**bits)

    def _halves(self, message):
        """Two messages that the parser merges into this one."""
        first, second = (type(message).FromString(message.SerializeToString()) for _ in range(2))
        for field, _ in message.ListFields():
            self._rng.choice((first, second)).ClearField(field.name)
        return [first, second]

    def _unknown(self, depth):
        return self._rng.choice(
            (
                self._tag(UNKNOWN_NUMBER, VARINT) + self._varint(5),
                self._tag(UNKNOWN_NUMBER, FIXED64) + bytes(8),
                self._tag(UNKNOWN_NUMBER, FIXED32) + bytes(4),
                self._with_length(UNKNOWN_NUMBER, b"\x0a\x01k", depth),
            )
        )

    def as_json(self, message):
        options = {"preserving_proto_field_name": self._uses("split"), "use_integers_for_enums": self._uses("oneof")}
        decoy = MessageToDict(self._decoy(type(message)), **options)
        return self._json(MessageToDict(message, **options), decoy)

    def _json(self, value, decoy):
        if isinstance(value, list):
            return "[" + ",".join(self._json(one, {}) for one in value) + "]"
        if isinstance(value, str) and self._uses("long varints", 0.5):
            return '"' + "".join(f"\\u{ord(letter):04x}" for letter in value) + '"'
        if not isinstance(value, dict):
            return json.dumps(value)
        members = []
        for name, one in value.items():
            is_replaced = isinstance(decoy.get(name), str) and self._uses("repeated")
            earlier = f'"{name}":{json.dumps(decoy[name])},' if is_replaced else ""
            members.append(f'{earlier}\t"{name}" : {self._json(one, {})}')
        if self._uses("unknown", 0.5):
            members.append('"unknown":{"key":"aw=="}')
        if self._uses("deep", 0.3):
            members.append('"deep":' + "[" * self._levels + "]" * self._levels)
        if self._uses("reordered"):
            self._rng.shuffle(members)
        return "{" + ",".join(members) + "}"
