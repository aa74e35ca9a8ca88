"""Prints the time whenever both servers accept writes: `primaries.py PORT PORT`. It looks about every 20 ms.

Times are from the host's monotonic clock. It ends when its stdin is closed.
"""

from __future__ import annotations

import sys
import threading
import time

import psycopg

PAUSE_S = 0.02

connections: dict[str, psycopg.Connection] = {}


def is_primary(port: str) -> bool:
    try:
        if port not in connections:
            address = f"host=127.0.0.1 port={port} dbname=postgres user=postgres"
            connections[port] = psycopg.connect(address, connect_timeout=2, autocommit=True)
        return connections[port].execute("select pg_is_in_recovery()").fetchone() == (False,)
    except psycopg.Error:
        if port in connections:
            connections.pop(port).close()
        return False


def main(first: str, second: str) -> None:
    ended = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.read(), ended.set()), daemon=True).start()
    while not ended.wait(PAUSE_S):
        # The first is asked again, because it may have handed over between the two questions.
        if is_primary(first) and is_primary(second) and is_primary(first):
            sys.stdout.write(f"{time.monotonic()}\n")
            sys.stdout.flush()


main(*sys.argv[1:])
