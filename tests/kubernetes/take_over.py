"""A take-over below a running API server: its cache must drop a lost write, and neither resource versions nor
fencing tokens may repeat.
"""

from __future__ import annotations

import signal

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.second_site import SecondSite
from tests.kubernetes.control_plane import ApiError, Connection, ControlPlane
from tests.support import WAIT_S, wait_for

MAPS = "/api/v1/namespaces/default/configmaps"


def check_take_over(store: LocalCluster, plane: ControlPlane) -> str:
    """Destroy the store after a write that the backup lacks, take over at an old address, and describe the result."""
    connection = plane.connect()
    with SecondSite(store) as site:
        site.start_backup()
        site.wait_until_restored(create(connection, "kept"))
        assert site.backup is not None
        site.backup.send(signal.SIGSTOP)
        lost_version = create(connection, "lost")
        wait_for(lambda: "lost" in cached(connection), "the write in the cache")
        lost_token = fencing_token(store)
        store.kill(*store.names)
        site.backup.send(signal.SIGKILL)

        site.endpoint = store.endpoint("n1")
        site.take_over()

        wait_for(lambda: cached(connection) & {"kept", "lost"} == {"kept"}, "a cache without the lost write")
        new_version = create(connection, "new")
        wait_for(lambda: "new" in cached(connection), "a new write in the cache")
        new_token = fencing_token(store)
    assert new_token > lost_token, f"fencing token {new_token} follows {lost_token}"
    assert new_version > lost_version, f"resource version {new_version} follows {lost_version}"
    assert "kube-apiserver" not in plane.ended(), "the API server has ended"
    return (
        f"the cache has dropped the lost write; resource version {new_version} follows {lost_version}, and fencing token "
        f"{new_token} follows {lost_token}"
    )


def fencing_token(store: LocalCluster) -> int:
    files = store.certificates
    assert files is not None, "it was made with TLS"
    cert, key = files.client
    with (
        raftkv.connect(store.endpoint("n1"), timeout=WAIT_S, ca_cert=files.ca, cert=cert, key=key) as kv,
        kv.lock("locks/take-over") as lock,
    ):
        return lock.fencing_token


def create(connection: Connection, name: str) -> int:
    return int(connection.call("POST", MAPS, {"metadata": {"name": name}})["metadata"]["resourceVersion"])


def cached(connection: Connection) -> set[str]:
    """The names in the API server's cache; none while it is being filled."""
    try:
        return {item["metadata"]["name"] for item in connection.call("GET", f"{MAPS}?resourceVersion=0")["items"]}
    except ApiError:
        return set()
