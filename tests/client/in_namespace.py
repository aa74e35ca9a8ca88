"""Runs the tests of behaviour a second time: in the namespace `shop/`, as a user with rights to that prefix alone.

These cases have the ID `shop`. Every `connect` in them gets the namespace and the login, so the store refuses any key
that misses the translation. CI runs a rotating share; `pytest tests/client -k shop` runs all.
"""

from __future__ import annotations

import inspect
import re
from contextlib import closing

import pytest

from raftkv.client.transport.login import Login
from raftkv.net.namespace import Namespace
from tests.state.auth.signing_in import PASSWORD, READ_WRITE, ServerWithUsers

NAMESPACE = "shop/"
USER = "shop"

MODULES = {
    *("test_etcd", "test_conveniences", "test_counters", "test_transact", "test_direct_line", "test_cancelling"),
    *("test_watch", "test_mirror", "test_freshness", "test_lease", "test_ttl_leases", "test_register"),
    *("test_lock", "test_shared_lock", "test_direct_hold", "test_election", "test_queue_members", "test_semaphore"),
    *("test_leading", "test_jobs", "test_job_queue", "test_job_orders", "test_due_jobs", "test_edits"),
    *("test_every", "test_registry", "test_drain", "test_returning_jobs", "test_endings", "test_reader_queue"),
    *("test_job_waiting", "test_job_queues", "test_deleted_jobs", "test_foreign_keys"),
}
STORES = {"endpoint", "node", "etcd"}
OUTSIDERS = {"subprocess", "etcdctl", "servers_in", "LocalCluster", "cluster", "store", "new_store"}
"""A test that uses one of these names has clients without the login, or servers without the user."""
FOR_ROOT = re.compile(r"\.(compact|hash_kv)\(|KEYS_MAX")
"""Calls that need root, and full leases, which etcd fills too slowly for another user."""

_logins: dict[str, Login] = {}
"""By endpoint. All clients share one token, because hashing a password takes longer than most tests."""


def runs_in_namespace(metafunc: pytest.Metafunc) -> bool:
    names = {*metafunc.fixturenames, *metafunc.function.__code__.co_names}
    is_of_behaviour = metafunc.module.__name__.rpartition(".")[2] in MODULES and STORES & {*metafunc.fixturenames}
    return bool(is_of_behaviour) and not names & OUTSIDERS and not FOR_ROOT.search(inspect.getsource(metafunc.function))


def add_namespace_user(endpoint: str) -> None:
    """Enable authentication, with a user who has only the namespace."""
    with closing(ServerWithUsers(endpoint)) as side:
        side.add_role(USER, (b"shop/", b"shop0", READ_WRITE))
        side.add_user(USER, USER)
        side.enable_auth()
        side.sign_in(USER)
    _logins[endpoint] = Login(USER, PASSWORD.format(name=USER), side.tokens[USER])


def enter_namespace(monkeypatch: pytest.MonkeyPatch, endpoint: str) -> None:
    """Give all new clients the namespace, and the login of a server that `add_namespace_user` has prepared."""
    login = _logins[endpoint.removeprefix("http://")]
    monkeypatch.setattr("raftkv.client.connecting.namespace_of", lambda _: Namespace(NAMESPACE.encode()))
    monkeypatch.setattr("raftkv.client.connecting.login_of", lambda *_, **__: login)


def metadata_for(endpoint: str) -> tuple[tuple[str, str], ...]:
    """Return the login for a call that bypasses the client."""
    login = _logins.get(endpoint.removeprefix("http://"))
    return (("token", login.token),) if login and login.token else ()
