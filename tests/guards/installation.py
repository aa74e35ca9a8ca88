"""A cluster with users, of whom some lose their rights while one member does not notice."""

from __future__ import annotations

import shutil
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

import grpc

from raftkv.cli.main import run
from raftkv.lab.cluster import LocalCluster
from raftkv.pb import auth_pb2, paths
from tests.certificate_files import Authority
from tests.guards.routes import METHODS, by_grpc
from tests.server.grpc_api import OPTIONS
from tests.support import wait_for

SECRET = "s3cr3t"
"""Part of a value, a key, a user's name and a role's name, which are all written after the users have changed."""
KEY, LEASE = b"root/7", 7
AUTH = "/etcdserverpb.Auth/"
FORMER_ADMINISTRATORS = ("deleted", "new-password", "revoked-role")


@dataclass(frozen=True)
class Login:
    """A token, and the common name of a certificate. `is_signed_in`: the cluster still knows the user."""

    token: str = ""
    common_name: str = "nobody"
    is_signed_in: bool = False


class Installation:
    """With `is_signed`, members sign their tokens, and clients have certificates. `member` is the one under test."""

    def __init__(self, cluster, authority, stack):
        self.cluster = cluster
        self.is_signed = authority is not None
        self.logins = {}
        self.root = Login()
        self.index_before_secrets = 0
        self.leader = cluster.up()
        self.member = next(name for name in reversed(cluster.names) if name != self.leader)
        self._authority = authority
        self._stack = stack
        self._channels = {}

    def channel(self, name, login):
        """A connected channel to a member."""
        key = (name, login.common_name if self.is_signed else "")
        if key not in self._channels:
            endpoint = self.cluster.endpoint(name).removeprefix("https://")
            if self.is_signed:
                certificate, secret = (path.read_bytes() for path in self._authority.issue(login.common_name))
                credentials = grpc.ssl_channel_credentials(self._authority.file.read_bytes(), secret, certificate)
                channel = grpc.secure_channel(endpoint, credentials, options=OPTIONS)
            else:
                channel = grpc.insecure_channel(endpoint, options=OPTIONS)
            self._channels[key] = self._stack.enter_context(channel)
            grpc.channel_ready_future(channel).result(timeout=60)
        return self._channels[key]

    def disconnect(self):
        """Use new connections from now on."""
        self._channels = {}

    def call(self, path, request, *, at):
        """Call as root until the member is available, and return the `Result`."""
        results = []

        def is_answered():
            results.append(by_grpc(self.channel(at, self.root), path, request, self.root.token)())
            return results[-1].code not in ("UNAVAILABLE", "RESOURCE_EXHAUSTED")

        wait_for(is_answered, f"a response to {path}")
        return results[-1]

    def do(self, path, **fields):
        """Call as root at the first leader, and return the last response."""
        result = self.call(path, METHODS[path].request_type(**fields), at=self.leader)
        assert not result.error, (path, result)
        return result.responses[-1]

    def enable_authentication(self):
        self.do(paths.LEASE_GRANT, ID=LEASE, TTL=3600)
        self.do(paths.PUT, key=KEY, value=b"old", lease=LEASE)
        self.do(AUTH + "RoleAdd", name="bob")
        permission = auth_pb2.Permission(key=b"bob/", range_end=b"bob0", permType=auth_pb2.Permission.READWRITE)
        self.do(AUTH + "RoleGrantPermission", name="bob", perm=permission)
        for user in ("root", "bob", *FORMER_ADMINISTRATORS):
            self.do(AUTH + "UserAdd", name=user, password="first")
            self.do(AUTH + "UserGrantRole", user=user, role="bob" if user == "bob" else "root")
        self.do(AUTH + "AuthEnable")
        self.root = self.log_in("root")

    def log_in(self, user):
        token = self.do(paths.AUTHENTICATE, name=user, password="first").token
        return Login(token, is_signed_in=user in ("bob", "revoked-role"))

    def log_in_others(self):
        self.logins = {"nobody": Login(), "unknown token": Login("x" * 32)}
        self.logins |= {user: self.log_in(user) for user in ("bob", *FORMER_ADMINISTRATORS)}
        if self.is_signed:
            self.logins["certificate of deleted"] = Login(common_name="deleted")
            self.logins["certificate of revoked-role"] = Login(common_name="revoked-role", is_signed_in=True)

    def take_rights_away(self):
        self.do(AUTH + "UserDelete", name="deleted")
        self.do(AUTH + "UserChangePassword", name="new-password", password="second")
        self.do(AUTH + "UserRevokeRole", name="revoked-role", role="root")
        self.write_secrets()

    def write_secrets(self):
        self.index_before_secrets = self.do(paths.STATUS).raftIndex
        self.do(paths.PUT, key=KEY, value=SECRET.encode(), lease=LEASE)
        self.do(paths.PUT, key=b"root/" + SECRET.encode(), lease=LEASE)
        self.do(AUTH + "UserAdd", name=SECRET, options=auth_pb2.UserAddOptions(no_password=True))
        self.do(AUTH + "RoleAdd", name=SECRET)

    def fingerprint(self):
        """All that an intruder could change."""
        return (
            self.do(paths.RANGE, key=KEY, revision=2).header.revision,
            self.do(AUTH + "AuthStatus").authRevision,
            self.do(paths.LEASE_LEASES).leases,
            self.do(paths.ALARM).alarms,
            self.do(paths.SETTINGS_GET).settings,
            sorted(self.cluster.directory.glob("intruder/*")),
        )

    def peer_urls(self):
        return {url for one in self.do(paths.MEMBER_LIST, linearizable=True).members for url in one.peerURLs}

    def save_snapshot(self):
        result = self.call(paths.SNAPSHOT, b"", at=self.leader)
        saved = self.cluster.directory / "saved.db"
        saved.write_bytes(b"".join(one.blob for one in result.responses))
        return saved

    def restore(self, saved):
        """Kill all members, and replace their data."""
        cluster = self.cluster
        cluster.kill(*cluster.names)
        members = ",".join(f"{name}={cluster.peer_url(name)}" for name in cluster.names)
        for name in cluster.names:
            shutil.rmtree(cluster.data_path(name))
            flags = ["--name", name, "--data-dir", str(cluster.data_path(name)), "--initial-cluster", members]
            flags += ["--initial-cluster-token", cluster.state.token]
            flags += ["--initial-advertise-peer-urls", cluster.peer_url(name)]
            assert run(["snapshot", "restore", str(saved), *flags]) == 0
        self.disconnect()


@contextmanager
def installed(directory, *, is_signed=False, nodes=3, flags=()):
    """Yield a running `Installation` without users."""
    flags = ["--enable-drills", *flags]
    if is_signed:
        (directory / "secret").write_bytes(b"s" * 32)
        flags += ["--client-cert-auth", "--auth-token", f"jwt,sign-method=HS256,priv-key={directory}/secret,ttl=1h"]
    with ExitStack() as stack:
        cluster = stack.enter_context(LocalCluster.temporary(nodes=nodes, tls=is_signed, flags=flags, parent=directory))
        (cluster.directory / "intruder").mkdir()
        authority = None
        if is_signed:  # The cluster has discarded the key of its own authority.
            authority = Authority(cluster.certificates.directory)
            authority.issue("server", hosts=["127.0.0.1"])
            authority.issue("client")
        yield Installation(cluster, authority, stack)
