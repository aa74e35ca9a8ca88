"""Collects metrics for Prometheus, which have the same names as in etcd if they have the same meaning.

Between two scrapes, the only cost of metrics is that the node increments counters. At each scrape, `collector.py` reads
these counters, and also values that the node needs anyway for its normal operation. Each node has its own Prometheus
registry; the process's global registry is not used.

etcd's Grafana dashboard and alert rules find the following metrics in raftkv, too: leader and its changes, proposals,
sync times of log and database, database size and quota, puts, deletes, ranges and txns, watchers, RPCs by method, code
and time, and process_*. Metrics that etcd does not have begin with `raftkv_` (`raftkv_metrics.py`).

Some metrics differ slightly from those of etcd. The metric `etcd_disk_wal_fsync_duration_seconds` is the time for
writing and syncing a group of log entries. The metric `etcd_disk_backend_commit_duration_seconds` is the duration of an
LMDB commit, which happens about once a second under load. The metrics for the size of the database have the values that
LMDB reports. The metrics `etcd_server_health_success` and `etcd_server_health_failures` have no declared type, because
the Prometheus library would append `_total` to the names of counters.

`docs/monitoring.md` lists the metrics of etcd that raftkv does not have.
"""

from __future__ import annotations

from raftkv.server.metrics.collector import Metrics

__all__ = ["Metrics"]
