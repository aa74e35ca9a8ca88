"""A client that changes an object of Kubernetes without a break, and one that watches it, with a record of both."""

from __future__ import annotations

import json
import threading
import time
from typing import Any

from tests.kubernetes.control_plane import ApiError, Connection, ControlPlane
from tests.support import wait_for

OBJECTS = "/api/v1/namespaces/default/configmaps"
NAME = "counter"
MACHINES = "/api/v1/nodes"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
PODS = "/api/v1/namespaces/default/pods"
BETWEEN_S = 0.01


class Load:
    """Runs from its creation until `end`.

    Attributes:
        acknowledged: each acknowledged change, by Kubernetes' version number, with its time.
        refused: the errors of failed requests.
        seen: the changes that the watch returned.
    """

    def __init__(self, plane: ControlPlane) -> None:
        self.acknowledged: dict[str, float] = {}
        self.refused: list[ApiError] = []
        self.seen: set[str] = set()
        self._plane = plane
        self._stop_writing, self._stop_watching = threading.Event(), threading.Event()
        made = plane.connect().call("POST", OBJECTS, _object(0))
        self._first: str = made["metadata"]["resourceVersion"]
        self._threads = [threading.Thread(target=work, daemon=True) for work in (self._write, self._watch)]
        for thread in self._threads:
            thread.start()

    def _write(self) -> None:
        connection, count = self._plane.connect(), 0
        while not self._stop_writing.wait(BETWEEN_S):
            count += 1
            try:
                answer = connection.call("PUT", f"{OBJECTS}/{NAME}", _object(count))
            except ApiError as error:
                self.refused.append(error)
            else:
                self.acknowledged[answer["metadata"]["resourceVersion"]] = time.monotonic()

    def _watch(self) -> None:
        """Continue after errors at the last version, as Kubernetes' own clients do."""
        connection, at = self._plane.connect(), self._first
        while not self._stop_watching.is_set():
            try:
                at = self._watch_from(connection, at)
            except ApiError:
                time.sleep(BETWEEN_S)

    def _watch_from(self, connection: Connection, at: str) -> str:
        """One request, which ends after a second. Returns the last version seen."""
        query = f"watch=1&timeoutSeconds=1&resourceVersion={at}&fieldSelector=metadata.name={NAME}"
        for line in connection.text("GET", f"{OBJECTS}?{query}").splitlines():
            event = json.loads(line)
            assert event["type"] == "MODIFIED", event
            at = event["object"]["metadata"]["resourceVersion"]
            self.seen.add(at)
        return at

    def missed(self) -> set[str]:
        """Acknowledged changes that the watch has not seen."""
        return self.acknowledged.keys() - self.seen

    def end(self) -> None:
        """Stop both. Raises TimeoutError if the watch does not see every acknowledged change."""
        writer, watcher = self._threads
        self._stop_writing.set()
        writer.join()  # A change can still be in flight, so the watch must outlast the writer.
        try:
            wait_for(lambda: not self.missed(), "event of each change")
        except TimeoutError as error:
            missed, last = sorted(map(int, self.missed())), max(map(int, self.seen.copy()), default=None)
            error.add_note(f"missed {len(missed)} versions, first {missed[:10]}; the last version seen is {last}")
            raise
        finally:
            self._stop_watching.set()
            watcher.join()


def _object(count: int) -> dict[str, Any]:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": {"count": str(count)}}


def add_machine(connection: Connection, name: str = "machine", labels: dict[str, str] | None = None) -> None:
    """Add an entry for a healthy Kubernetes node with much capacity."""
    room = {"cpu": "10000", "memory": "10000Gi", "pods": "100000"}
    well = {"type": "Ready", "status": "True"}
    status = {"capacity": room, "allocatable": room, "conditions": [well]}
    machine = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels}, "status": status}
    made = connection.call("POST", MACHINES, machine)
    del made["spec"][
        "taints"
    ]  # A new node counts as not ready until a controller that does not run here has checked it.
    del made["metadata"]["resourceVersion"]  # Another controller might have changed the entry already.
    connection.call("PUT", f"{MACHINES}/{name}", made)


def deploy(connection: Connection, name: str, pods: int) -> None:
    """Request this many pods: the controllers create them, and the scheduler assigns a node to each."""
    labels = {"app": name}
    pod = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "it", "image": "never-started"}]}}
    spec = {"replicas": pods, "selector": {"matchLabels": labels}, "template": pod}
    body = {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}
    connection.call("POST", DEPLOYMENTS, body)


def placed(connection: Connection, name: str) -> int:
    """The number of pods with a node."""
    found = connection.call("GET", f"{PODS}?labelSelector=app={name}")["items"]
    return sum("nodeName" in pod["spec"] for pod in found)
