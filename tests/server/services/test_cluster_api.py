"""etcd's Cluster service: the same requests to raftkv and to etcd, with one node each, get the same answers except for
ids.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message import Message

from raftkv.pb import rpc_pb2
from tests.needs import needs
from tests.server.etcd_process import etcd_in
from tests.server.grpc_api import Api, Failed
from tests.server.process import servers_in
from tests.server.test_etcdctl import etcdctl

SERVICE = "etcdserverpb.Cluster"
LEARNER_URL = "http://127.0.0.1:7001"
OTHER_URL = "http://127.0.0.1:7002"
PEER_URL = "http://127.0.0.1:2380"
"""The advertised peer URL of both nodes, as `Servers.start` sets it."""


class Store:
    """One server of one node, and the ids that it has assigned."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.ids: dict[str, int] = {}
        self.learn()

    def learn(self) -> list[rpc_pb2.Member]:
        members = list(self.api.call(SERVICE, "MemberList", rpc_pb2.MemberListRequest(linearizable=True)).members)
        self.ids |= {url: member.ID for member in members for url in member.peerURLs}
        return members

    def call(self, name: str, request: Message) -> Any:
        answer = self.api.call(SERVICE, name, request)
        if isinstance(answer, Failed):
            return answer
        assert answer.header.cluster_id
        assert answer.header.member_id
        assert answer.header.revision == 0
        self.learn()
        return sorted(self.plain(member) for member in answer.members)  # The order is that of the ids.

    def plain(self, member: rpc_pb2.Member) -> tuple[Any, ...]:
        return (bool(member.name), sorted(member.peerURLs), bool(member.clientURLs), member.isLearner)


@contextmanager
def stores_in(directory: Path) -> Iterator[tuple[Store, Store]]:
    """Start raftkv and etcd."""
    with ExitStack() as stack:
        servers = stack.enter_context(servers_in(directory))
        ours = servers.start().ready()
        theirs = stack.enter_context(etcd_in(directory / "etcd", name="default", initial_advertise_peer_urls=PEER_URL))
        apis = [Api(ours.endpoint), Api(theirs)]
        for api in apis:
            stack.callback(api.close)
            ready = api.kv(rpc_pb2.RangeRequest(key=b"health"), timeout_s=30.0)
            assert not isinstance(ready, Failed), ready
        yield Store(apis[0]), Store(apis[1])


@pytest.fixture
def stores(tmp_path: Path, needs_etcd: None) -> Iterator[tuple[Store, Store]]:
    with stores_in(tmp_path) as stores:
        yield stores


@pytest.fixture(scope="module")
def unchanged(tmp_path_factory: pytest.TempPathFactory, needs_etcd: None) -> Iterator[tuple[Store, Store]]:
    """Both servers, for tests that change nothing."""
    with stores_in(tmp_path_factory.mktemp("unchanged")) as stores:
        yield stores


def both(stores: tuple[Store, Store], name: str, **fields: Any) -> Any:
    """Send a request to both. An `ID` is given by the peer URL of its member."""
    kind = getattr(rpc_pb2, f"{name}Request")
    answers = []
    for store in stores:
        given = dict(fields)
        if isinstance(given.get("ID"), str):
            given["ID"] = store.ids[given["ID"]]
        answers.append(store.call(name, kind(**given)))
    ours, theirs = answers
    assert ours == theirs, (name, fields)
    return ours


def test_adding_updating_and_removing_a_learner_gets_etcds_answers(stores: tuple[Store, Store]) -> None:
    added = both(stores, "MemberAdd", peerURLs=[LEARNER_URL], isLearner=True)
    assert (False, [LEARNER_URL], False, True) in added
    not_ready = both(stores, "MemberPromote", ID=LEARNER_URL)
    assert not_ready.text == "etcdserver: can only promote a learner member which is in sync with leader"
    both(stores, "MemberUpdate", ID=PEER_URL, peerURLs=[PEER_URL, "http://127.0.0.1:2390"])
    both(stores, "MemberRemove", ID=LEARNER_URL)
    both(stores, "MemberRemove", ID=LEARNER_URL)  # No longer found
    both(stores, "MemberList")


@pytest.mark.parametrize(
    ("name", "fields"),
    [
        ("MemberAdd", {"peerURLs": []}),
        ("MemberAdd", {"peerURLs": ["nonsense"]}),
        ("MemberAdd", {"peerURLs": ["ftp://127.0.0.1:1"]}),
        ("MemberAdd", {"peerURLs": ["http://127.0.0.1"]}),
        ("MemberAdd", {"peerURLs": ["http://127.0.0.1:1/path"]}),
        ("MemberAdd", {"peerURLs": [PEER_URL]}),
        ("MemberAdd", {"peerURLs": [PEER_URL], "isLearner": True}),
        ("MemberRemove", {"ID": 12345}),
        ("MemberRemove", {"ID": 0}),
        ("MemberUpdate", {"ID": 12345, "peerURLs": [OTHER_URL]}),
        ("MemberPromote", {"ID": 12345}),
        ("MemberPromote", {"ID": PEER_URL}),
    ],
    ids=lambda value: str(value),
)
def test_invalid_member_requests_are_refused_with_etcds_code_and_text(
    unchanged: tuple[Store, Store], name: str, fields: dict[str, Any]
) -> None:
    before = [store.learn() for store in unchanged]

    assert isinstance(both(unchanged, name, **fields), Failed)

    assert [store.learn() for store in unchanged] == before


def test_removing_the_last_voter_is_refused(stores: tuple[Store, Store]) -> None:
    """etcd 3.4 returns this text without its code, which is FailedPrecondition from 3.5 on."""
    ours, theirs = (store.call("MemberRemove", rpc_pb2.MemberRemoveRequest(ID=store.ids[PEER_URL])) for store in stores)

    assert ours.text == theirs.text == "etcdserver: re-configuration failed due to not enough started members"
    assert (ours.code, theirs.code) == ("FAILED_PRECONDITION", "UNKNOWN")


@needs("etcdctl")
def test_etcdctl_adds_and_removes_a_member(stores: tuple[Store, Store]) -> None:
    ours = stores[0]
    printed = etcdctl(ours.api.endpoint, "member", "add", "n2", "--learner", f"--peer-urls={LEARNER_URL}")
    assert printed.code == 0, printed
    members = {member.ID: member for member in ours.learn()}
    new = next(member for member in members.values() if not member.name)
    listed = ",".join(f"{member.name or 'n2'}={member.peerURLs[0]}" for member in members.values())
    assert printed.out.splitlines()[2:] == [
        'ETCD_NAME="n2"',
        f'ETCD_INITIAL_CLUSTER="{listed}"',
        f'ETCD_INITIAL_ADVERTISE_PEER_URLS="{LEARNER_URL}"',
        'ETCD_INITIAL_CLUSTER_STATE="existing"',
    ]

    printed = etcdctl(ours.api.endpoint, "member", "remove", f"{new.ID:x}")

    assert printed.code == 0, printed
    assert printed.out.startswith(f"Member {new.ID:16x} removed from cluster ")
    assert [member.name for member in ours.learn()] == ["default"]


@pytest.mark.parametrize("name", ["MemberAdd", "MemberUpdate"])
@pytest.mark.parametrize("host", ["db3..example.com", "n" * 64, "0.0.0.0", "[::]"])
def test_adding_a_member_with_an_invalid_host_name_is_refused(
    unchanged: tuple[Store, Store], name: str, host: str
) -> None:
    """etcd accepts it and then tries to connect in vain."""
    ours, _ = unchanged
    before = ours.learn()
    fields = {"ID": ours.ids[PEER_URL]} if name == "MemberUpdate" else {}

    answer = ours.call(name, getattr(rpc_pb2, f"{name}Request")(peerURLs=[f"http://{host}:2380"], **fields))

    assert answer == Failed("INVALID_ARGUMENT", "etcdserver: given member URLs are invalid")
    assert ours.learn() == before
