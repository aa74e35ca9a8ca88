"""An application with a member inside.

usage: application.py DIRECTORY [ADDRESS HOSTS]. It prints "ready", and waits to be killed.
"""

import sys

import raftkv

address, hosts = sys.argv[2:] or ("", ())
with raftkv.member(sys.argv[1], address=address, join=hosts, linger=0, start_timeout=120):
    print("ready", flush=True)  # noqa: T201
    sys.stdin.readline()
