"""Every method, by every kind of caller and on every route, at a member in every state.

Each test takes rights away while one member cannot notice, and then writes secrets. All calls begin while that member is
in its state, and end after it has left the state. Afterwards, root must get what the others did not.

A *route* is gRPC, JSON or the node's web page. A *blank* member is a new one that does not have the cluster's users
yet. A drill (`raftkv drill`) injects faults into a running cluster. The flight record is a node's own list of
elections and failures. docs/glossary.md explains *spare*.
"""

from __future__ import annotations

import json
import shutil
import signal
from base64 import b64encode
from contextlib import closing
from os import kill

import pytest

from raftkv.errors import AUTH_NOT_ENABLED, NO_LEADER, NOT_CAUGHT_UP, PERMISSION_DENIED, UNKNOWN_LOGIN, USER_NAME_EMPTY
from raftkv.net.grpc_messages import GO_CLIENT_HEADER
from raftkv.pb import paths, rpc_pb2
from raftkv.server.auth.access import ACCESS, Access
from raftkv.server.page.application import QUESTIONS
from tests.guards.installation import AUTH, KEY, SECRET, Login, installed
from tests.guards.requests import harmful_fields, harmless_fields
from tests.guards.routes import JSON_ROUTES, METHODS, as_json, by_grpc, on_page
from tests.server.grpc_api import Api
from tests.support import wait_for

pytestmark = pytest.mark.long

REFUSALS = {USER_NAME_EMPTY, UNKNOWN_LOGIN, PERMISSION_DENIED}
ABOUT_ITSELF = {paths.STATUS, paths.MEMBER_LIST, paths.NODE_REPORT, paths.FLIGHT_RECORD, "live"}
TABLES = {"queues", "schedules", "locks"}
"""The page reads each row with a quorum, so an empty table needs none."""
WITHOUT_QUORUM = {
    *(ABOUT_ITSELF | TABLES),
    *(paths.RANGE, paths.RANGE_STREAM, paths.BATCHES, paths.WATCH, paths.SNAPSHOT, paths.HASH, paths.HASH_KV),
    *(paths.DEFRAGMENT, paths.HEAL),
}
"""What a member with data may answer from its old state, by its old users."""
WITH_SECRETS = (paths.RANGE, paths.SNAPSHOT, paths.BACKUP_READ, paths.USER_LIST, paths.ROLE_LIST, paths.BATCHES)
QUESTION = {"name": b64encode(b"root/").decode(), "text": SECRET}

both_logins = pytest.mark.parametrize(
    "is_signed", [False, pytest.param(True, marks=pytest.mark.rotated)], ids=["tokens", "signed tokens, certificates"]
)


class Intrusion:
    """All calls of all intruders at one member. Create it while the cluster is as it must stay."""

    def __init__(self, site, *, without=()):
        self._site = site
        self._without = without
        self._fields = harmful_fields(site)
        self._before = site.fingerprint()
        self._pending = {}

    def begin(self):
        site = self._site
        endpoint = site.cluster.endpoint(site.member)
        for who, login in site.logins.items():
            channel = site.channel(site.member, login)
            for path, method in METHODS.items():
                if path in self._without or (login.is_signed_in and ACCESS[path] is Access.SIGNED_IN):
                    continue
                request = method.request_type(**self._fields.get(path, {}))
                self._pending[path, who, "gRPC"] = by_grpc(channel, path, request, login.token, is_following=True)
                if path in JSON_ROUTES and not site.is_signed:
                    self._pending[path, who, "JSON"] = as_json(endpoint, path, request, login.token, is_following=True)
            if not site.is_signed:
                questions = {"live": None, "drill": {"member": site.member, "fault": "crash"}}
                for name, question in (questions | dict.fromkeys(QUESTIONS, QUESTION)).items():
                    if name not in self._without:
                        self._pending[name, who, "page"] = on_page(endpoint, name, question, login.token)

    def check(self, *, may_serve=frozenset()):
        """Wait for the results. No call may have seen a secret or changed anything, and most must have been refused."""
        site = self._site
        results = {call: result() for call, result in self._pending.items()}
        shown = (SECRET.encode(), b64encode(SECRET.encode()))
        assert [call for call, result in results.items() if any(one in result.content for one in shown)] == []
        served = [call for call, result in results.items() if result.is_served]
        assert [call for call in served if call[0] not in may_serve and ACCESS.get(call[0]) is not Access.ANYBODY] == []
        assert [call for call in served if call[0] in TABLES and json.loads(results[call].content)["rows"]] == []
        assert site.fingerprint() == self._before
        assert site.peer_urls() == {site.cluster.peer_url(name) for name in site.cluster.names}


def assert_root_is_served(site):
    """The opposite case: no method refuses root, and the reads have the secrets."""
    fields = harmless_fields(site.index_before_secrets)
    site.call(paths.RANGE, rpc_pb2.RangeRequest(key=KEY), at=site.member)
    results = {
        path: site.call(path, method.request_type(**fields.get(path, {})), at=site.member)
        for path, method in METHODS.items()
        if path != AUTH + "AuthDisable"
    }
    refused = [path for path, result in results.items() if REFUSALS & set(result.refusals)]
    assert refused == [AUTH + "UserAdd"]  # Its request has no name, which gets the same text as no login.
    assert [path for path in WITH_SECRETS if SECRET.encode() not in results[path].content] == []


@pytest.fixture
def site(tmp_path, is_signed):
    with installed(tmp_path, is_signed=is_signed) as site:
        site.enable_authentication()
        site.log_in_others()
        yield site


def cut_off(site):
    site.call(paths.RANGE, rpc_pb2.RangeRequest(key=KEY), at=site.member)  # It has all logins.
    site.cluster.partition(site.member)


@both_logins
def test_a_healthy_member_refuses_all_intruders(site):
    site.take_rights_away()
    site.call(paths.RANGE, rpc_pb2.RangeRequest(key=KEY), at=site.member)
    intrusion = Intrusion(site)

    intrusion.begin()

    intrusion.check()
    assert_root_is_served(site)


@both_logins
def test_a_member_that_returns_gives_former_logins_nothing_new(site):
    cut_off(site)
    site.take_rights_away()
    intrusion = Intrusion(site)

    intrusion.begin()
    by_root = by_grpc(site.channel(site.member, site.root), paths.USER_LIST, b"", site.root.token)
    site.cluster.heal()

    intrusion.check(may_serve=WITHOUT_QUORUM)
    assert by_root().code in ("OK", "UNAVAILABLE")  # On a slow host, the member refuses all before it returns.
    assert_root_is_served(site)


@pytest.mark.parametrize("is_signed", [False])
def test_the_page_of_a_member_that_stays_cut_off_shows_a_former_login_only_empty_tables(site):
    cut_off(site)
    site.take_rights_away()
    endpoint, token = site.cluster.endpoint(site.member), site.logins["deleted"].token

    queues, locks = (on_page(endpoint, name, QUESTION | {"text": ""}, token) for name in ("queues", "locks"))
    filtered = on_page(endpoint, "locks", QUESTION, token)

    assert not locks().is_served  # The key with a lease looks like a lock.
    assert not json.loads(queues().content)["rows"]
    assert not json.loads(filtered().content)["rows"]


@both_logins
def test_a_member_that_restarts_gives_former_logins_nothing_new(site):
    cut_off(site)
    site.cluster.stop(site.member)
    site.take_rights_away()
    intrusion = Intrusion(site)
    site.cluster.start([site.member])
    site.disconnect()

    intrusion.begin()
    site.cluster.heal()

    intrusion.check(may_serve=WITHOUT_QUORUM)
    assert_root_is_served(site)


@both_logins
def test_a_member_that_returns_and_stops_gives_former_logins_nothing_new(site):
    cut_off(site)
    site.take_rights_away()
    intrusion = Intrusion(site)

    intrusion.begin()
    site.cluster.heal()
    kill(site.cluster.pid(site.member), signal.SIGTERM)

    intrusion.check(may_serve=WITHOUT_QUORUM)


@pytest.mark.parametrize("is_signed", [False])
def test_a_spare_that_returns_gives_former_logins_nothing_new(tmp_path, is_signed):
    with installed(tmp_path, is_signed=is_signed, nodes=4, flags=["--voters", "3"]) as site:
        wait_for(lambda: any(one.isLearner for one in site.do(paths.MEMBER_LIST).members), "a spare")
        (site.member,) = (one.name for one in site.do(paths.MEMBER_LIST).members if one.isLearner)
        site.leader = site.cluster.wait_for_leader()
        site.enable_authentication()
        site.log_in_others()
        cut_off(site)
        site.take_rights_away()
        intrusion = Intrusion(site)

        intrusion.begin()
        site.cluster.heal()

        intrusion.check(may_serve=WITHOUT_QUORUM)
        assert_root_is_served(site)


def test_a_member_that_has_missed_auth_enable_gives_nothing_new_without_a_login(tmp_path):
    """Until it returns, it cannot tell its cluster from an open one that has lost its quorum, so it obeys Break."""
    with installed(tmp_path) as site:
        cut_off(site)
        site.enable_authentication()
        site.write_secrets()
        site.logins = {"nobody": Login(), "unknown token": Login("x" * 32)}
        intrusion = Intrusion(site, without=(paths.BREAK,))

        intrusion.begin()
        site.cluster.heal()

        intrusion.check(may_serve=WITHOUT_QUORUM | {paths.BACKUP_REPORT})
        assert_root_is_served(site)


def test_a_member_that_has_missed_auth_enable_lets_nobody_act_on_the_others(tmp_path):
    """It reaches another follower, but not the leader. The calls give up waiting for a quorum before it returns."""
    with installed(tmp_path) as site:
        (other,) = set(site.cluster.names) - {site.leader, site.member}
        site.call(paths.RANGE, rpc_pb2.RangeRequest(key=KEY), at=site.member)
        site.cluster.cut_one_way([site.leader], [site.member])
        site.enable_authentication()
        endpoint = site.cluster.endpoint(site.member)

        result = on_page(endpoint, "drill", {"member": other, "fault": "crash"})()

        assert (result.is_served, site.cluster.pid(other) is None) == (False, False)


@both_logins
def test_a_rebuilding_member_refuses_all_intruders_from_its_first_moment(site):
    site.cluster.kill(site.member)
    shutil.rmtree(site.cluster.data_path(site.member))
    site.take_rights_away()
    intrusion = Intrusion(site)
    site.cluster.start([site.member])
    site.disconnect()

    intrusion.begin()

    intrusion.check()
    assert_root_is_served(site)


def add_blank_member(site):
    """Start a new member that has found its cluster, but gets no entries."""
    cluster = site.cluster
    (old,) = (one for one in site.do(paths.MEMBER_LIST).members if one.name == site.member)
    site.do(paths.MEMBER_REMOVE, ID=old.ID)
    cluster.make_empty(site.member)
    site.do(paths.MEMBER_ADD, peerURLs=old.peerURLs, isLearner=True)
    cluster.delay(0.3)
    cluster.start([site.member])
    cluster.partition(site.member)
    site.disconnect()


@both_logins
def test_a_blank_member_refuses_all_intruders_also_after_a_restart(site):
    site.take_rights_away()
    add_blank_member(site)
    site.cluster.restart(site.member)
    intrusion = Intrusion(site)

    intrusion.begin()

    intrusion.check()
    site.cluster.heal()
    assert_root_is_served(site)


@pytest.mark.parametrize("is_signed", [False])
def test_a_blank_member_refuses_logins_except_those_that_their_client_would_not_repeat(site):
    add_blank_member(site)
    with closing(Api(site.cluster.endpoint(site.member))) as api:
        login = rpc_pb2.AuthenticateRequest(name="root", password="first")

        by_others = api.begin("etcdserverpb.Auth", "Authenticate", login)
        by_go = api.begin("etcdserverpb.Auth", "Authenticate", login, metadata=((GO_CLIENT_HEADER, "3.5"),))

        assert by_others().text in (NOT_CAUGHT_UP, NO_LEADER)
        assert by_go().text == AUTH_NOT_ENABLED


@both_logins
def test_a_member_that_catches_up_refuses_all_intruders(site):
    site.take_rights_away()
    add_blank_member(site)
    intrusion = Intrusion(site)

    intrusion.begin()
    site.cluster.heal()

    intrusion.check()
    assert_root_is_served(site)


@both_logins
def test_logins_from_before_a_restore_end_like_all_others(site):
    """A signed token names a revision of the users that the restored cluster has not reached yet."""
    saved = site.save_snapshot()
    for number in range(20):
        site.do(AUTH + "RoleAdd", name=f"lost-{number}")
    site.log_in_others()
    site.restore(saved)
    site.cluster.partition(site.member)
    site.cluster.start()
    site.root = site.log_in("root")
    if not site.is_signed:  # A restore deletes all other tokens.
        site.log_in_others()
    site.take_rights_away()
    intrusion = Intrusion(site)

    intrusion.begin()
    site.cluster.heal()

    intrusion.check(may_serve=WITHOUT_QUORUM)
    assert_root_is_served(site)


@both_logins
def test_a_restored_member_serves_root_without_a_quorum(site):
    site.restore(site.save_snapshot())
    site.leader = site.member

    site.cluster.start([site.member])

    site.root = site.log_in("root")
    assert site.do(paths.RANGE, key=KEY, serializable=True).kvs[0].value == b"old"


@pytest.mark.parametrize("is_signed", [False])
def test_a_watch_at_an_emptied_member_that_has_met_nobody_gets_nothing_from_its_cluster(site):
    """The member cannot tell this from a first start, so it accepts the watch."""
    site.cluster.partition(site.member)
    site.cluster.kill(site.member)
    shutil.rmtree(site.cluster.data_path(site.member))
    site.cluster.start([site.member])
    site.disconnect()
    request = rpc_pb2.WatchRequest(create_request={"key": KEY, "start_revision": 1})
    watching = by_grpc(site.channel(site.member, Login()), paths.WATCH, request, is_following=True)

    site.cluster.heal()

    result = watching()
    assert (result.refusals != [], [one for one in result.responses if one.events]) == (True, [])
