"""A cluster moves to a secret, and from one secret to the next, without losing data.

The *secret* is a line of text from which members derive their certificates, and a *login* is a file with which an
application connects. A `site` is a directory with a secret, in which a test starts members.
"""

from __future__ import annotations

import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from threading import Event

import pytest

import raftkv
from raftkv.net.secret import Secret
from tests.certificate_files import Authority
from tests.secret.members import command, succeeded, succeeds
from tests.support import PROGRAM_S, WAIT_S, free_port, wait_for

pytestmark = pytest.mark.long


@contextmanager
def writing(kv):
    """Put numbered keys during the block, and yield the list of those that were acknowledged. None may fail."""
    written, is_over = [], Event()

    def write():
        for number in count():
            kv.put(key := f"shop/n/{number:06}", "", timeout=PROGRAM_S)
            written.append(key.encode())
            if is_over.wait(0.02):
                return

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield written
        finally:
            is_over.set()
    writer.result()


def restart_one_by_one(site, flags_of):
    for member in site.members:
        member.stop()
        member.start(site.initial_cluster, *flags_of(member)).wait()


def restart_a_majority_first(site, flags_of):
    for group in (site.members[:2], site.members[2:]):
        for member in group:
            member.stop()
            member.start(site.initial_cluster, *flags_of(member))
        for member in group:
            member.wait()


def test_an_open_cluster_moves_to_a_secret_while_its_clients_change_to_logins(site):
    site.add(3)
    site.start_all()
    ports = {member.name: free_port() for member in site.members}
    secure = ",".join(f"https://127.0.0.1:{port}" for port in ports.values())

    def with_both_ports(member):
        own = f"https://127.0.0.1:{ports[member.name]}"
        urls = f"--listen-client-urls=http://0.0.0.0:{member.client_port},{own}", f"--advertise-client-urls={own}"
        return site.with_secret, "--insecure", *urls

    with raftkv.connect(site.endpoints) as old, writing(old) as written:
        restart_a_majority_first(site, with_both_ports)
        login = succeeds(site.with_secret, f"--endpoints={secure}", "login", "create", "shop", "--prefix=shop/")
    with raftkv.connect(login=login.encode()) as kv, kv.lock("shop/lock", ttl=60) as lock:
        restart_one_by_one(
            site, lambda one: (site.with_secret, f"--listen-client-urls=https://127.0.0.1:{ports[one.name]}")
        )

        assert [item.key for item in kv.range(prefix="shop/n/")] == written
        assert kv.exists(lock.key)
        wait_for(lambda: not succeeded(lambda: kv.get("other")), "authentication")


def test_a_member_that_gets_the_secret_alone_says_what_its_peers_lack(site):
    first, *_ = site.add(3)
    site.start_all()
    first.stop()

    first.start(site.initial_cluster, site.with_secret).wait("waiting for a leader")

    assert "it does not use TLS, so it has neither --secret-file nor" in first.log


@pytest.mark.parametrize("others_have_secret", [False, True])
def test_a_member_is_forced_only_after_the_members_without_its_secret_have_stopped(site, others_have_secret):
    first, *others = site.add(3)
    site.start_all(*[site.with_secret] * others_have_secret)
    first.stop()
    flags, secret = (site.initial_cluster, "--force-new-cluster"), Secret.create().text

    refusal = command(*first.flags(*flags), RAFTKV_SECRET=secret).stderr

    assert "might still run, with another secret" in refusal
    for member in others:
        member.stop()
    first.start(*flags, RAFTKV_SECRET=secret).wait()


def test_a_cluster_with_own_certificates_and_passwords_moves_and_an_emptied_member_still_returns(site):
    members, ca = site.add(3), Authority(site.directory / "ca")
    cert, key = ca.issue("node", hosts=["127.0.0.1"])
    listed = site.initial_cluster.replace("http://", "https://")

    def urls(member):
        return listed, f"--listen-peer-urls=https://127.0.0.1:{member.peer_port}"

    for member in members:
        member.start(
            *urls(member), f"--peer-cert-file={cert}", f"--peer-key-file={key}", f"--peer-trusted-ca-file={ca.file}"
        )
    for member in members:
        member.wait()
    for words in (("put", "a", "1"), ("user", "add", "root:x"), ("auth", "enable")):
        succeeds(f"--endpoints={site.endpoints}", *words)

    restart_a_majority_first(site, lambda member: (*urls(member), site.with_secret))
    members[0].stop(kill=True)
    shutil.rmtree(members[0].data)
    members[0].start(*urls(members[0]), site.with_secret).wait()

    login = site.login("nobody", "--prefix=other/")
    with raftkv.connect(members[0].endpoint, login=login, user="root", password="x", timeout=WAIT_S) as kv:
        assert kv.get("a").text == "1"


def test_a_cluster_leaves_its_secret_through_an_administrator_with_a_password(site):
    (member,) = site.add()
    site.start_all(site.with_secret)
    for words in (("put", "a", "1"), ("user", "add", "admin:x"), ("user", "grant-role", "admin", "root")):
        site.as_root(*words)
    member.stop()

    member.start("--insecure").wait()
    succeeds(f"--endpoints={member.endpoint}", "--user=admin:x", "auth", "disable")

    assert succeeds(f"--endpoints={member.endpoint}", "get", "a") == "a\n1\n"


def test_a_rotation_keeps_a_running_client_and_its_lock_and_ends_the_old_secret(site):
    site.add(3)
    site.start_all(site.with_secret)
    login = site.login("shop", "--prefix=shop/")
    old_login, old_secret = login.read_bytes(), site.secret.text
    with raftkv.connect(login=login) as kv, kv.lock("shop/lock", ttl=60) as lock:
        with writing(kv) as written:
            succeeds("secret", "add", site.secret_file)
            restart_one_by_one(site, lambda _: [site.with_secret])
            site.login("shop", "--prefix=shop/").replace(login)
            succeeds("secret", "retire", site.secret_file)
            restart_one_by_one(site, lambda _: [site.with_secret])

        assert ([item.key for item in kv.range(prefix="shop/n/")], kv.exists(lock.key)) == (written, True)
        assert succeeded(lambda: kv.put("shop/last", ""))
    with raftkv.connect(login=old_login, timeout=1) as kv, pytest.raises(raftkv.Unreachable, match="another secret"):
        kv.get("shop/last")
    assert "another secret" in command(f"--endpoints={site.endpoints}", "get", "a", RAFTKV_SECRET=old_secret).stderr
