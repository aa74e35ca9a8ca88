"""Background tasks of a running node, such as compaction and alarms. `tasks.py` lists them all."""
