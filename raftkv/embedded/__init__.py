"""A member of a cluster inside a Python application: `raftkv.member` and `raftkv.aio.member`.

    worker ─┐  member.sock: one connection for as long as the worker uses the member
    worker ─┼────────────────────────────────────────────────► member process ── peer port ──► members on other hosts
    worker ─┘  kv.sock: the ordinary client                     (`raftkv serve`)

The member is a process of its own, so that a busy application causes no election. All processes of the application on
one host, the workers, share one member. The first worker on a host starts the member. Only the process that holds the
lock `start.lock` may start the member. The member inherits `start.lock` from this process, and keeps it until it ends.

| module | process | |
|---|---|---|
| `member.py` | worker | the two public functions |
| `supervisor.py` | worker | finds the member, starts it, and starts it again when it has ended |
| `upgrading.py` | worker | replaces a member that an older version of the application has started |
| `rotating.py` | worker | decides whether a member gets the next secret of a rotation |
| `hanging.py` | both | kills a member that has stopped sending heartbeats |
| `directory.py` | both | the directory and its files |
| `process.py` | member | runs the node |
| `workers.py` | member | counts the workers, tells them whether the member is ready, and ends it after the last one |
| `create_or_join.py` | member | decides whether to create a cluster or to join one |

Limits: nodes run on Linux, and for development on macOS. On other systems, connect to a separate cluster. uWSGI and
frozen applications are not supported, because `sys.executable` is not Python there.
"""
