"""Decides the next step of a starting node. `decide` reads from top to bottom, and does no I/O.

Other members answer or call with a `Roster`: their member table, and a summary of their log (`claim`). Data is *set
aside* by moving it out of use without deleting it. The *tie-breaker* is a record outside the cluster
(`raftkv.node.tie_breaker`), whose existence shows that the cluster has run.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from copy import deepcopy
from dataclasses import dataclass
from shlex import quote
from typing import Final

from raftkv.config import ServerConfig, member_id
from raftkv.errors import ConfigError, DataDirError, DataLostError, PeerError, RaftkvError
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.background.publish import at_host_of
from raftkv.server.lineage_guard import LOST_DATA
from raftkv.startup.bootstrap import (
    Origin,
    added_member,
    first_member,
    freshness,
    has_run,
    is_own_cluster,
    listed_peers,
    may_take_place,
    member_at_own_address,
    peer_addresses,
    replace_command,
    serves_another_cluster,
)
from raftkv.storage import Identity
from raftkv.transport.dialing import FOREIGN_PEER

JOIN_WAIT_S: Final = 10.0
"""Maximum time for a joining node to find a member whose member table already contains the new node."""
MOVED: Final = (
    "; if a member has moved, correct its address in --initial-cluster, or for --join with raftkv member update"
)
WAS_CALLED: Final = "it has no data, but was called by the cluster"
"""The answer of a waiting node, which knows that its cluster has run."""
IF_ALL_ARE_EMPTY: Final = (
    "If no member has data any more, restore a backup, or restart all nodes to create an empty cluster"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """The findings of a starting node.

    Attributes:
        damage: the error that has shown that the data is damaged, outdated or missing.
        was_rebuilt: whether this process has already replaced its member.
        owner: the member to which the data directory belongs.
        has_data: whether the directory also has a database.
        must_be_added: whether the node has `--join`, and has not asked the cluster to add it yet.
        set_aside: why data that was set aside forbids a new cluster.
        record: why the tie-breaker's records forbid a new cluster.
        answers: the member table, or the error, from each URL of the other members in `--initial-cluster`.
        caller: the member table of a member that has called while this node was waiting, if `is_relevant_call`.
        listened_urls: the peer URLs in those tables that lead to this node, although its flags name others.
        is_listening: whether a running member might not have had the time to call yet.
        waited_s: time since the node first asked the other members.
    """

    damage: RaftkvError | None = None
    was_rebuilt: bool = False
    owner: Identity | None = None
    has_data: bool = False
    must_be_added: bool = False
    set_aside: DataDirError | None = None
    record: str = ""
    answers: Sequence[peer_pb2.Roster | PeerError] = ()
    caller: peer_pb2.Roster | None = None
    listened_urls: Collection[str] = ()
    is_listening: bool = False
    waited_s: float = 0.0


@dataclass(frozen=True, slots=True)
class Resume:
    """Run as the member whose data is in the directory."""

    origin: Origin


@dataclass(frozen=True, slots=True)
class Create:
    """Run as one of the first members of a cluster."""

    origin: Origin


@dataclass(frozen=True, slots=True)
class Join:
    """Run as a member that was added to a running cluster."""

    origin: Origin


@dataclass(frozen=True, slots=True)
class Add:
    """Ask the cluster in `--join` to add this node, and decide again."""


@dataclass(frozen=True, slots=True)
class Rebuild:
    """Ask the other members to replace this member, set its data aside, and decide again.

    With `without_quorum`, the node does not end if they have no quorum, but decides again with these facts. After a
    restart, it would no longer know that its cluster exists.
    """

    damage: RaftkvError
    without_quorum: Facts | None = None


@dataclass(frozen=True, slots=True)
class Wait:
    """Decide again later. A wait without a time limit has a `reason` for the operator."""

    reason: str = ""


@dataclass(frozen=True, slots=True)
class Refuse:
    """End the process, and change nothing."""

    error: RaftkvError


Step = Resume | Create | Join | Add | Rebuild | Wait | Refuse


def decide(config: ServerConfig, facts: Facts) -> Step:
    if facts.damage is not None:
        return _repair(facts, facts.damage)
    if facts.owner is not None and facts.has_data:
        return Resume(Origin(facts.owner, None))
    if facts.must_be_added:
        return Add()
    rosters = [one for one in facts.answers if isinstance(one, peer_pb2.Roster)]
    if config.initial_cluster_state == "existing":
        return _with_existing_cluster(config, facts, max(rosters, key=freshness, default=None))
    if isinstance(facts.set_aside, DataLostError):
        return _repair(facts, facts.set_aside)
    if facts.set_aside is not None:
        return Refuse(facts.set_aside)
    if config.asks_all_members:
        return _with_all_members(config, facts, rosters)
    ours = [one for one in rosters if is_own_cluster(config, one)]
    return _with_new_cluster(config, facts, max(ours, key=freshness, default=None))


def _with_existing_cluster(config: ServerConfig, facts: Facts, roster: peer_pb2.Roster | None) -> Step:
    if not peer_addresses(config):
        return Refuse(
            ConfigError("--initial-cluster: names no other member; a node that joins needs one to ask, or --join")
        )
    caller = facts.caller  # If all others have moved, they answer at none of the listed addresses.
    if caller is not None and (not _expects_this_node(config, facts, caller) or _foreign_member(config, facts, caller)):
        caller = None
    for one in filter(None, (roster, caller)):
        member = _own_member(config, one, facts.listened_urls)
        if member is not None and not (config.list_mismatch and _has_other_name(config, member)):
            return _as_listed(config, facts, one, member)
    if facts.waited_s <= JOIN_WAIT_S:  # The others might not have applied the addition of this node yet.
        return Wait()
    if config.list_mismatch:
        return Refuse(ConfigError(config.list_mismatch))
    if roster is not None:
        return Refuse(ConfigError(_not_expected(config, roster)))
    missing = "; ".join(map(str, facts.answers))
    return Refuse(PeerError(f"cannot join: no member of the cluster answers: {missing}{MOVED}"))


def _with_new_cluster(config: ServerConfig, facts: Facts, roster: peer_pb2.Roster | None) -> Step:
    if facts.caller is not None and len(config.members_by_name) == 1:
        if (taken := _foreign_member(config, facts, facts.caller)) is not None:
            return Wait(_address_is_taken(config, facts.caller, taken))
        return _repair(facts, _lost_data(config, facts.caller))
    other = next((one for one in facts.answers if serves_another_cluster(config, one)), None)
    if isinstance(other, peer_pb2.Roster) and not (roster is not None and has_run(roster)):
        return Wait(_exists_already(config, other))
    if roster is None:
        return Wait(facts.record) if facts.record and facts.caller is None else Create(first_member(config))
    member = _own_member(config, roster)
    if member is None or (member.ID == config.member_id and not _has_started(member)):
        return Create(first_member(config, roster))
    return _as_listed(config, facts, roster, member)


def _with_all_members(config: ServerConfig, facts: Facts, rosters: Sequence[peer_pb2.Roster]) -> Step:
    """Decide for `auto`. A member that does not answer might have the only copy of the data."""
    used = [one for one in rosters if _is_used(one)]
    missing = _missing_members(config, facts)
    caller = facts.caller  # It might have joined later, so that it is not in the list.
    if caller is not None and (_expects_this_node(config, facts, caller) or not (used or missing)):
        used.append(caller)
    ours = [one for one in used if is_own_cluster(config, one) or _expects_this_node(config, facts, one)]
    proven = [one for one in ours if _foreign_member(config, facts, one) is None]
    if proven:
        return _with_used_cluster(config, facts, max(proven, key=freshness))
    if ours and (taken := _foreign_member(config, facts, ours[0])) is not None:
        return Wait(_address_is_taken(config, ours[0], taken))
    if used:
        return Wait(_exists_already(config, used[0]))
    if missing:
        return Wait(_waits_for_all(config, missing))
    return Wait(facts.record) if facts.record or facts.is_listening else Create(first_member(config))


def is_relevant_call(config: ServerConfig, roster: peer_pb2.Roster, listened: Collection[str] = ()) -> bool:
    """Whether the sender's call shows that this node's cluster exists. Except with `new`, any cluster counts that has
    run, and might mean this node: after a restore or a move to other hosts, its IDs do not follow from the flags.

    `listened` is as `Facts.listened_urls`.
    """
    if not (config.asks_all_members or config.initial_cluster_state == "existing"):
        return is_own_cluster(config, roster)
    member = _own_member(config, roster, listened) or _namesake(config, roster)
    if member is None:  # A cluster still calls a member that it has removed. Its address is free for other clusters.
        return _is_used(roster) and roster.cluster_id == config.cluster_id
    return _is_used(roster) and (not _has_other_name(config, member) or is_own_cluster(config, roster))


def _with_used_cluster(config: ServerConfig, facts: Facts, roster: peer_pb2.Roster) -> Step:
    member = _own_member(config, roster, facts.listened_urls)
    if member is None:
        return Wait(_waits_to_be_added(config, roster))
    if not member.name:
        return _as_listed(config, facts, roster, member)
    if not roster.claim.is_serving:  # Members without data could form a quorum, and only a leader can replace one.
        return Wait(_waits_for_quorum(config, roster, member))
    if member.ID == config.member_id and not _has_started(member):
        return Create(first_member(config, roster))
    if facts.was_rebuilt:
        return Refuse(_lost_data(config, roster))
    leaderless = deepcopy(roster)
    leaderless.claim.is_serving = False
    return Rebuild(_lost_data(config, roster), without_quorum=Facts(caller=leaderless))


def _is_used(roster: peer_pb2.Roster) -> bool:
    """A member that has just joined has no log yet, but its table shows that the cluster has run."""
    return has_run(roster) or any(map(_has_started, roster.table.members))


def _has_started(member: rpc_pb2.Member | None) -> bool:
    """A member publishes its client URLs when it starts."""
    return member is not None and bool(member.clientURLs)


def _expects_this_node(config: ServerConfig, facts: Facts, roster: peer_pb2.Roster) -> bool:
    """Whether a cluster has added this node, or has run with it.

    After a restore, its IDs do not follow from the flags. A stale name can also lead to another installation with the
    same peer URLs. Its client URLs must differ.
    """
    member = _own_member(config, roster, facts.listened_urls)
    if member is None:
        return False
    has_same_urls = set(member.clientURLs) == set(at_host_of(config, member).client_urls)
    return not member.name or has_same_urls or (_has_started(member) and is_own_cluster(config, roster))


def _foreign_member(config: ServerConfig, facts: Facts, roster: peer_pb2.Roster) -> rpc_pb2.Member | None:
    """Return another cluster's member of which this node only has the address. With equal tokens, it also has its ID."""
    member = _own_member(config, roster, facts.listened_urls)
    if member is None or not member.name or roster.cluster_id == config.cluster_id:
        return None
    is_at_listed_address = roster in facts.answers
    is_own = is_at_listed_address or may_take_place(config, roster, member)
    return None if is_own and not _has_other_name(config, member) else member


def _has_other_name(config: ServerConfig, member: rpc_pb2.Member) -> bool:
    """Addresses of dead members are reused. A member that has never started has no name."""
    return member.name not in ("", config.name)


def _missing_members(config: ServerConfig, facts: Facts) -> dict[str, str]:
    """Return the listed members that have answered at none of their URLs, with the reasons."""
    reasons: dict[str, str] = {}
    answered = set()
    for (name, url), answer in zip(listed_peers(config), facts.answers, strict=True):
        if isinstance(answer, PeerError):
            reasons[name] = str(answer)
        elif answer.sender == member_id(config.initial_cluster[name], config.initial_cluster_token):
            answered.add(name)
        else:  # The name of a pending pod can still lead to an address that another pod has now.
            reasons[name] = f"{url}: another node answers, or one with another URL or --initial-cluster-token"
    return {name: reason for name, reason in reasons.items() if name not in answered}


def _lost_data(config: ServerConfig, roster: peer_pb2.Roster) -> DataLostError:
    return DataLostError(f"{config.data_dir}: {LOST_DATA}", peer_urls=_other_peer_urls(config, roster))


def _other_peer_urls(config: ServerConfig, roster: peer_pb2.Roster) -> list[str]:
    others = [one for one in roster.table.members if set(one.peerURLs).isdisjoint(config.peer_urls)]
    return [url for one in others for url in one.peerURLs]


def _as_listed(config: ServerConfig, facts: Facts, roster: peer_pb2.Roster, member: rpc_pb2.Member) -> Step:
    """Decide for a node without data whose peer URLs are those of `member`."""
    if member.name or (facts.owner is not None and member.ID != facts.owner.member_id):
        who = f"member {member.ID:x} ({member.name or config.name})"
        reason = f"{config.data_dir}: it has lost its data: {who} has run before"
        return _repair(facts, DataLostError(reason, peer_urls=_other_peer_urls(config, roster)))
    return Join(added_member(config, roster, member))


def _repair(facts: Facts, damage: RaftkvError) -> Step:
    return Refuse(damage) if facts.was_rebuilt else Rebuild(damage)


def _own_member(config: ServerConfig, roster: peer_pb2.Roster, listened: Collection[str] = ()) -> rpc_pb2.Member | None:
    return member_at_own_address(config, roster.table.members, listened)


def _namesake(config: ServerConfig, roster: peer_pb2.Roster) -> rpc_pb2.Member | None:
    return next((one for one in roster.table.members if one.name == config.name), None)


def _not_expected(config: ServerConfig, roster: peer_pb2.Roster) -> str:
    urls = ",".join(config.peer_urls)
    return (
        f"--initial-cluster-state: existing: the cluster has no member with the peer URLs {urls}; "
        f"to become one, {_how_to_enter(config, roster)}"
    )


def _add_command(name: str, peer_urls: Sequence[str]) -> str:
    return f"raftkv member add {quote(name)} --peer-urls={','.join(peer_urls)}"


def _how_to_enter(config: ServerConfig, roster: peer_pb2.Roster) -> str:
    """Advise a node that is not listed. No member can be added while one with its name is listed, and down."""
    namesake = _namesake(config, roster)
    if namesake is None:
        return f"run {_add_command(config.name, config.peer_urls)}"
    voter_count = sum(not one.isLearner for one in roster.table.members if one.ID != namesake.ID)
    return (
        f"give {config.name} the URL {','.join(namesake.peerURLs)} in --initial-cluster if that leads to this node. If "
        f"that member is lost, run {replace_command(config, other_voter_count=voter_count)}"
    )


def _waits_for_all(config: ServerConfig, missing: dict[str, str]) -> str:
    start, reasons = f"waits for {', '.join(missing)}: {config.data_dir} has no data", "; ".join(missing.values())
    if others := [name for name, reason in missing.items() if FOREIGN_PEER in reason]:
        return (
            f"{start}, and cannot connect ({reasons}). Create the secret only once, copy that file to all hosts, and "
            f"restart {', '.join(others)} or this member with it"
        )
    if all(WAS_CALLED in reason for reason in missing.values()):
        return f"{start}, and its cluster has run ({reasons}). Start the members that have data. {IF_ALL_ARE_EMPTY}"
    return (
        f"{start}, and they might have the cluster's ({reasons}). Start them. If a host will never come, and no member "
        "has data, restore a backup, or create an empty cluster: remove that host from --initial-cluster on all others"
    )


def _waits_for_quorum(config: ServerConfig, roster: peer_pb2.Roster, member: rpc_pb2.Member) -> str:
    sender = next((one.name for one in roster.table.members if roster.sender == one.ID), "") or "another member"
    return (
        f"waits for a quorum: {config.data_dir} has no data, and {sender} has the cluster {roster.cluster_id:x}, but no "
        f"leader. Start the other members, and check that all volumes are mounted. {IF_ALL_ARE_EMPTY}. If only a majority "
        f"has lost its data for good, restart the member with the last write, which raftkv doctor names, with --force-new-cluster. "
        f"Then add this node: {_add_command(config.name, member.peerURLs)}"
    )


def _waits_to_be_added(config: ServerConfig, roster: peer_pb2.Roster) -> str:
    return (
        f"waits to be added: {config.data_dir} has no data, and the cluster {roster.cluster_id:x} has no member with its "
        f"peer URLs. To become one, {_how_to_enter(config, roster)}"
    )


def _address_is_taken(config: ServerConfig, roster: peer_pb2.Roster, member: rpc_pb2.Member) -> str:
    name, urls = quote(member.name), ",".join(config.peer_urls)
    others = [one for one in roster.table.members if one.ID != member.ID]
    endpoints = ",".join(url for one in others for url in one.clientURLs[:1])
    return (
        f"{config.data_dir} has no data, and the cluster {roster.cluster_id:x} has its member {name} at {urls}, but these "
        f"flags describe another cluster. To return as that member, start this node with --join {endpoints}. To create "
        f"a new cluster, run raftkv member remove {name} --endpoints {endpoints}, and start this node again"
    )


def _exists_already(config: ServerConfig, roster: peer_pb2.Roster) -> str:
    members = roster.table.members
    urls = ",".join(url for one in members for url in one.clientURLs[:1] or one.peerURLs[:1])
    how = f"start this node with --join {urls} in place of --initial-cluster"
    if config.asks_all_members:
        is_listed = _own_member(config, roster) is not None  # With other client URLs. It cannot be added again.
        how = "start it once with --initial-cluster-state existing" if is_listed else _how_to_enter(config, roster)
    return (
        f"{config.data_dir} has no data, and another node serves the cluster {roster.cluster_id:x}, "
        f"which has another cluster id than these flags give ({config.cluster_id:x}). Waits instead of creating a second "
        f"cluster. To become its member, for example after a restore, {how}. "
        "Otherwise, correct --initial-cluster or --initial-cluster-token, and start it again"
    )
