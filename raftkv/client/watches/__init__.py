"""Watches, and local copies of keys that a watch keeps up to date.

The watches of a client have their own connection (`watch_pool.py`), and share streams on it (`watch_stream.py`). Each
watch has a task that receives its events (`watch_task.py`). After a failure, the task continues at another server from
the watch's position (`watch_cursor.py`). The task ends when the watch is garbage-collected (`watching.py`).
`following.py` returns the current state of some keys, and then every change. `key_history.py` reads the past changes
of one key.
"""
