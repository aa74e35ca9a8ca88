"""Collects metrics for Prometheus, with etcd's names wherever the meaning is the same.

Between two scrapes, the node only increments counters. `collector.py` reads them at each scrape, together with values
that the node has anyway. Each node has its own registry, and does not use the Prometheus library's global one. Metrics
that etcd does not have begin with `raftkv_` (`raftkv_metrics.py`, and `application.py` for queues and schedules).

Differences from etcd:

- `etcd_disk_wal_fsync_duration_seconds` is the time for writing and syncing a group of log entries.
- `etcd_disk_backend_commit_duration_seconds` and the sizes of the database are those of LMDB.
- `etcd_server_health_success` and `etcd_server_health_failures` have no type, because the Prometheus library would
  append `_total` to a counter.

`docs/monitoring.md` lists all metrics, and those of etcd that raftkv does not have.
"""

from __future__ import annotations

from raftkv.server.metrics.collector import Metrics

__all__ = ["Metrics"]
