"""The store goes back below a running API server. Its cache and its clients must drop the lost writes, and neither
resource versions nor fencing tokens may repeat.
"""

from __future__ import annotations

import json
import signal
import time
from dataclasses import dataclass

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.second_site import SecondSite
from tests.kubernetes.control_plane import ApiError, Connection, ControlPlane
from tests.kubernetes.load import deploy, placed
from tests.rigs import restoring
from tests.support import WAIT_S, wait_for

MAPS = "/api/v1/namespaces/default/configmaps"
GONE = 410
"""The status that makes a client of Kubernetes list again."""


@dataclass(frozen=True)
class Loss:
    """The last resource version and fencing token of the lost history."""

    version: int
    token: int


def check_restore(store: LocalCluster, plane: ControlPlane) -> str:
    """Restore a snapshot that lacks some writes with the plain command, and describe the result."""
    connection, snapshot = plane.connect(), store.directory / "snapshot.db"
    prepare(connection, "restore")
    restoring.save(store, snapshot)
    loss = write_what_is_lost(store, connection, "restore")

    restoring.restore(store, snapshot)

    return check_recovery(store, plane, "restore", loss)


def check_take_over(store: LocalCluster, plane: ControlPlane) -> str:
    """Destroy the store after writes that the backup lacks, take over at an old address, and describe the result."""
    connection = plane.connect()
    with SecondSite(store) as site:
        site.start_backup()
        site.wait_until_restored(prepare(connection, "take-over"))
        assert site.backup is not None
        site.backup.send(signal.SIGSTOP)
        loss = write_what_is_lost(store, connection, "take-over")
        store.kill(*store.names)
        site.backup.send(signal.SIGKILL)

        site.endpoint = store.endpoint("n1")
        site.take_over()

        return check_recovery(store, plane, "take-over", loss)


def prepare(connection: Connection, group: str) -> int:
    """Create the objects that are saved, and return the last resource version."""
    write(connection, group, "changed", "saved")
    return write(connection, group, "deleted", "saved")


def write_what_is_lost(store: LocalCluster, connection: Connection, group: str) -> Loss:
    connection.call("DELETE", f"{MAPS}/{group}-deleted")
    write(connection, group, "changed", "lost", method="PUT")
    version = write(connection, group, "created", "lost")
    wait_for(lambda: listed(connection, group) == {"changed": "lost", "created": "lost"}, "the writes in the cache")
    return Loss(version, fencing_token(store))


def check_recovery(store: LocalCluster, plane: ControlPlane, group: str, loss: Loss) -> str:
    connection, began = plane.connect(), time.monotonic()
    saved = {"changed": "saved", "deleted": "saved"}

    def is_cache_right() -> bool:
        consistent = listed(connection, group, version="")
        assert consistent in (None, saved), f"a consistent list has returned {consistent}"
        return consistent == listed(connection, group) == saved

    wait_for(is_cache_right, "a cache without the lost writes")
    cache_s = time.monotonic() - began
    assert watch_status(connection, loss.version) == GONE, "a watch continues from a lost version"
    version, token = write(connection, group, "new", "new"), fencing_token(store)
    wait_for(lambda: listed(connection, group) == saved | {"new": "new"}, "a new write in the cache")
    assert token > loss.token, f"fencing token {token} follows {loss.token}"
    assert version > loss.version, f"resource version {version} follows {loss.version}"
    check_controllers(plane, group)
    return (
        f"the cache has dropped the lost writes after {cache_s:.1f} s; resource version {version} follows "
        f"{loss.version}, and fencing token {token} follows {loss.token}"
    )


def check_controllers(plane: ControlPlane, name: str) -> None:
    """They and the scheduler work again. They may have lost their lock and ended, but the API server may not."""
    connection = plane.connect()

    def is_placed() -> bool:
        assert "kube-apiserver" not in plane.restart_ended(), "the API server has ended"
        try:
            return placed(connection, name) == 1
        except ApiError:
            return False

    deploy(connection, name, 1)
    wait_for(is_placed, "machine for a new pod")


def fencing_token(store: LocalCluster) -> int:
    files = store.certificates
    assert files is not None, "it was made with TLS"
    cert, key = files.client
    with (
        raftkv.connect(store.endpoint("n1"), timeout=WAIT_S, ca_cert=files.ca, cert=cert, key=key) as kv,
        kv.lock("locks/going-back") as lock,
    ):
        return lock.fencing_token


def write(connection: Connection, group: str, name: str, value: str, *, method: str = "POST") -> int:
    """Create or replace an object, and return its resource version."""
    body = {"metadata": {"name": f"{group}-{name}", "labels": {"group": group}}, "data": {"value": value}}
    path = MAPS if method == "POST" else f"{MAPS}/{group}-{name}"
    return int(connection.call(method, path, body)["metadata"]["resourceVersion"])


def listed(connection: Connection, group: str, *, version: str = "0") -> dict[str, str] | None:
    """The values of a group's objects, or None after an error. Version 0 accepts whatever the cache has."""
    try:
        items = connection.call("GET", f"{MAPS}?labelSelector=group={group}&resourceVersion={version}")["items"]
    except ApiError:
        return None
    return {item["metadata"]["name"].removeprefix(f"{group}-"): item["data"]["value"] for item in items}


def watch_status(connection: Connection, version: int) -> int | None:
    """The status with which a watch from this version fails."""
    lines = connection.text("GET", f"{MAPS}?watch=1&timeoutSeconds=1&resourceVersion={version}").splitlines()
    return next((event["object"]["code"] for event in map(json.loads, lines) if event["type"] == "ERROR"), None)
