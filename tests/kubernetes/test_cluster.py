"""Kubernetes' own programs on three nodes: they continue while the leader is killed, and accept the manifest of
cluster/.
"""

from __future__ import annotations

from pathlib import Path

import pytest
import yaml

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.compat.packages import FetchError
from tests.kubernetes.__main__ import kill, running
from tests.kubernetes.control_plane import Connection, install
from tests.kubernetes.going_back import check_restore
from tests.kubernetes.load import MACHINES, PODS, add_machine
from tests.needs import missing
from tests.support import wait_for

pytestmark = pytest.mark.before_release

MANIFEST = Path(__file__).parents[2] / "cluster/kubernetes/raftkv.yaml"
ZONE = "topology.kubernetes.io/zone"
PLACES = {
    "Service": "/api/v1/namespaces/default/services",
    "PodDisruptionBudget": "/apis/policy/v1/namespaces/default/poddisruptionbudgets",
    "NetworkPolicy": "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies",
    "StatefulSet": "/apis/apps/v1/namespaces/default/statefulsets",
}


def test_kubernetes_continues_while_the_leader_of_its_store_is_killed() -> None:
    """One test, so that parallel test processes do not start a Kubernetes each."""
    try:
        programs = install()
    except FetchError as error:
        missing(f"no Kubernetes on the PATH, nor from conda-forge: {error}")
    with running("raftkv", programs, has_secret=True) as show:
        show.after("kill", kill, round_s=0)  # Ends when every requested pod has a node.
        show.load.end()  # Ends when the watch has seen each change.
        assert show.load.acknowledged, "nothing was changed"

        connection = show.plane.connect()
        check_that_it_reads_from_its_cache(connection)
        check_that_it_takes_our_manifest(connection)
        check_that_it_spreads_our_pods(connection)
        check_that_it_compacts(show.store)
        check_restore(show.store, show.plane)


def check_that_it_reads_from_its_cache(connection: Connection) -> None:
    """Kubernetes does this if it can trust the progress of a watch, which it decides by the version of the store."""
    connection.call("GET", PODS)
    reads = [line for line in connection.text("GET", "/metrics").splitlines() if "consistent_read_total{" in line]
    assert [line for line in reads if 'resource="pods",success="true"' in line], reads


def check_that_it_takes_our_manifest(connection: Connection) -> None:
    for document in yaml.safe_load_all(MANIFEST.read_text()):
        connection.call("POST", f"{PLACES[document['kind']]}?fieldValidation=Strict", document)
    backup = yaml.safe_load(MANIFEST.with_name("backup.yaml").read_text())
    connection.call("POST", "/apis/apps/v1/namespaces/default/deployments?fieldValidation=Strict&dryRun=All", backup)

    def members() -> list[str]:
        found = connection.call("GET", f"{PODS}?labelSelector=app=raftkv")["items"]
        return sorted(pod["metadata"]["name"] for pod in found)

    wait_for(lambda: members() == ["raftkv-0", "raftkv-1", "raftkv-2"], "pod for each member")


def check_that_it_spreads_our_pods(connection: Connection) -> None:
    """First on one host without labels. Then on nine hosts, of which those in zone a have by far the most room."""
    assert zones_of_new_pods(connection, "plain", 3) == ["", "", ""]

    connection.call("DELETE", f"{MACHINES}/machine")
    for zone, used in (("a", 1000), ("b", 6000), ("c", 7500)):
        for name in (f"{zone}1", f"{zone}2", f"{zone}3"):
            add_machine(connection, name, {"kubernetes.io/hostname": name, ZONE: zone})
            requests = {"cpu": str(used), "memory": f"{used}Gi"}
            container = {"name": "it", "image": "never-started", "resources": {"requests": requests}}
            connection.call(
                "POST", PODS, {"metadata": {"name": name}, "spec": {"nodeName": name, "containers": [container]}}
            )

    assert zones_of_new_pods(connection, "three", 3) == list("abc")
    assert zones_of_new_pods(connection, "five", 5) == list("aabbc")


def zones_of_new_pods(connection: Connection, namespace: str, count: int) -> list[str]:
    """Let the scheduler place the manifest's pods, and return the label from which each takes its RAFTKV_ZONE."""
    *_, members = yaml.safe_load_all(MANIFEST.read_text())
    pod = members["spec"]["template"]["spec"]
    members["spec"] |= {"replicas": count, "volumeClaimTemplates": []}  # Nothing provides volumes here.
    pod["volumes"].append({"name": "data", "emptyDir": {}})
    (source,) = (one["valueFrom"] for one in pod["containers"][0]["env"] if one["name"] == "RAFTKV_ZONE")
    label = source["fieldRef"]["fieldPath"].split("'")[1]
    connection.call("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
    connection.call("POST", f"/apis/apps/v1/namespaces/{namespace}/statefulsets", members)

    def zones() -> list[str]:
        pods = connection.call("GET", f"/api/v1/namespaces/{namespace}/pods")["items"]
        return sorted(one["metadata"]["labels"].get(label, "") for one in pods if "nodeName" in one["spec"])

    wait_for(lambda: len(zones()) == count, "host for each pod")
    return zones()


def check_that_it_compacts(store: LocalCluster) -> None:
    assert store.certificates is not None
    certificate, key = store.certificates.client
    with raftkv.connect(list(store.endpoints.values()), ca_cert=store.certificates.ca, cert=certificate, key=key) as kv:

        def is_compacted() -> bool:
            try:
                kv.get("any", revision=1)
            except raftkv.Compacted:
                return True
            return False

        wait_for(is_compacted, "compaction")
