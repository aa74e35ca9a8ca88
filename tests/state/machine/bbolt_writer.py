"""Writes small bbolt files with etcd's buckets, in any shape of tree, for tests that etcd cannot produce."""

from __future__ import annotations

import struct
from functools import reduce

from raftkv.pb import auth_pb2, store_pb2
from raftkv.pb.mvcc_pb2 import KeyValue

PAGE_BYTES = 1024


def bbolt(buckets: dict[bytes, dict[bytes, bytes]], *, fanout: int = 3) -> bytes:
    """A file in which each page has at most `fanout` elements. Buckets with one record or none are inline."""
    pages = bytearray(2 * PAGE_BYTES)

    def store(kind: int, elements: list) -> int:
        number, body = len(pages) // PAGE_BYTES, page_body(kind, elements)
        overflow = (15 + len(body)) // PAGE_BYTES
        page = struct.pack("<QHHI", number, kind, len(elements), overflow) + body
        pages.extend(page.ljust((1 + overflow) * PAGE_BYTES, b"\0"))
        return number

    def tree(elements: list, kind: int = 2) -> int:
        groups = [elements[at : at + fanout] for at in range(0, len(elements), fanout)] or [[]]
        children = [(group[0][0] if group else b"", store(kind, group)) for group in groups]
        return children[0][1] if len(children) == 1 else tree(children, 1)

    def bucket(found: dict[bytes, bytes]) -> bytes:
        elements = [(key, value, 0) for key, value in sorted(found.items())]
        if len(elements) > 1:
            return struct.pack("<Q8x", tree(elements))
        return bytes(16) + struct.pack("<QHHI", 0, 2, len(elements), 0) + page_body(2, elements)

    root = tree([(name, bucket(found), 1) for name, found in sorted(buckets.items())])
    for number in (0, 1):
        meta = struct.pack("<III4xQ16xQQ", 0xED0CDAED, 2, PAGE_BYTES, root, len(pages) // PAGE_BYTES, 2 - number)
        checksum = reduce(lambda sum_, byte: (sum_ ^ byte) * 0x100000001B3 % 2**64, meta, 0xCBF29CE484222325)
        page = struct.pack("<QHHI", number, 4, 0, 0) + meta + struct.pack("<Q", checksum)
        pages[number * PAGE_BYTES : number * PAGE_BYTES + len(page)] = page
    return bytes(pages)


def page_body(kind: int, elements: list) -> bytes:
    table = data = b""
    for number, (key, *rest) in enumerate(elements):
        position = 16 * (len(elements) - number) + len(data)
        if kind == 1:
            table += struct.pack("<IIQ", position, len(key), rest[0])
            data += key
        else:
            table += struct.pack("<IIII", rest[1], position, len(key), len(rest[0]))
            data += key + rest[0]
    return table + data


def revision(main: int, sub: int = 0) -> bytes:
    return struct.pack(">qcq", main, b"_", sub)


def version(key: bytes, main: int, *, create: int = 0, number: int = 1, lease: int = 0, value: bytes = b"v") -> bytes:
    return KeyValue(
        key=key, value=value, create_revision=create or main, mod_revision=main, version=number, lease=lease
    ).SerializeToString()


def etcd_buckets() -> dict[bytes, dict[bytes, bytes]]:
    """A small store with something of every kind."""
    permission = auth_pb2.Permission(key=b"a", range_end=b"b")
    return {
        b"key": {
            revision(2): version(b"a", 2, lease=7),
            revision(3): version(b"long" * 200, 3, lease=7),
            revision(3, 1): version(b"b", 3, lease=8),
            revision(4) + b"t": KeyValue(key=b"b").SerializeToString(),
            revision(5): version(b"a", 5, create=2, number=2),
        },
        b"meta": {b"finishedCompactRev": revision(2), b"scheduledCompactRev": revision(3)},
        b"lease": {struct.pack(">q", 7): store_pb2.EtcdLease(ID=7, TTL=60).SerializeToString()},
        b"auth": {b"authEnabled": b"\x01", b"authRevision": struct.pack(">Q", 5)},
        b"authUsers": {b"root": auth_pb2.User(name=b"root", password=b"$2a$", roles=["root"]).SerializeToString()},
        b"authRoles": {b"reader": auth_pb2.Role(name=b"reader", keyPermission=[permission]).SerializeToString()},
        b"cluster": {b"clusterVersion": b"3.6.0"},
    }
