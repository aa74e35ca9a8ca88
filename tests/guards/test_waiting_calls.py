"""A call whose caller loses its rights at the worst moment. The members run in this process, and are held on purpose.

`raftkv.server.auth.blank_member` defines *blank*. docs/glossary.md explains *tie-breaker* and *founder*. The members
run in this process. While `is_held` is set, a member's log or applier (its state machine) is paused.
"""

import asyncio
from types import SimpleNamespace

import pytest

from raftkv.errors import Outcome, PermissionDenied, Unauthenticated, Unavailable
from raftkv.net.listeners.exchange import Identity
from raftkv.node.membership.members import Members
from raftkv.node.user_changes import may_change_users
from raftkv.pb import paths, peer_pb2, rpc_pb2, store_pb2
from raftkv.server.auth import access
from raftkv.server.auth.access import Access
from raftkv.server.auth.authentication import USERS_UNCONFIRMED, Authenticator
from raftkv.server.auth.blank_member import BlankMember
from raftkv.server.background.tie_breaker import TieBreakerKeeper
from raftkv.server.calls.call_groups import same_answer
from raftkv.server.calls.context import Context
from raftkv.server.calls.dispatch import Services
from raftkv.server.services.maintenance import MaintenanceService
from raftkv.server.tie_breakers import Credentials
from raftkv.state.auth import THE_NODE, Caller, UserTable
from raftkv.state.auth.caller import ALWAYS_VALID
from tests.node.support import TIMEOUT_S, cluster, commands, run_pending_callbacks
from tests.state.auth.support import change, changes_enabling_auth
from tests.support import eventually

ADMIN = Caller("admin", ALWAYS_VALID)
DELETION = change("user_delete", name="admin")
LEARNER = store_pb2.MemberChange(add=rpc_pb2.Member(ID=7, peerURLs=["http://127.0.0.1:7"], isLearner=True))


async def apply(member, *changes):
    batch = commands(*(store_pb2.Command(auth=one) for one in changes))
    await member.node.submit(batch, len(changes), caller=THE_NODE, timeout_s=TIMEOUT_S)


@pytest.fixture
async def members(tmp_path):
    """Three members that have applied an administrator. Member 1 leads."""
    async with cluster(tmp_path) as members:
        admin = [change("user_add", name="admin"), change("user_grant_role", user="admin", role="root")]
        await apply(members[1], *admin, *changes_enabling_auth())
        await eventually(lambda: all(one.machine.records.users.is_on for one in members.values()))
        yield members


class AdminsCall:
    """A call with the administrator's certificate."""

    deadline, connection_name, metadata = None, "admin", ()
    identity = Identity(common_name="admin")

    def __init__(self):
        self.results = []
        self.answer = lambda response, **_: self.results.append(response)
        self.fail = self.results.append

    async def write(self, response, **_):
        self.results.append(response)


def rpc_of(member, path, serve=None, **handlers):
    records = member.machine.records
    authenticator = Authenticator(
        member.node, users=lambda: records.users, tokens=lambda: records.tokens, takes_certificates=True
    )
    return Services(
        member.node, {path: serve} if serve else {}, authenticator=authenticator, timeout_s=TIMEOUT_S, **handlers
    ).rpcs[path]


@pytest.fixture
def unlisted(monkeypatch):
    """As if all methods had been added by somebody who has thought only of the table of access."""
    monkeypatch.setattr(access, "_TIMINGS", {})


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_a_new_method_runs_only_after_a_lagging_member_has_the_latest_users(members, unlisted, is_deleted):
    late, calls = members[2], []

    async def serve(*_):
        calls.append(1)
        return rpc_pb2.HashResponse()

    late.applier.is_held = True
    await apply(members[1], DELETION if is_deleted else change("role_add", name="other"))
    call = asyncio.create_task(rpc_of(late, paths.HASH, serve).unary(b"", AdminsCall()))
    await run_pending_callbacks()
    assert not calls
    late.applier.release()

    (result,) = await asyncio.gather(call, return_exceptions=True)
    assert (isinstance(result, Unauthenticated), calls) == ((True, []) if is_deleted else (False, [1]))


async def test_a_new_method_is_refused_without_a_quorum(members, unlisted):
    members[2].node.stop()

    with pytest.raises(Unavailable, match=USERS_UNCONFIRMED):
        await rpc_of(members[2], paths.HASH, pytest.fail).unary(b"", AdminsCall())


async def test_a_new_method_has_an_unknown_outcome_if_its_caller_is_deleted_meanwhile(members, unlisted):
    async def serve(*_):
        await apply(members[1], DELETION)
        return rpc_pb2.HashResponse(hash=1)

    with pytest.raises(Unavailable) as raised:
        await rpc_of(members[1], paths.HASH, serve).unary(b"", AdminsCall())

    assert raised.value.outcome is Outcome.UNKNOWN


async def test_a_new_stream_sends_nothing_after_its_caller_is_deleted(members, unlisted):
    async def serve(_requests, call, _context):
        await call.write(b"before")
        await apply(members[1], DELETION)
        await call.write(b"after")

    call = AdminsCall()
    with pytest.raises(Unavailable):
        await rpc_of(members[1], paths.BATCHES, streams={paths.BATCHES: serve}).streaming(None, call)

    assert call.results == [b"before"]


async def test_a_snapshot_ends_when_its_caller_is_deleted(members):
    async def serve(*_):
        yield b"before"
        await apply(members[1], DELETION)
        yield b"after"

    call = AdminsCall()
    with pytest.raises(Unauthenticated):
        await rpc_of(members[1], paths.SNAPSHOT, many={paths.SNAPSHOT: serve}).many(b"", call)

    assert call.results == [b"before"]


async def test_a_group_of_calls_is_judged_again_before_its_response(members):
    async def serve(*_):
        await apply(members[1], DELETION)
        return rpc_pb2.StatusResponse()

    call, grouped = AdminsCall(), {paths.STATUS: same_answer(serve, rpc_pb2.StatusRequest())}
    assert rpc_of(members[1], paths.STATUS, serve, grouped=grouped).grouped(b"", call)

    await eventually(lambda: call.results)
    assert isinstance(call.results[0], Unauthenticated)


@pytest.mark.parametrize(
    "revocation", [None, change("user_revoke_role", name="admin", role="root")], ids=["kept", "revoked"]
)
async def test_the_leader_judges_a_change_of_members_that_has_waited_on_its_way(members, revocation):
    leader = Members(members[1].node, pytest.fail, lambda: set(members))

    async def forward(_leader, asked, timeout_s):
        await apply(members[1], revocation or change("role_add", name="other"))
        return await leader.lead(asked, timeout_s=timeout_s)

    changing = Members(members[2].node, forward, set).change(LEARNER, timeout_s=TIMEOUT_S, authorize=lambda: ADMIN)
    (result,) = await asyncio.gather(changing, return_exceptions=True)

    raft = members[1].raft
    assert isinstance(result, PermissionDenied) == bool(revocation)
    assert raft.membership.learners == (set() if revocation else {7})
    assert revocation or raft.entry(raft.membership_index).data == LEARNER.SerializeToString()


async def test_a_deletion_that_is_only_in_the_leaders_log_stops_a_change_of_members(members, monkeypatch):
    node, deletions = members[1].node, []
    read = node.read

    async def read_and_delete(job, **options):
        """The deletion enters the log right after the leader has read the users."""
        found = await read(job, **options)
        if members[1].machine.records.users in found and not deletions:
            deletions.append(
                node.submit_then(commands(store_pb2.Command(auth=DELETION)), 1, id, **options, caller=THE_NODE)
            )
            await eventually(lambda: may_change_users(node.raft, after=found[1]))  # A busy node only queues it.
        return found

    asked = store_pb2.MemberChange(add=LEARNER.add, caller=store_pb2.Caller(user="admin", auth_revision=ALWAYS_VALID))
    monkeypatch.setattr(node, "read", read_and_delete)

    with pytest.raises(Unauthenticated):
        await Members(node, pytest.fail, lambda: set(members)).lead(asked, timeout_s=TIMEOUT_S)


async def test_the_leader_moves_only_after_it_has_applied_the_changes_of_users_in_its_log(members, tmp_path):
    members[1].applier.is_held = True
    await apply(members[2], DELETION)
    rpc = rpc_of(members[1], paths.MOVE_LEADER, MaintenanceService(members[1].node, tmp_path).move_leader)
    moving = asyncio.create_task(rpc.unary(rpc_pb2.MoveLeaderRequest(targetID=2).SerializeToString(), AdminsCall()))
    await run_pending_callbacks()

    members[1].applier.release()

    with pytest.raises(Unauthenticated):
        await moving
    assert members[2].raft.leader == 1


async def test_a_leader_with_a_backlog_of_other_writes_moves_at_once(members, tmp_path):
    members[1].applier.is_held = True
    await members[2].put(b"key")
    service = MaintenanceService(members[1].node, tmp_path)

    await service.move_leader(rpc_pb2.MoveLeaderRequest(targetID=2), Context(ADMIN, TIMEOUT_S))

    assert members[1].raft.leader == 2
    members[1].applier.release()


@pytest.mark.parametrize("is_enabled", [False, True])
async def test_a_member_is_blank_while_auth_enable_is_only_in_its_log(tmp_path, is_enabled):
    """A crash leaves it so, because the state and the commit index are saved later than the log."""
    async with cluster(tmp_path) as members:
        late = members[2]
        late.applier.is_held = True
        await apply(members[1], *changes_enabling_auth()[: 3 if is_enabled else 2])
        await eventually(lambda: late.raft.last_index == members[1].raft.last_index and late.raft.commit_index)

        blank = BlankMember(late.node, lambda: late.machine.records.users, list)

        assert [blank.withholds(one) for one in (Access.BY_KEYS, Access.MONITOR)] == [is_enabled] * 2
        late.applier.release()
        await blank.catch_up(timeout_s=TIMEOUT_S)
        assert not blank.withholds(Access.BY_KEYS)


@pytest.mark.parametrize(
    ("name", "peers", "withheld"),
    [
        ("founder", [], []),
        ("", [], [Access.BACKUP, Access.MONITOR]),
        ("", [False, False], []),
        ("founder", [False, True], [Access.BACKUP, Access.MONITOR]),
    ],
)
def test_what_an_empty_member_withholds_depends_on_whether_its_peers_have_users(name, peers, withheld):
    raft = SimpleNamespace(node_id=1, commit_index=0, applied_index=0, first_index=1, entries=lambda _: ())
    node = SimpleNamespace(raft=raft, members=[rpc_pb2.Member(ID=1, name=name)])

    blank = BlankMember(node, UserTable, lambda: [peer_pb2.Profile(has_users=one) for one in peers])

    assert list(filter(blank.withholds, (Access.ANYBODY, Access.BACKUP, Access.MONITOR))) == withheld


@pytest.mark.parametrize("has_users", [False, True])
async def test_a_watch_that_began_at_a_blank_member_continues_only_in_a_cluster_without_users(tmp_path, has_users):
    async with cluster(tmp_path) as members:
        late, call = members[2], AdminsCall()
        records = late.machine.records
        blank = BlankMember(late.node, lambda: records.users, list)
        blank.is_blank = True

        async def serve(_requests, call, _context):
            await apply(members[1], *changes_enabling_auth()[: 3 if has_users else 2])
            await blank.catch_up(timeout_s=TIMEOUT_S)
            await call.write(b"an old event")

        authenticator = Authenticator(
            late.node, users=lambda: records.users, tokens=lambda: records.tokens, blank=blank
        )
        rpc = Services(
            late.node, {}, authenticator=authenticator, streams={paths.WATCH: serve}, timeout_s=TIMEOUT_S
        ).rpcs[paths.WATCH]

        await asyncio.gather(rpc.streaming(None, call), return_exceptions=True)

        assert call.results == ([] if has_users else [b"an old event"])


async def test_no_tie_breaker_record_is_created_for_a_caller_who_is_refused_after_the_wait(members, tmp_path):
    def refuse():
        raise PermissionDenied("no")

    place = tmp_path / "place"
    place.mkdir()
    table = members[1].machine.records.table
    keeper = TieBreakerKeeper(cluster_id=1, table=lambda: table, is_ready=bool, wanted="", credentials=Credentials())

    with pytest.raises(PermissionDenied):
        await keeper.set(f"file://{place}", members[1].node, None, timeout_s=TIMEOUT_S, authorize=refuse)

    assert list(place.iterdir()) == []
