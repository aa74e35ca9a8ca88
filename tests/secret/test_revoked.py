"""A revoked login is dead: also with a password, and in calls that wait.

A *login* is a file with which an application connects. A `site` is a directory with a secret, in which a test starts
members. `running` has one member that runs already.
"""

from __future__ import annotations

import http.client
import json
import ssl
from contextlib import ExitStack, closing
from queue import SimpleQueue

import grpc
import pytest

import raftkv
from raftkv.errors import AUTH_FAILED, UNKNOWN_LOGIN
from raftkv.pb import paths
from raftkv.pb.services import method_at
from tests.secret.members import Site, command
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long
ORIGIN = "https://tool.example.com"


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    """One member that also has an administrator with a password."""
    with closing(Site(tmp_path_factory.mktemp("site"))) as site:
        site.add()
        site.start_all(site.with_secret, f"--cors={ORIGIN}")
        site.as_root("user", "add", "admin:x")
        site.as_root("user", "grant-role", "admin", "root")
        yield site


class Admin:
    """A connection with a new login, whose calls have the token of the administrator."""

    def __init__(self, site, stack):
        self.site, self.login = site, site.login("shop", "--prefix=shop/")
        pem = self.login.read_bytes()
        self.channel = stack.enter_context(
            grpc.secure_channel(site.endpoints, grpc.ssl_channel_credentials(*[pem] * 3))
        )
        self.token = ""
        self.token = self.start(paths.AUTHENTICATE, name="admin", password="x").result().token
        self.requests = SimpleQueue()
        stack.callback(self.requests.put, None)

    def start(self, path, **fields):
        """Return the future of a call, or the responses of a stream, which takes further `requests`."""
        method = method_at(path)
        codec = path, method.request_type.SerializeToString, method.response_type.FromString
        request, options = method.request_type(**fields), {"metadata": [("token", self.token)], "timeout": WAIT_S}
        if method.client_streaming:
            self.requests.put(request)
            return self.channel.stream_stream(*codec)(iter(self.requests.get, None), **options)
        if method.server_streaming:
            return self.channel.unary_stream(*codec)(request, **options)
        return self.channel.unary_unary(*codec).future(request, **options)

    def post(self, **headers):
        context = ssl.create_default_context(cafile=self.login)
        context.load_cert_chain(self.login)
        with closing(http.client.HTTPSConnection(self.site.endpoints, context=context, timeout=WAIT_S)) as connection:
            connection.request("POST", "/v3/kv/range", json.dumps({"key": "cGF5"}), headers)
            return connection.getresponse().status

    def revoke(self):
        self.site.as_root("login", "revoke", self.login.stem)


@pytest.fixture
def admins(running):
    """Two connections with the same user. Tests revoke the login of the first."""
    with ExitStack() as stack:
        yield Admin(running, stack), Admin(running, stack)


def test_a_password_works_beside_a_valid_login_and_not_beside_a_revoked_one(admins):
    leaked, valid = admins
    leaked.revoke()

    for path, fields in ((paths.RANGE, {"key": b"pay"}), (paths.PUT, {"key": b"pay"}), (paths.USER_LIST, {})):
        assert leaked.start(path, **fields).exception().details() == UNKNOWN_LOGIN
        assert valid.start(path, **fields).exception() is None
    for password in ("x", "a wrong guess"):
        assert leaked.start(paths.AUTHENTICATE, name="admin", password=password).exception().details() == AUTH_FAILED
    for origin in ({}, {"Origin": ORIGIN}):
        assert [one.post(Authorization=one.token, **origin) for one in admins] == [401, 200]
    assert valid.post(Origin=ORIGIN) == 400
    refused, served = (command("--login", one.login, "--user=admin:x", "get", "pay") for one in admins)
    assert ("it was revoked" in refused.stderr, served.returncode) == (True, 0)


def test_a_revocation_ends_the_open_streams_and_waits_of_a_password_but_not_those_of_another_login(running, admins):
    leaked = admins[0]
    with running.root() as root, ExitStack() as stack:
        batcher = stack.enter_context(raftkv.connect(login=leaked.login, user="admin", password="x", timeout=1))
        batcher.put("pay/roll", "0")
        holder = leaked.start(paths.LOCK, name=b"pay/lock").result()
        leaked.start(paths.CAMPAIGN, name=b"pay/boss").result()
        observing = leaked.start(paths.OBSERVE, name=b"pay/boss")
        watches = [one.start(paths.WATCH, create_request={"key": b"pay/roll"}) for one in admins]
        assert (next(observing).kv.key != b"", [next(one).created for one in watches]) == (True, [True, True])
        locks, jobs = [], []
        for count, one in enumerate(admins, 2):
            locks.append(one.start(paths.LOCK, name=b"pay/lock"))
            jobs.append(one.start(paths.WAIT_FOR_JOBS, prefix=b"pay/jobs/", wait_ms=60_000))
            wait_for(lambda count=count: len(list(root.range(prefix="pay/lock/"))) == count)

        leaked.revoke()
        root.put("pay/roll", "1")

        assert [next(one).canceled for one in watches] == [True, False]
        assert [one.exception().details() for one in (locks[0], jobs[0], observing)] == [UNKNOWN_LOGIN] * 3
        with pytest.raises(raftkv.RequestError):
            batcher.put("pay/roll", "2")
        assert (root.get("pay/roll").text, locks[1].done(), jobs[1].done()) == ("1", False, False)
        for item in sorted(root.range(prefix="pay/lock/"), key=lambda item: item.create_revision)[:-1]:
            root.delete(item.key)
        assert locks[1].result().key != holder.key
