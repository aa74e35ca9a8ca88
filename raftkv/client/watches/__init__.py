"""Watches, and local copies of keys that a watch keeps up to date.

The watches of a client have their own connection (`watch_pool.py`), and share streams on it (`watch_stream.py`). A task
receives the events of each, and continues at another server after a failure (`watch_task.py`), from the position in
`watch_cursor.py`. It ends when the watch is garbage-collected (`watching.py`). `following.py` returns the current state
of some keys, and then every change.
"""
