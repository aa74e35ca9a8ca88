"""The table that decides whether a starting node resumes, creates a cluster, joins one, waits or refuses.

An *empty* node has no data. A *call* is a request that a running member sends to the node's peer port. A roster is the
member table that one node sends to another.
"""

from __future__ import annotations

from copy import deepcopy
from dataclasses import replace

import pytest

from raftkv.config import ServerConfig, member_id
from raftkv.errors import CorruptionError, DataDirError, DataLostError, PeerError
from raftkv.pb import peer_pb2, rpc_pb2, store_pb2
from raftkv.startup.decision import Add, Create, Facts, Join, Rebuild, Refuse, Resume, Wait, decide, is_relevant_call
from raftkv.storage import Identity

URLS = {f"n{number}": (f"http://10.0.0.{number}:2380",) for number in (1, 2, 3)}
ALONE = ServerConfig(name="n1", listen_peer_urls=URLS["n1"], list_id=1)
NEW = replace(ALONE, initial_cluster=URLS, initial_cluster_state="new")
EXISTING = replace(NEW, initial_cluster_state="existing")
OWNER = Identity(NEW.cluster_id, NEW.member_id, "n1")


def roster(*, index: int = 1, cluster_id: int = NEW.cluster_id, serves: bool = True, **own) -> peer_pb2.Roster:
    """The answer of n2. `own` describes the member at n1's address, if there is one."""
    members = [rpc_pb2.Member(ID=2, name="n2", peerURLs=URLS["n2"])]
    members += [rpc_pb2.Member(peerURLs=URLS["n1"], **own)] if own else []
    table, claim = store_pb2.MemberTable(members=members), peer_pb2.Claim(is_serving=serves)
    return peer_pb2.Roster(cluster_id=cluster_id, index=index, table=table, claim=claim, sender=2)


SILENT = PeerError("connection refused")
UNSTARTED = roster(ID=NEW.member_id, name="n1")
STARTED = roster(ID=NEW.member_id, name="n1", clientURLs=["http://10.0.0.1:2379"])
GROWN = roster(cluster_id=ALONE.cluster_id, ID=NEW.member_id, name="n1", clientURLs=["http://10.0.0.1:2379"])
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
    "record, a member calls": (ALONE, Facts(record="it exists", caller=GROWN), Rebuild, "has lost its data"),
    "record, another cluster calls": (ALONE, Facts(record="it exists", caller=STARTED), Wait, "member remove n1"),
    "added": (EXISTING, Facts(answers=[ADDED]), Join, "member_id=77"),
    "added, another member's directory": (EXISTING, Facts(owner=OWNER, answers=[ADDED]), Rebuild, ""),
    "added, empty disk": (EXISTING, Facts(answers=[STARTED]), Rebuild, "has run before"),
    "not listed yet": (EXISTING, Facts(answers=[roster()]), Wait, ""),
    "never listed": (EXISTING, Facts(answers=[roster()], waited_s=11), Refuse, "raftkv member add n1"),
    "no answer yet": (EXISTING, Facts(answers=[SILENT]), Wait, ""),
    "never an answer": (EXISTING, Facts(answers=[SILENT], waited_s=11), Refuse, "connection refused"),
    "nobody to ask": (replace(ALONE, initial_cluster_state="existing"), Facts(), Refuse, "names no other member"),
}


AUTO = replace(ALONE, initial_cluster=URLS)
EMPTY_2, EMPTY_3 = (peer_pb2.Roster(sender=member_id(URLS[name], NEW.initial_cluster_token)) for name in ("n2", "n3"))
NEVER_LED = roster(serves=False, ID=NEW.member_id, name="n1")
NEVER_LED.sender = EMPTY_2.sender
LEADERLESS = roster(serves=False, ID=NEW.member_id, name="n1", clientURLs=["http://10.0.0.1:2379"])
RESTORED_ALONE = roster(cluster_id=5, serves=False, ID=NEW.member_id, name="n1")
RESTORED_ALONE.claim.has_writes = True
ADDED_AFTER_RESTORE = roster(cluster_id=5, ID=77)
RAN_AFTER_RESTORE = roster(cluster_id=5, ID=77, name="n1", clientURLs=AUTO.client_urls)
OTHER_INSTALLATION = roster(cluster_id=5, ID=77, name="n1", clientURLs=["http://n1.staging:2379"])
NEW_URL = "http://10.0.0.9:2380"
MOVED = roster(ID=NEW.member_id, name="n1", clientURLs=["http://10.0.0.9:2379"])
MOVED.table.members[1].peerURLs[:] = [NEW_URL]
TWO_URLS = replace(AUTO, initial_cluster={"n1": URLS["n1"], "n2": (*URLS["n2"], "http://10.1.0.2:2380")})
EMPTY_AT_TWO = peer_pb2.Roster(sender=member_id(TWO_URLS.initial_cluster["n2"], NEW.initial_cluster_token))

CASES |= {
    "new, alone": (replace(ALONE, initial_cluster_state="new"), Facts(), Create, ""),
    "auto, data": (AUTO, Facts(owner=OWNER, has_data=True), Resume, ""),
    "auto, all are empty": (AUTO, Facts(answers=[EMPTY_2, EMPTY_3]), Create, ""),
    "auto, one has created it": (AUTO, Facts(answers=[NEVER_LED, EMPTY_3]), Create, ""),
    "auto, one of two URLs answers": (TWO_URLS, Facts(answers=[SILENT, EMPTY_AT_TWO]), Create, ""),
    "auto, one is silent": (AUTO, Facts(answers=[EMPTY_2, SILENT], waited_s=1e6), Wait, "waits for n3: "),
    "auto, one has created it, one is silent": (AUTO, Facts(answers=[NEVER_LED, SILENT]), Wait, "waits for n3: "),
    "auto, two names lead to one node": (AUTO, Facts(answers=[EMPTY_2, EMPTY_2]), Wait, "another node answers"),
    "auto, record": (AUTO, Facts(answers=[EMPTY_2, EMPTY_3], record="it exists"), Wait, "it exists"),
    "auto, set aside": (AUTO, Facts(set_aside=DataLostError("set aside")), Rebuild, "set aside"),
    "auto, late for the first election": (AUTO, Facts(answers=[UNSTARTED, SILENT]), Create, ""),
    "auto, empty disk": (AUTO, Facts(answers=[STARTED, SILENT]), Rebuild, "has run before"),
    "auto, empty majority": (AUTO, Facts(answers=[LEADERLESS, EMPTY_3]), Wait, "--force-new-cluster"),
    "auto, only one is restored": (AUTO, Facts(answers=[RESTORED_ALONE, EMPTY_3]), Wait, "waits for a quorum"),
    "auto, removed": (AUTO, Facts(answers=[roster(), EMPTY_3]), Wait, "raftkv member add n1"),
    "auto, added": (AUTO, Facts(answers=[ADDED, SILENT]), Join, "member_id=77"),
    "auto, restored as a cluster of one": (AUTO, Facts(answers=[RESTORED, EMPTY_3]), Wait, "raftkv member add n1"),
    "auto, added after a restore": (AUTO, Facts(answers=[ADDED_AFTER_RESTORE, SILENT]), Join, "cluster_id=5"),
    "auto, empty disk after a restore": (AUTO, Facts(answers=[RAN_AFTER_RESTORE, SILENT]), Rebuild, ""),
    "auto, another installation": (AUTO, Facts(answers=[OTHER_INSTALLATION, SILENT]), Wait, "another cluster id"),
    "auto, new client URLs after a restore": (AUTO, Facts(answers=[OTHER_INSTALLATION, SILENT]), Wait, "existing"),
    "auto, an unlisted member calls": (AUTO, Facts(answers=[EMPTY_2, EMPTY_3], caller=LEADERLESS), Wait, "quorum"),
    "auto, an unlisted leader calls": (AUTO, Facts(answers=[SILENT, SILENT], caller=STARTED), Rebuild, ""),
    "auto, a first member calls": (AUTO, Facts(answers=[SILENT, SILENT], caller=UNSTARTED), Wait, "waits for n2, n3"),
    "auto, no time for a call yet": (AUTO, Facts(answers=[EMPTY_2, EMPTY_3], is_listening=True), Wait, ""),
    "auto, another cluster has added it": (AUTO, Facts(answers=[SILENT] * 2, caller=ADDED_AFTER_RESTORE), Join, ""),
    "auto, a restored leader calls": (AUTO, Facts(answers=[SILENT] * 2, caller=RAN_AFTER_RESTORE), Rebuild, ""),
    "auto, a stranger calls": (AUTO, Facts(answers=[EMPTY_2, EMPTY_3], caller=OTHER_INSTALLATION), Wait, "another"),
    "auto, moved here": (AUTO, Facts(answers=[MOVED, SILENT], listened_urls=[NEW_URL]), Rebuild, ""),
    "auto, moved elsewhere": (AUTO, Facts(answers=[MOVED, SILENT]), Wait, "raftkv member replace n1"),
}


def moved(answer: peer_pb2.Roster, *, list_id: int = AUTO.list_id) -> peer_pb2.Roster:
    """The same cluster after all members have got other addresses."""
    found = deepcopy(answer)
    other, own = found.table.members
    other.peerURLs[:], own.peerURLs[:] = ["http://10.0.0.8:2380"], [NEW_URL]
    own.clientURLs[:] = [url.replace("10.0.0.1", "10.0.0.9") for url in own.clientURLs]
    found.list_ids[own.ID] = list_id
    return found


def called(caller: peer_pb2.Roster, waited_s: float = 11) -> Facts:
    return Facts(answers=[SILENT, SILENT], caller=caller, listened_urls=[NEW_URL], waited_s=waited_s)


SHIPPED = replace(
    AUTO,
    listen_peer_urls=("http://0.0.0.0:2380",),
    listen_client_urls=("http://0.0.0.0:2379",),
    reachable_host="10.0.0.1",
)
SHIPPED_EXISTING = replace(SHIPPED, initial_cluster_state="existing")
RAN_ADDED = roster(cluster_id=5, ID=77, name="n1", clientURLs=["http://10.0.0.1:2379"])
MISMATCHED = replace(EXISTING, listen_peer_urls=(NEW_URL,))
AT_N2 = replace(EXISTING, listen_peer_urls=URLS["n2"])

CASES |= {
    "all moved": (SHIPPED, called(moved(STARTED)), Rebuild, ""),
    "all moved, restored and added": (SHIPPED, called(moved(ADDED_AFTER_RESTORE)), Join, "member_id=77"),
    "all moved, empty disk after a restore": (SHIPPED, called(moved(RAN_ADDED)), Rebuild, ""),
    "all moved, a stranger calls": (SHIPPED, called(moved(RAN_ADDED, list_id=9)), Wait, "describe another cluster"),
    "existing, all moved": (SHIPPED_EXISTING, called(moved(STARTED)), Rebuild, "has run before"),
    "existing, all moved, added": (SHIPPED_EXISTING, called(moved(ADDED_AFTER_RESTORE)), Join, "member_id=77"),
    "existing, a stranger calls": (SHIPPED_EXISTING, called(moved(RAN_ADDED, list_id=9)), Refuse, "cannot join"),
    "its own URL has changed": (MISMATCHED, called(moved(STARTED)), Rebuild, "has run before"),
    "its own URL is a mistake": (MISMATCHED, Facts(answers=[STARTED], waited_s=11), Refuse, "has n1 at"),
    "its own URL is another member's": (AT_N2, Facts(answers=[STARTED], waited_s=11), Refuse, "has n1 at"),
}


@pytest.mark.parametrize(("config", "facts", "kind", "text"), CASES.values(), ids=CASES)
def test_the_facts_decide_how_a_node_starts(config: ServerConfig, facts: Facts, kind: type, text: str) -> None:
    step = decide(config, facts)

    assert isinstance(step, kind)
    assert text in repr(step)


@pytest.mark.parametrize("token", [AUTO.initial_cluster_token, "another"])
@pytest.mark.parametrize(
    ("other", "last_list_id", "kind"),
    [("n4", 0, Wait), ("n4", 9, Wait), ("n3", 9, Wait), ("n4", AUTO.list_id, Rebuild), ("n2", 9, Rebuild)],
    ids=["no recorded list", "another list", "a dead member", "the last list", "the caller"],
)
def test_an_empty_node_takes_the_place_at_its_address_only_if_its_list_fits(token, other, last_list_id, kind):
    listed = {"n1": URLS["n1"], other: (f"http://10.0.0.{other[1]}:2380",)}
    caller = roster(ID=NEW.member_id, name="n1", clientURLs=AUTO.client_urls)
    caller.table.members.add(ID=3, name="n3", peerURLs=URLS["n3"])
    caller.list_ids.update({NEW.member_id: last_list_id} if last_list_id else {})

    step = decide(
        replace(AUTO, initial_cluster=listed, initial_cluster_token=token), Facts(answers=[SILENT], caller=caller)
    )

    assert isinstance(step, kind)


def test_a_moved_node_does_not_take_the_place_of_the_member_at_its_former_address():
    answer = moved(ADDED)
    answer.table.members[0].peerURLs[:] = URLS["n1"]

    step = decide(SHIPPED, Facts(answers=[answer, SILENT], listened_urls=[NEW_URL]))

    assert step.origin.identity.member_id == 77


@pytest.mark.parametrize("config", [SHIPPED, SHIPPED_EXISTING], ids=["auto", "existing"])
@pytest.mark.parametrize("listened", [[], [NEW_URL]])
def test_a_call_for_an_added_member_counts_only_if_its_url_leads_to_this_node(config, listened):
    assert is_relevant_call(config, moved(ADDED_AFTER_RESTORE), listened) is bool(listened)


def test_a_first_member_takes_the_id_of_a_restored_cluster_that_has_replaced_a_member():
    restored = roster(cluster_id=5, ID=NEW.member_id, name="n1")
    restored.table.removed.extend(one.ID for one in NEW.initial_members() if one.name != "n1")

    assert decide(NEW, Facts(answers=[restored])).origin.identity.cluster_id == 5


@pytest.mark.parametrize(("cluster_id", "counts"), [(AUTO.cluster_id, True), (5, False)])
def test_a_call_for_a_removed_member_counts_only_from_the_cluster_that_the_flags_describe(cluster_id, counts):
    caller = roster(cluster_id=cluster_id)
    caller.table.removed.append(AUTO.member_id)

    assert is_relevant_call(AUTO, caller) is counts


@pytest.mark.parametrize(("name", "counts"), [("n1", True), ("", True), ("dead", False)])
def test_with_auto_a_call_of_another_cluster_for_another_name_does_not_count(name: str, counts: bool):
    caller = roster(cluster_id=5, ID=77, name=name, clientURLs=["http://10.0.0.1:2379"])

    assert is_relevant_call(replace(NEW, initial_cluster_state="auto"), caller) is counts
