"""The table of what a starting node does."""

from __future__ import annotations

from dataclasses import replace

import pytest

from raftkv.config import ServerConfig
from raftkv.errors import CorruptionError, DataDirError, DataLostError, PeerError
from raftkv.pb import peer_pb2, rpc_pb2, store_pb2
from raftkv.startup.decision import Add, Create, Facts, Join, Rebuild, Refuse, Resume, Wait, decide
from raftkv.storage import Identity

URLS = {f"n{number}": (f"http://10.0.0.{number}:2380",) for number in (1, 2, 3)}
ALONE = ServerConfig(name="n1", listen_peer_urls=URLS["n1"])
NEW = replace(ALONE, initial_cluster=URLS)
EXISTING = replace(NEW, initial_cluster_state="existing")
OWNER = Identity(NEW.cluster_id, NEW.member_id, "n1")


def roster(*, index: int = 1, cluster_id: int = NEW.cluster_id, serves: bool = True, **own) -> peer_pb2.Roster:
    """The answer of n2. `own` describes the member at n1's address, if there is one."""
    members = [rpc_pb2.Member(ID=2, name="n2", peerURLs=URLS["n2"])]
    members += [rpc_pb2.Member(peerURLs=URLS["n1"], **own)] if own else []
    table, claim = store_pb2.MemberTable(members=members), peer_pb2.Claim(is_serving=serves)
    return peer_pb2.Roster(cluster_id=cluster_id, index=index, table=table, claim=claim)


SILENT = PeerError("connection refused")
UNSTARTED = roster(ID=NEW.member_id, name="n1")
STARTED = roster(ID=NEW.member_id, name="n1", clientURLs=["http://10.0.0.1:2379"])
ADDED = roster(ID=77, index=2)
RESTORED = roster(cluster_id=5)
RESTORED_STARTS = peer_pb2.Roster(cluster_id=5, claim=peer_pb2.Claim(has_writes=True))
DAMAGE = CorruptionError("a page is damaged")

CASES = {
    "data": (NEW, Facts(owner=OWNER, has_data=True), Resume, ""),
    "data and --join": (ALONE, Facts(owner=OWNER, has_data=True, must_be_added=True), Resume, ""),
    "damaged data": (NEW, Facts(owner=OWNER, has_data=True, damage=DAMAGE), Rebuild, "a page"),
    "damaged again": (EXISTING, Facts(damage=DAMAGE, was_rebuilt=True), Refuse, "a page"),
    "--join": (ALONE, Facts(must_be_added=True), Add, ""),
    "no flags": (ALONE, Facts(), Create, ""),
    "interrupted first start": (NEW, Facts(owner=OWNER), Create, ""),
    "first of three": (NEW, Facts(answers=[SILENT]), Create, ""),
    "last of three": (NEW, Facts(answers=[UNSTARTED]), Create, ""),
    "another cluster serves": (NEW, Facts(answers=[RESTORED, SILENT]), Wait, "--join http://10.0.0.2:2380 "),
    "another cluster has no leader yet": (NEW, Facts(answers=[RESTORED_STARTS]), Wait, "--join"),
    "another cluster of release 0.3": (NEW, Facts(answers=[peer_pb2.Roster(cluster_id=5, index=9)]), Wait, "--join"),
    "another cluster, and a first member": (NEW, Facts(answers=[RESTORED, roster(serves=False)]), Wait, "--join"),
    "another cluster, and its own": (NEW, Facts(answers=[RESTORED, UNSTARTED]), Create, ""),
    "another cluster, and an empty disk": (NEW, Facts(answers=[RESTORED, STARTED]), Rebuild, "has run before"),
    "other flags, but never a leader": (NEW, Facts(answers=[roster(cluster_id=5, serves=False)]), Create, ""),
    "another node without data": (NEW, Facts(answers=[peer_pb2.Roster()]), Create, ""),
    "empty disk": (NEW, Facts(answers=[SILENT, STARTED]), Rebuild, "has run before"),
    "removed and added again": (NEW, Facts(answers=[STARTED, ADDED]), Join, "member_id=77"),
    "newer table without a leader": (NEW, Facts(answers=[STARTED, roster(index=9, serves=False)]), Rebuild, ""),
    "set aside": (NEW, Facts(set_aside=DataLostError("set aside")), Rebuild, "set aside"),
    "set aside, no other member": (ALONE, Facts(set_aside=DataDirError("put-back")), Refuse, "put-back"),
    "record": (NEW, Facts(record="it exists", answers=[SILENT]), Wait, "it exists"),
    "record, never started": (NEW, Facts(record="it exists", answers=[UNSTARTED]), Create, ""),
    "record, empty disk": (NEW, Facts(record="it exists", answers=[STARTED]), Rebuild, "has run before"),
    "record, a member calls": (ALONE, Facts(record="it exists", caller=STARTED), Rebuild, "has lost its data"),
    "added": (EXISTING, Facts(answers=[ADDED]), Join, "member_id=77"),
    "added, another member's directory": (EXISTING, Facts(owner=OWNER, answers=[ADDED]), Rebuild, ""),
    "added, empty disk": (EXISTING, Facts(answers=[STARTED]), Rebuild, "has run before"),
    "not listed yet": (EXISTING, Facts(answers=[roster()]), Wait, ""),
    "never listed": (EXISTING, Facts(answers=[roster()], waited_s=11), Refuse, "raftkv member add n1"),
    "no answer yet": (EXISTING, Facts(answers=[SILENT]), Wait, ""),
    "never an answer": (EXISTING, Facts(answers=[SILENT], waited_s=11), Refuse, "connection refused"),
    "nobody to ask": (replace(ALONE, initial_cluster_state="existing"), Facts(), Refuse, "names no other member"),
}


@pytest.mark.parametrize(("config", "facts", "kind", "text"), CASES.values(), ids=CASES)
def test_the_facts_decide_how_a_node_starts(config: ServerConfig, facts: Facts, kind: type, text: str) -> None:
    step = decide(config, facts)

    assert isinstance(step, kind)
    assert text in repr(step)
