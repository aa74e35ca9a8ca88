"""Writes the bytes of keys and values as text, for people and in JSON."""

from __future__ import annotations

from base64 import b64encode
from json.encoder import encode_basestring

from raftkv.cli import goformat


def shown(data: bytes, *, as_hex: bool = False) -> str:
    """Return printable text as it is, and anything else in quotes, so that it cannot control the terminal."""
    if as_hex:
        return "".join(f"\\x{byte:02x}" for byte in data)
    text = data.decode(errors="surrogateescape")
    is_plain = text.isprintable() and text == text.strip() and text[:1] not in ("", '"')
    return text if is_plain else goformat.quote(data).decode()


def json_field(name: str, data: bytes) -> str:
    """Return `"NAME": "text"`, or `"NAME_base64": "…"` if the bytes are not UTF-8."""
    try:
        return f'"{name}": {encode_basestring(data.decode())}'
    except UnicodeDecodeError:
        return f'"{name}_base64": "{b64encode(data).decode()}"'


def counted(number: int, noun: str = "key") -> str:
    """Return `1 key` or `2,000 keys`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
