"""Determines which member of the cluster a starting node is.

- With data, it is the member to which the data belongs, and the flags `--initial-*` are ignored.
- `--initial-cluster-state new`: it is one of the first members, which `--initial-cluster` lists.
- `--initial-cluster-state existing`: it was added to a running cluster (`raftkv member add`). It asks its peers for the
  cluster's ID and the member table, or waits for their call, and finds its own ID there by its peer URLs.
- `--initial-cluster-state auto`, the default: like `existing` if a member says that the cluster has run, and like `new`
  after all listed members have said that it has not.

Until a new cluster has elected its first leader, its members can be restarted with corrected flags.

A first member without data asks the others whether the cluster already exists. If so, it has lost its data
(`rebuilding`), or it was removed and added again. It creates no cluster while one of them serves another cluster.

A peer answers with a `Roster`: its member table, and a summary of its log (`claim`). The table's `branches` list the
cluster's restores (`raftkv.net.timelines`).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from shlex import quote

from raftkv.config import ServerConfig, cluster_id
from raftkv.errors import DataDirError, PeerError
from raftkv.net.addresses import dial_address, is_tls
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.types import HardState, Membership
from raftkv.state.machine import Bootstrap, MemberTable, StateMachine
from raftkv.state.machine.successors import current_member
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.mvcc.offline_summary import has_values
from raftkv.storage import DataDir, Identity, Wal
from raftkv.transport.dialing import ClientContext
from raftkv.transport.discovery import ask_for_roster

log = logging.getLogger("raftkv.server")


@dataclass(frozen=True, slots=True)
class Origin:
    """This member's identity, and its state machine's initial contents. `bootstrap` is None for a member with data."""

    identity: Identity
    bootstrap: Bootstrap | None


def added_member(config: ServerConfig, roster: peer_pb2.Roster, member: rpc_pb2.Member) -> Origin:
    """Return the origin of a member that was added to a running cluster."""
    bootstrap = Bootstrap(
        cluster_id=roster.cluster_id,
        members=list(roster.table.members),
        membership=Membership(),  # This node receives the list of voters when it receives the leader's log.
        removed=frozenset(roster.table.removed),
        branches=tuple(roster.table.branches),
    )
    return Origin(Identity(roster.cluster_id, member.ID, config.name), bootstrap)


def freshness(roster: peer_pb2.Roster) -> tuple[bool, int]:
    """Sort key for member tables, highest for the newest. A table from a member with a leader ranks above all tables
    from members without one, because the indexes of different histories cannot be compared.
    """
    return roster.claim.is_serving, roster.index


def is_own_cluster(config: ServerConfig, roster: peer_pb2.Roster) -> bool:
    """Return whether this node's flags belong to the cluster that sent `roster`. A restore can change the cluster's ID,
    but not the IDs of its first members.
    """
    return roster.cluster_id == config.cluster_id or MemberTable.of(roster.table).has_had(config.member_id)


def may_take_place(config: ServerConfig, roster: peer_pb2.Roster, member: rpc_pb2.Member) -> bool:
    """Return whether the flags show that this empty node is `member`, and not another cluster's node at its address.

    They must list the cluster's first members, or the same members as in the last run of `member`, or the sender of
    `roster`. Another listed member proves nothing, because it might be dead, and its address reused, too.
    """
    if roster.cluster_id in (config.cluster_id, config.cluster_id_of_urls):
        return True
    listed_urls = {url for _, url in listed_peers(config)}
    sender_urls = {url for one in roster.table.members if roster.sender == one.ID for url in one.peerURLs}
    return roster.list_ids.get(member.ID, 0) == config.list_id or not listed_urls.isdisjoint(sender_urls)


def member_at_own_address(
    config: ServerConfig, members: Sequence[rpc_pb2.Member], listened: Collection[str]
) -> rpc_pb2.Member | None:
    """Return the member whose place a node without data takes.

    After `member update`, the flags can still name the former address. The member is then the one at the URLs that lead
    to this node, which are in `listened`. Another member might have the former address now.
    """
    advertised = [one for one in members if set(one.peerURLs) == set(config.peer_urls)]
    moved = [one for one in members if one.name in ("", config.name) and not set(one.peerURLs).isdisjoint(listened)]
    return min(advertised + moved, key=lambda one: one.name not in ("", config.name), default=None)


def replace_command(config: ServerConfig, *, other_voter_count: int) -> str:
    """Return the command that puts this node in the place of the member with its name."""
    wait = " --wait 10m" if other_voter_count == 1 else ""  # A second voter must begin as a learner.
    return f"raftkv member replace {quote(config.name)} --peer-urls={','.join(config.peer_urls)}{wait}"


def has_run(roster: peer_pb2.Roster) -> bool:
    """Return whether the sender's cluster has had a leader, or has restored data."""
    return roster.claim.is_serving or bool(roster.claim.commit_index) or roster.claim.has_writes


def serves_another_cluster(config: ServerConfig, answer: peer_pb2.Roster | PeerError) -> bool:
    return isinstance(answer, peer_pb2.Roster) and has_run(answer) and not is_own_cluster(config, answer)


def first_member(config: ServerConfig, roster: peer_pb2.Roster | None = None) -> Origin:
    """Return the origin of a member that has never started. `roster` is None if no other member runs."""
    members, membership = config.initial_members(), config.initial_membership()
    number = config.cluster_id
    if roster is not None and all(MemberTable.of(roster.table).has_had(member.ID) for member in members):
        # The cluster ID that was computed from the `--initial-*` flags is wrong if the cluster was restored from a
        # snapshot.
        number = roster.cluster_id
    branches = tuple(roster.table.branches) if roster is not None and number == roster.cluster_id else ()
    identity = Identity(number, config.member_id, config.name)
    return Origin(identity, Bootstrap(cluster_id=number, members=members, membership=membership, branches=branches))


def correct_first_members(config: ServerConfig, data_dir: DataDir) -> Bootstrap | None:
    """Apply changed `--initial-*` flags to a member of a new cluster that has never had a leader.

    If the cluster has several members, a restart without `--initial-cluster` changes nothing.

    Returns:
        The initial state for a new data directory; None if the existing data directory stays in use.

    Raises:
        ConfigError: the new list of members contradicts other flags.
        StorageError: the data cannot be read, or the data directory cannot be replaced.
    """
    if config.initial_cluster_state == "existing" or _has_same_ids(config, data_dir.identity):
        return None
    waiting = _members_without_leader(data_dir)
    if waiting == 0 or (waiting > 1 and not config.initial_cluster):
        return None
    config.check_first_start()
    origin = first_member(config)
    log.info("the flags for a new cluster have changed before it had a leader: this member starts over")
    data_dir.start_over(origin.identity)
    return origin.bootstrap


def check_owner(config: ServerConfig, identity: Identity, table: MemberTable) -> None:
    """Raises DataDirError if this node has the name of one member, and the data of another one."""
    names = {one.name for one in table.members if identity.member_id != one.ID}
    own = table.member(identity.member_id)
    if config.name in names - {identity.name, own.name if own else ""}:
        raise DataDirError(
            f"{config.data_dir} holds the data of {identity.name}, but --name {config.name} is another member of this "
            f"cluster; allowed: the volume of {config.name}, or an empty directory"
        )


def warn_of_other_members(config: ServerConfig, identity: Identity, table: MemberTable) -> None:
    """Warn if the ignored `--initial-cluster` lists neither the first members nor the current ones."""
    listed, members = config.initial_cluster, table.members
    if config.initial_cluster_state == "existing" or not listed or _has_same_ids(config, identity):
        return
    if config.cluster_id == identity.cluster_id:
        successor = current_member(table, config.member_id)
        if successor is not None and identity.member_id == successor.ID:
            # This member replaces a member that lost its data. The flag `--initial-cluster` still describes the old
            # member.
            return
    current = {member.ID: set(member.peerURLs) for member in members}
    listed_urls, current_urls = {url for urls in listed.values() for url in urls}, set().union(*current.values())
    # A cluster that was restored, or has added members, might still grow to the listed ones.
    is_growing = current_urls < listed_urls and identity.cluster_id != cluster_id(list(current))
    has_own_urls = set(listed.get(config.name, ())) == current.get(identity.member_id)
    if not (has_own_urls and (current_urls == listed_urls or is_growing)):
        log.warning(
            "--initial-cluster is ignored: %s has the data of member %x, whose cluster has the members %s. "
            "Change them with raftkv member, or correct the flag",
            config.data_dir,
            identity.member_id,
            ", ".join(f"{member.name or 'unstarted'}={','.join(member.peerURLs)}" for member in members),
        )


def _has_same_ids(config: ServerConfig, identity: Identity) -> bool:
    """Return whether the flags `--initial-*` are the same as at the first start, apart from this member's name."""
    is_renamed = config.name not in config.members_by_name
    is_same_cluster = identity.cluster_id in (config.cluster_id, config.cluster_id_of_urls)
    return is_same_cluster and (is_renamed or config.member_id == identity.member_id)


def _members_without_leader(data_dir: DataDir) -> int:
    """Return the number of members of a new cluster that has never had a leader; 0 for any other cluster."""
    wal, found = Wal.open(data_dir.wal_path)
    wal.close()
    if found.entries or found.base.index or found.hard_state != HardState():
        return 0  # This member has voted or followed a leader.
    if has_values(data_dir.state_path / DATA_FILE):
        return 0  # It was restored. Opening the state here too would double the time of its first start.
    machine = StateMachine.open(data_dir.state_path)
    try:
        has_data = machine.applied_index > 0 or machine.revision > 1
        # A member that joined a running cluster does not know the voters yet.
        return 0 if has_data else len(machine.membership.voters)
    finally:
        machine.close(commit=False)


def peer_addresses(config: ServerConfig) -> list[str]:
    """Return the addresses for connections to the other members in `--initial-cluster`."""
    return [dial_address_of(url, config.peer_dial.get(name)) for name, url in listed_peers(config)]


def listed_peers(config: ServerConfig) -> list[tuple[str, str]]:
    """Return the name and the URL for each of `peer_addresses`."""
    return [(name, url) for name, urls in config.initial_cluster.items() if name != config.name for url in urls]


async def ask_members(addresses: Sequence[str], tls: ClientContext | None) -> list[peer_pb2.Roster | PeerError]:
    """Ask the nodes at these addresses for their member tables, and wait up to a second for each."""
    return await asyncio.gather(*(_ask(address, tls) for address in addresses))


async def _ask(address: str, tls: ClientContext | None) -> peer_pb2.Roster | PeerError:
    try:
        return await ask_for_roster(address, peer_pb2.Roster(), tls=tls)
    except PeerError as error:
        log.debug("cannot get the member list: %s", error)
        return error


def dial_address_of(url: str, elsewhere: str | None) -> str:
    """Return the address to dial for a peer URL. `elsewhere` is its `host:port` from `--peer-dial`."""
    if elsewhere is None:
        return dial_address(url)
    return f"https://{elsewhere}" if is_tls(url) else elsewhere
