"""--namespace: every command either follows it or refuses it.

docs/glossary.md explains *namespace*.
"""

from __future__ import annotations

import json
import re
import shlex
import uuid

import pytest

from raftkv import connect
from raftkv.cli.exits import Exit
from raftkv.cli.namespaces import NAMESPACE_COMMANDS
from raftkv.client.coordination.signatures import this_process
from raftkv.client.scheduling.periods import RunState
from tests.client.in_namespace import USER, add_namespace_user
from tests.docs.cli import all_commands
from tests.server.process import servers_in
from tests.state.auth.signing_in import PASSWORD
from tests.support import WAIT_S, wait_for


@pytest.fixture(scope="module")
def kv(tmp_path_factory):
    with (
        servers_in(tmp_path_factory.mktemp("namespaces")) as servers,
        connect(servers.start().ready().endpoint, timeout=WAIT_S) as kv,
    ):
        yield kv


@pytest.fixture
def name():
    return uuid.uuid4().hex


@pytest.fixture
def whole(raftkv, kv, monkeypatch):
    """Runs a command that must succeed, and returns all that it has printed."""
    monkeypatch.setenv("RAFTKV_ENDPOINTS", kv.endpoints[0])

    def run(*words, stdin=b""):
        done = raftkv(*words, stdin=stdin)
        assert done.code == 0, done
        return (done.out + done.err).decode()

    return run


@pytest.fixture
def shop(whole, kv, name):
    """Like `whole`, in a namespace. The keys around it must stay as they are."""
    neighbours = ["a", "b", f"{name}ping/a", f"{name}.", f"{name}0"]
    kv.put_many(dict.fromkeys(neighbours, "outside"))
    before = kv.get_many(neighbours)
    yield lambda *words, stdin=b"": whole("--namespace", f"{name}/", *words, stdin=stdin)
    assert kv.get_many(neighbours) == before


def test_every_other_command_refuses_a_namespace_before_it_runs(raftkv, monkeypatch):
    names = [ctx.command_path.removeprefix("raftkv ") for ctx in all_commands()]
    others = [
        ctx
        for ctx, name in zip(all_commands(), names, strict=True)
        if not {name, name.split()[0]} & {*NAMESPACE_COMMANDS}
    ]
    for ctx in others:
        monkeypatch.setattr(ctx.command, "callback", lambda **_: pytest.fail("the command has run"))
        for parameter in ctx.command.params:
            monkeypatch.setattr(parameter, "required", False)

    for ctx in others:
        words = ctx.command_path.split()[1:]
        before, after = raftkv("--namespace", "shop/", *words), raftkv(*words, "--namespace", "shop/")

        assert b"cannot be limited to a namespace" in before.err, ctx.command_path
        assert (before.code, after.code, b"--namespace" in after.err) == (Exit.USAGE, Exit.USAGE, True)
    assert {"raftkv backup run", "raftkv snapshot save", "raftkv serve"} <= {ctx.command_path for ctx in others}


@pytest.mark.parametrize(("value", "advice"), [("shop", b"use 'shop/'"), ("", b"such as 'shop/'")])
def test_a_namespace_without_a_slash_is_refused(raftkv, dead_endpoint, value, advice):
    done = raftkv("--endpoints", dead_endpoint, "del", "--prefix", "", "--namespace", value)

    assert (done.code, advice in done.err) == (Exit.USAGE, True)


@pytest.mark.long
def test_no_environment_variable_sets_the_namespace_of_a_command(whole, kv, name, monkeypatch):
    monkeypatch.setenv("RAFTKV_NAMESPACE", "production/")
    monkeypatch.setenv("ETCDCTL_NAMESPACE", "production")

    whole("put", name, "1")

    assert name in kv


@pytest.mark.long
def test_commands_on_keys_see_only_the_namespace(shop, kv, name):
    shop("put", "a", "1")
    revision = kv.get(f"{name}/a").mod_revision
    shop("txn", stdin=b'value("a") = "1"\n\nput a 2\nput b 3\n\n\n')

    assert shop("get", "--prefix", "") == shop("get", "--from-key", "a") == "a\n2\nb\n3\n"
    assert "outside" not in shop("history", "a") + shop("history", "--prefix", "")
    assert "ping" not in shop("ls")
    shop("revert", "a", str(revision))
    assert shop("del", "--prefix", "", "--prev-kv") == "2\na\n1\nb\n3\n"
    shop("revert", "--prefix", "", str(revision), "--yes")
    assert [(item.name, item.text) for item in kv.range(prefix=f"{name}/")] == [(f"{name}/a", "1")]


@pytest.mark.long
def test_the_printed_undo_of_an_import_names_the_namespace(shop, whole, kv, name):
    shop("put", "c/a", "1")
    exported = shop("export").splitlines()[0]
    shop("put", "c/a", "2")
    shop("put", "c/b", "3")

    printed = shop("import", "-", "--prefix", "c/", "--prune", stdin=exported.encode())
    assert shop("get", "--prefix", "") == "c/a\n1\n"
    whole(*shlex.split(re.search(r"raftkv (.*revert.*)", printed)[1]), "--yes")

    assert shop("get", "--prefix", "") == "c/a\n2\nc/b\n3\n"


@pytest.mark.long
@pytest.mark.parametrize(
    ("words", "suggested"),
    [
        ("import - --format json --prefix c/ --prune", "del --prefix"),
        ("queue count mails", "queue count"),
    ],
)
def test_a_suggested_command_names_the_namespace(raftkv, kv, name, words, suggested):
    done = raftkv("--endpoints", kv.endpoints[0], "--namespace", f"{name}/", *words.split(), stdin=b"{}")

    assert f"raftkv --namespace {name}/ {suggested}" in done.err.decode()


@pytest.mark.long
def test_the_command_lock_holds_the_lock_of_the_namespace(shop):
    assert shop("lock", "deploy", "--", "sh", "-c", "echo $ETCD_LOCK_KEY").startswith("deploy/")


@pytest.mark.long
def test_a_lease_with_keys_outside_is_never_revoked_from_a_namespace(shop, raftkv, kv, name):
    with kv.lease(600) as lease:
        kv.put_many({f"{name}/lock/{lease.id:x}": "", f"{name}-outside": ""}, lease=lease)

        assert "keys([lock/" in shop("lease", "timetolive", f"{lease.id:x}", "--keys")
        refused = raftkv("--namespace", f"{name}/", "lease", "revoke", f"{lease.id:x}")
        shop("locks", "release", "lock")

        assert b"revoke it without --namespace" in refused.err
        assert [item.name for item in kv.range(prefix=name) if item.lease] == [f"{name}-outside"]
    assert "revoked" in shop("lease", "revoke", shop("lease", "grant", "60").split()[1])


@pytest.mark.long
def test_a_large_store_is_not_searched_for_namespaces_and_the_listing_says_so(shop, whole, kv, name, monkeypatch):
    kv.put(f"{name}/raftkv-schedules/report", '{"function": "app.report", "period": "1h"}')
    kv.put(f"{name}/report", bytes(RunState(3600, 1, True, 1)))
    monkeypatch.setattr("raftkv.cli.queue.SEARCHED_KEYS_MAX", 0)

    assert "--namespace lists the schedules of one" in whole("queue", "schedules")
    assert "app.report" in shop("queue", "schedules")


@pytest.mark.long
def test_a_line_of_an_interactive_watch_cannot_have_a_namespace(raftkv, kv):
    done = raftkv("--endpoints", kv.endpoints[0], "watch", "-i", stdin=b"watch a --namespace shop/\n")

    assert b"pass it before `watch -i`" in done.err


def clean_up(run):
    pass


@pytest.mark.long
def test_the_user_of_a_namespace_and_root_list_its_queues_schedules_and_locks(raftkv, tmp_path):
    def rows(user, *words):
        done = raftkv("--endpoints", endpoint, "--user", f"{user}:{PASSWORD.format(name=user)}", "-w", "json", *words)
        assert done.code == 0, done
        return [json.loads(line) for line in done.out.splitlines()]

    with servers_in(tmp_path) as servers:
        endpoint = servers.start().ready().endpoint
        add_namespace_user(endpoint)
        login = {"user": USER, "password": PASSWORD.format(name=USER), "timeout": WAIT_S}
        with connect(endpoint, namespace="shop/", **login) as kv, kv.every("1h", clean_up), kv.leading("master"):
            kv.queue("mails").put("hello")
            wait_for(lambda: kv.count(prefix="raftkv-leaders/") and kv.count(prefix="schedules/clean_up/"))
            for user, flags, prefix in ((USER, ["--namespace", "shop/"], ""), ("root", [], "shop/")):
                (queue,), (schedule,) = (rows(user, *flags, "queue", what) for what in ("count", "schedules"))
                holders = {one["name"]: one["holders"][0]["process"] for one in rows(user, *flags, "locks")}

                assert (queue["name"], schedule["name"]) == (f"{prefix}mails", f"{prefix}schedules/clean_up")
                assert (schedule["period"], holders[f"{prefix}master"]) == ("1h", this_process())


@pytest.mark.long
def test_a_path_in_an_endpoint_is_refused(raftkv, kv):
    done = raftkv("--endpoints", f"http://{kv.endpoints[0]}/shop/", "ls")

    assert (done.code, done.err.count(b"use a namespace")) == (2, 1)
