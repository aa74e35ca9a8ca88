"""`raftkv user`, `role` and `auth` compared with etcdctl, each on its own real etcd: equal output, equal exit codes.

`role get root` is left out: its output is that of etcdctl 3.5, while 3.4 prints nothing.

`etcd_pair` has one empty etcd for each tool.
"""

from __future__ import annotations

import re

import pytest

from tests.cli.conftest import Command, Etcd, etcdctl
from tests.cli.etcdctl.test_differential import identifiers, normalised

pytestmark = pytest.mark.long

ROOT = ["--user", "root:secret"]

# A script in which each line changes what the next one reads: (arguments, stdin)
SCRIPT: list[tuple[list[str], bytes]] = [
    (["user", "add", "root:secret"], b""),
    (["user", "add", "bob", "--interactive=false"], b"secret\n"),
    (["user", "add", "cyd", "--no-password"], b""),
    (["user", "add", "dan:secret", "-w", "json"], b""),
    (["role", "add", "readers"], b""),
    (["role", "add", "all", "-w", "json"], b""),
    (["role", "grant-permission", "readers", "read", "config/", "--prefix"], b""),
    (["role", "grant-permission", "readers", "READ", "a"], b""),
    (["role", "grant-permission", "readers", "write", "b", "c"], b""),
    (["role", "grant-permission", "readers", "readwrite", "x", "--from-key"], b""),
    (["role", "grant-permission", "all", "readwrite", "", "--prefix"], b""),
    (["role", "get", "readers"], b""),
    (["role", "get", "all"], b""),
    (["role", "get", "readers", "-w", "json"], b""),
    (["role", "list"], b""),
    (["role", "list", "-w", "json"], b""),
    (["user", "grant-role", "bob", "readers"], b""),
    (["user", "grant-role", "bob", "all"], b""),
    (["user", "get", "bob"], b""),
    (["user", "get", "cyd"], b""),
    (["user", "get", "bob", "--detail"], b""),
    (["user", "get", "bob", "-w", "json"], b""),
    (["user", "list"], b""),
    (["auth", "enable"], b""),
    ([*ROOT, "role", "list"], b""),
    ([*ROOT, "user", "get", "root"], b""),
    ([*ROOT, "role", "revoke-permission", "readers", "a"], b""),
    ([*ROOT, "role", "revoke-permission", "readers", "b", "c"], b""),
    ([*ROOT, "role", "revoke-permission", "readers", "config/", "--prefix"], b""),
    ([*ROOT, "role", "revoke-permission", "readers", "x", "--from-key"], b""),
    ([*ROOT, "role", "get", "readers"], b""),
    (["--user", "bob", "--password", "secret", "put", "a", "b"], b""),
    (["--user", "bob:secret", "get", "a"], b""),
    ([*ROOT, "user", "revoke-role", "bob", "readers"], b""),
    ([*ROOT, "user", "passwd", "bob", "--interactive=false"], b"other\n"),
    ([*ROOT, "user", "delete", "bob"], b""),
    ([*ROOT, "role", "delete", "all"], b""),
    ([*ROOT, "auth", "disable"], b""),
]

# Both refuse these with the same exit code and the same last line on stderr.
REFUSALS: list[list[str]] = [
    ["user", "add"],
    ["user", "add", ":secret"],
    ["user", "add", "root:secret"],
    ["user", "delete"],
    ["user", "delete", "nobody"],
    ["user", "get", "nobody"],
    ["user", "list", "word"],
    ["user", "grant-role", "root"],
    ["user", "grant-role", "nobody", "root"],
    ["user", "grant-role", "root", "nothing"],
    ["user", "revoke-role", "root"],
    ["user", "revoke-role", "root", "nothing"],
    ["user", "passwd"],
    ["role", "add"],
    ["role", "delete", "nothing"],
    ["role", "get", "nothing"],
    ["role", "list", "word"],
    ["role", "grant-permission", "r", "read"],
    ["role", "grant-permission", "nothing", "read", "a"],
    ["role", "grant-permission", "r", "read", "a", "b", "--prefix"],
    ["role", "grant-permission", "r", "read", "a", "b", "--from-key"],
    ["role", "revoke-permission", "r", "a", "--from-key", "--prefix"],
    ["role", "revoke-permission", "r"],
    ["role", "revoke-permission", "r", "a"],
    ["auth", "enable", "word"],
    ["auth", "disable", "word"],
]
WRONG_LOGINS: list[list[str]] = [["--user", "root:wrong", "get", "a"], ["--user", "nobody:secret", "user", "list"]]
"""etcdctl reports these as a failed connection, with its own exit code."""
SIGNED_OUT: list[list[str]] = [
    ["get", "a"],
    ["put", "a", "b"],
    ["--user", "bob:secret", "get", "a"],
    ["--user", "bob:secret", "user", "list"],
    [*ROOT, "user", "delete", "root"],
]


def test_user_and_role_changes_print_the_same_as_with_etcdctl(etcd_pair: tuple[Etcd, Etcd], raftkv: Command) -> None:
    theirs, ours = etcd_pair
    for server in etcd_pair:
        identifiers(server)  # While authentication is still disabled.
    for arguments, stdin in SCRIPT:
        expected = etcdctl("--endpoints", theirs.endpoint, *arguments, stdin=stdin)
        found = raftkv("--endpoints", ours.endpoint, *arguments, stdin=stdin)
        assert (found.code, normalised(found, ours)) == (expected.code, normalised(expected, theirs)), arguments
        assert expected.code == 0, (arguments, expected)


def test_refused_user_and_role_changes_print_the_same_as_with_etcdctl(
    etcd_pair: tuple[Etcd, Etcd], raftkv: Command
) -> None:
    server = etcd_pair[0].endpoint
    for arguments in (["user", "add", "root:secret"], ["user", "add", "bob:secret"], ["role", "add", "r"]):
        assert etcdctl("--endpoints", server, *arguments).code == 0
    different = [one for one in REFUSALS if _refused(etcdctl, server, one) != _refused(raftkv, server, one)]
    assert etcdctl("--endpoints", server, "auth", "enable").code == 0
    different += [one for one in SIGNED_OUT if _refused(etcdctl, server, one) != _refused(raftkv, server, one)]
    for one in WRONG_LOGINS:
        assert _refused(etcdctl, server, one)[1] == _refused(raftkv, server, one)[1]
    assert not different, [(_refused(etcdctl, server, one), _refused(raftkv, server, one)) for one in different]


def _refused(run: Command, server: str, arguments: list[str]) -> tuple[int, bytes]:
    """The exit code and the last line, without the log line that etcdctl may print before."""
    done = run("--endpoints", server, "--dial-timeout=30s", *arguments)  # This also limits etcdctl's login.
    assert done.code != 0, (arguments, done)
    return done.code, re.sub(rb"^.*desc = ", b"", done.err.splitlines()[-1])
