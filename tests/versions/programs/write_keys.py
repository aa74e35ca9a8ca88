"""Writes keys of every kind, with a history, a compaction and leases. It uses only names of the first release.

usage: write_keys.py ENDPOINTS KEY_BYTES_MAX. It prints "ready", and waits to be killed.
"""

import sys

import raftkv

with raftkv.connect(sys.argv[1], timeout=120) as kv:
    for number in range(60):
        kv.put(f"user/{number:04}", f"name {number}")
    compacted = [kv.put(f"user/{number:04}", f"second name {number}") for number in range(0, 60, 3)][10]
    for number in range(0, 60, 10):
        kv.delete(f"user/{number:04}")
    kv.delete(prefix="user/005")
    kv.put("user/0010", "created again")
    kv.txn().then(kv.op.put("pair/a", "1"), kv.op.put("pair/b", "2"), kv.op.delete("user/0001")).commit()

    kv.put("ünï/ключ/鍵", "Wert, значение, 値")
    kv.put("empty", "")
    kv.put(b"binary/\x00\xff", bytes(range(256)))
    for size in range(400, int(sys.argv[2]) + 1, 100):
        kv.put("long/".ljust(size, "k"), str(size))
    kv.put("large", b"x" * 900_000)

    with kv.lease(2_000_000_000) as lease, kv.lease(3600):
        kv.put("leased", "1", lease=lease)
        for number in range(20):
            kv.put("counter", str(number))
        kv.compact(compacted.revision)
        print("ready", flush=True)  # noqa: T201
        sys.stdin.readline()
