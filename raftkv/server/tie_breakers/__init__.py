"""Implementations of the tie-breaker record: in another etcd or raftkv cluster, in S3, or in a shared directory.

    node/tie_breaker.py ─► Record: decodes, compares, runs on its own thread
                              └─► RecordStore: reads a small object, and replaces it if its version is still the same
                                    ├── etcd.py              a key; the version is its mod revision
                                    ├── s3.py                an object; the version is its ETag
                                    └── shared_directory.py  numbered files; the version is the number

    opening        opens the record at an address (`raftkv.net.tie_breaker_address`)

The record lets half of the voters continue if the other half fails (`raftkv.node.tie_breaker`).

Every record has a unique name, which consists of the cluster's ID and a random ID. Many clusters can therefore store
their tie-breaker records at the same address. A new record never uses the name of an abandoned record. Before a node
creates a cluster, it looks for a record with the cluster's ID (`raftkv.startup.earlier_cluster`).
"""

from __future__ import annotations

from raftkv.server.tie_breakers.opening import Credentials, open_record, pattern_of_records, record_name
from raftkv.server.tie_breakers.record import Record, RecordStore, Stored

__all__ = ["Credentials", "Record", "RecordStore", "Stored", "open_record", "pattern_of_records", "record_name"]
