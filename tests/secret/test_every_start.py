"""A member with a secret is never open: each way to start it, with each caller that has no rights, at each port.

The *secret* is a line of text from which members derive their certificates, and a *login* is a file with which an
application connects. A `site` is a directory with a secret, in which a test starts members. `running` has one member
that runs already.
"""

from __future__ import annotations

import shutil
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException, HTTPSConnection

import pytest

import raftkv
from raftkv.errors import RequestError
from raftkv.net.caller import Caller, Timeouts
from raftkv.net.client_tls import ClientTls
from raftkv.net.secret import Secret
from raftkv.net.secret_certificates import login_pem, root_tls
from raftkv.pb import paths
from raftkv.pb.services import methods
from tests.secret.members import succeeds
from tests.support import WAIT_S, free_port, wait_for

pytestmark = pytest.mark.long

CLIENT_CALLS = {
    paths.RANGE: {"key": b"shop/a", "serializable": True},
    paths.PUT: {"key": b"intruder"},
    paths.MEMBER_LIST: {},
    paths.USER_ADD: {"name": "intruder", "options": {"no_password": True}},
}
PEER_CALLS = {paths.MEMBER_LIST: {}, paths.NODE_REPORT: {}, "/raftkv.peer.Peer/Meet": {}}
PAUSE_S = 0.05
ATTEMPT_S = 5.0


def strangers(secret):
    """The TLS settings of callers without rights. Those that need not trust the member do not check it."""
    _, foreign, _ = root_tls(Secret.create()).pem
    return {
        "plain": None,
        "no certificate": ClientTls(is_verifying=False),
        "root of another secret": ClientTls(cert=foreign, key=foreign, is_verifying=False),
        "a login without a user": ClientTls.of_login(login_pem(secret, "gone.0123456789abcdef", ()), "login"),
    }


def by_grpc(port, tls, path, fields):
    endpoint = f"{'https' if tls else 'http'}://127.0.0.1:{port}"
    request = request_for(path, fields)
    with Caller([endpoint], Timeouts(call_s=ATTEMPT_S, dial_s=ATTEMPT_S), tls=tls) as caller:
        try:
            caller.call_at(endpoint, path, request, ATTEMPT_S)
        except RequestError as error:
            return "closed" if "connection refused" in error.message else "refused"
    return "answered"


def request_for(path, fields):
    service, name = path.split("/")[1:]
    return methods()[service][name].request_type(**fields)


def by_json(port, tls):
    context = {} if tls is None else {"context": tls.context("http/1.1")}
    connection = (HTTPSConnection if tls else HTTPConnection)("127.0.0.1", port, timeout=ATTEMPT_S, **context)
    try:
        connection.request("POST", "/v3/kv/range", '{"key": "c2hvcC9h", "serializable": true}')
        return "answered" if connection.getresponse().status == 200 else "refused"
    except (OSError, HTTPException) as error:
        return "closed" if isinstance(error, ConnectionRefusedError) else "refused"
    finally:
        connection.close()


@contextmanager
def tried_by_strangers(member, secret, metrics_port):
    """Try all ports from before they open. At the end, each attempt has been refused at an open port."""
    attempts = {}
    for who, tls in strangers(secret).items():
        for port, calls in ((member.client_port, CLIENT_CALLS), (member.peer_port, PEER_CALLS)):
            attempts |= {(who, port, path): (by_grpc, port, tls, path, fields) for path, fields in calls.items()}
        attempts |= {(who, port, "JSON"): (by_json, port, tls) for port in (member.client_port, metrics_port)}
    # Only this caller passes the handshake, so each of its calls has a thread, and waits at the member.
    groups = [[key] for key in attempts if key[0] == "a login without a user" and key[1] == member.client_port]
    groups.append([key for key in attempts if [key] not in groups])
    seen, is_over = Counter(), threading.Event()

    def keep_trying(keys):
        while not is_over.wait(PAUSE_S):
            for key in keys:
                attempt, *arguments = attempts[key]
                seen[key, attempt(*arguments)] += 1

    with ThreadPoolExecutor(len(groups)) as pool:
        trying = [pool.submit(keep_trying, keys) for keys in groups]
        try:
            yield seen
            wait_for(
                lambda: (
                    all(seen[key, "refused"] or seen[key, "answered"] for key in attempts)
                    or any(one.done() for one in trying)
                )
            )
        finally:
            is_over.set()
    for one in trying:
        one.result()
    assert [key for key, result in seen if result == "answered"] == []


def first_start(site):
    return site.add()[0], ()


def open_store(site):
    (member,) = site.add()
    member.start().wait()
    with raftkv.connect(member.endpoint) as kv:
        kv.put("shop/a", "1")
    member.stop()
    return member, ()


def closed_store(site, count=1):
    site.add(count)
    site.start_all(site.with_secret)
    with site.root() as kv:
        kv.put("shop/a", "1")


def restart_after_a_crash(site):
    closed_store(site)
    site.members[0].stop(kill=True)
    return site.members[0], ()


def join(site):
    closed_store(site)
    return site.add()[0], (f"--join=http://{site.members[0].endpoint}",)


def join_at_a_peer_port(site):
    closed_store(site)
    return site.add()[0], (f"--join={site.members[0].peer_url}",)


def rebuild(site):
    closed_store(site, 3)
    site.members[2].stop(kill=True)
    shutil.rmtree(site.members[2].data)
    return site.members[2], (site.initial_cluster,)


def restore_of_an_open_store(site):
    member, _ = open_store(site)
    file, own = member.data.rename(site.directory / "old") / "state/data.mdb", member.peer_url
    flags = (f"--name={member.name}", f"--data-dir={member.data}", f"--initial-advertise-peer-urls={own}")
    succeeds("snapshot", "restore", file, "--skip-hash-check", *flags)
    return member, ()


def force_of_an_open_store(site):
    return open_store(site)[0], ("--force-new-cluster",)


def new_secret(site):
    member, _ = restart_after_a_crash(site)
    site.secret_file.write_text(Secret.create().text)
    return member, ()


@pytest.mark.parametrize(
    "prepare",
    [
        *(first_start, open_store, restart_after_a_crash, join, join_at_a_peer_port, rebuild),
        *(restore_of_an_open_store, force_of_an_open_store, new_secret),
    ],
    ids=lambda prepare: prepare.__name__,
)
def test_a_starting_member_answers_no_caller_without_rights(site, prepare):
    member, flags = prepare(site)
    metrics_port = free_port()

    with tried_by_strangers(member, site.secret, metrics_port):
        member.start(site.with_secret, f"--listen-metrics-urls=http://127.0.0.1:{metrics_port}", *flags).wait()

    with site.root(member.endpoint) as kv:
        assert [item.key for item in kv.range(prefix="", timeout=WAIT_S)] == [b"shop/a"] * (prepare is not first_start)


def test_a_member_that_cannot_turn_authentication_on_yet_answers_only_the_secret(site):
    first, *others = site.add(3)
    site.start_all()
    with raftkv.connect(first.endpoint) as kv:
        kv.put("shop/a", "1")
    for member in (first, *others):
        member.stop()
    metrics_port = free_port()

    with tried_by_strangers(first, site.secret, metrics_port):
        first.start(site.with_secret, f"--listen-metrics-urls=http://127.0.0.1:{metrics_port}").wait(
            "listening for clients"
        )

    assert by_grpc(first.client_port, root_tls(site.secret), paths.RANGE, CLIENT_CALLS[paths.RANGE]) == "answered"


def test_a_valid_login_is_no_peer_even_with_the_role_root(running):
    login = ClientTls.of_login(running.login("admin", "--role=root"), "login")
    port = running.members[0].peer_port

    assert {by_grpc(port, login, path, fields) for path, fields in PEER_CALLS.items()} == {"refused"}
    assert {by_grpc(port, root_tls(running.secret), path, fields) for path, fields in PEER_CALLS.items()} == {
        "answered"
    }
