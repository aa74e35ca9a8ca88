"""Cluster settings: values that all members share, such as the number of voters, in one record.

They need at least the cluster version `raftkv.version.SELF_REPAIR`.
"""

from __future__ import annotations

from google.protobuf.message import DecodeError

from raftkv.errors import CorruptionError
from raftkv.pb.settings_pb2 import ClusterSettings, SettingsChange
from raftkv.state.mvcc import meta
from raftkv.state.mvcc.store import Store

_KEY = b"settings"


def changed(settings: ClusterSettings, change: SettingsChange) -> ClusterSettings:
    """Return the settings after a change. A nested message is replaced as a whole."""
    if change.only_missing:
        return _overlaid(change.fields, settings)
    return _overlaid(settings, change.fields)


def _overlaid(base: ClusterSettings, over: ClusterSettings) -> ClusterSettings:
    """Return a copy of `base` in which the fields that are set in `over` have the values from `over`."""
    result = ClusterSettings()
    result.CopyFrom(base)
    for field, _ in over.ListFields():
        result.ClearField(field.name)
    result.MergeFrom(over)
    return result


def load(store: Store) -> ClusterSettings:
    """Return the stored cluster settings. Raises CorruptionError if their record is damaged."""
    try:
        return ClusterSettings.FromString(meta.get(store, _KEY) or b"")
    except DecodeError as error:
        raise CorruptionError(f"{store.environment.path}: the cluster settings are damaged: {error}") from error


def write(store: Store, settings: ClusterSettings) -> None:
    meta.put(store, _KEY, settings.SerializeToString(deterministic=True))


def delete(store: Store) -> None:
    meta.delete(store, _KEY)
