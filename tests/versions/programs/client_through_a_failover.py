"""A user's program with the released names: puts, gets, a watch and a lock, while the leader is killed.

usage: client_through_a_failover.py ENDPOINTS. It prints "ready", waits for a line, and prints "done".
"""

import sys

import raftkv

PUTS = 20

with raftkv.connect(sys.argv[1], timeout=120) as kv, raftkv.connect(sys.argv[1], timeout=120) as other:
    before = kv.put("greeting", "hello")
    found = kv.get("greeting")
    assert found is not None
    assert (found.text, found.mod_revision) == ("hello", before.revision)

    with kv.watch(prefix="watched/", revision=before.revision + 1) as watch, kv.lock("turn", ttl=30) as lock:
        kv.put("watched/before", "0")
        print("ready", flush=True)  # noqa: T201
        sys.stdin.readline()  # The leader is dead when this returns.

        puts = [kv.put(f"watched/{number:02}", str(number)) for number in range(PUTS)]
        assert [put.revision for put in puts] == sorted({put.revision for put in puts})
        seen = [event.item for _ in range(PUTS + 1) for event in watch.next(timeout=120)]
        assert [item.text for item in seen] == ["0", *map(str, range(PUTS))], seen
        assert [item.mod_revision for item in seen[1:]] == [put.revision for put in puts]

        lock.require()
        assert lock.is_held
        try:
            other.lock("turn", ttl=30).acquire(timeout=0.5)
        except raftkv.DeadlineExceeded:
            pass
        else:
            raise AssertionError("two hold the lock")
    with other.lock("turn", ttl=30, timeout=120):
        assert kv.count(prefix="watched/") == PUTS + 1
print("done")  # noqa: T201
