"""Advice for members that are pods of a StatefulSet.

For `raftkv doctor`. A pod cannot get other flags or another peer URL. With an empty volume, it returns as a new member
by itself, and a higher `replicas` adds members. A lower one removes none.
"""

from __future__ import annotations

from shlex import quote
from typing import Final
from urllib.parse import urlsplit

from raftkv.diagnosis.doctor.cluster import Cluster, Member

ADD_POD: Final = "raise the replicas of the StatefulSet"


def is_pod(member: Member) -> bool:
    return bool(_namespace(member))


def has_pods(cluster: Cluster) -> bool:
    """Whether all members are pods. A member has no client URL before its first start."""
    started = [one for one in cluster.members if one.was_started]
    return bool(started) and all(map(is_pod, started))


def new_volume(pod: Member) -> str:
    """Return how to replace a pod's data. Unlike `member replace`, kubectl does not check that a quorum remains."""
    name = quote(pod.name)
    return f"only if raftkv doctor --may-stop {name} agrees, run {_kubectl(pod)} delete pvc/data-{name} pod/{name}"


def missing_pod(cluster: Cluster, pod: Member) -> str:
    """Return the advice for a pod that does not answer. A StatefulSet removes the pods with the highest numbers."""
    name = quote(pod.name)
    look = f"see why {pod.name} does not run: {_kubectl(pod)} describe pod {name}"
    if all(one.is_silent for one in cluster.members if _ordinal(one) > _ordinal(pod)):
        remove = f"raftkv member remove {name}, then {_kubectl(pod)} delete pvc data-{name}"
        look += f"; if you have lowered the replicas: {remove}"
    return f"{look}; if its volume is lost: {new_volume(pod)}"


def unstarted_pod(member: Member) -> str:
    return f"read the log of its pod; if you have lowered the replicas: raftkv member remove {member.node:x}"


def _kubectl(pod: Member) -> str:
    return f"kubectl -n {quote(_namespace(pod))}"


def _namespace(member: Member) -> str:
    """Return the namespace in a client address such as `POD.SERVICE.NAMESPACE.svc`; an empty string for a host."""
    hosts = (urlsplit(url).hostname or "" for url in member.client_urls)
    return next((host.split(".")[-2] for host in hosts if host.endswith(".svc")), "")


def _ordinal(member: Member) -> int:
    number = member.name.rpartition("-")[2]
    return int(number) if is_pod(member) and number.isdecimal() else -1
