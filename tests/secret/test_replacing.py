"""Running programs take a replaced login, and a cluster rotates its secret as docs/security.md says.

The *secret* is a line of text from which members derive their certificates, and a *login* is a file with which an
application connects. A `site` is a directory with a secret, in which a test starts members. `running` has one member
that runs already.
"""

from __future__ import annotations

import asyncio
import logging
import re
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

import raftkv
from raftkv.client.transport import login_follower
from raftkv.net import caller as caller_module
from raftkv.net.caller import Caller, Timeouts
from raftkv.net.client_tls import ClientTls
from raftkv.net.secret import Secret
from raftkv.net.secret_certificates import login_pem
from raftkv.pb import paths, rpc_pb2
from raftkv.system.process import environment_without_settings
from tests.needs import needs
from tests.secret.members import RAFTKV, command, succeeds
from tests.secret.test_moving import restart_one_by_one, writing
from tests.support import PROGRAM_S, WAIT_S, wait_for

pytestmark = pytest.mark.long
MANUAL = Path(__file__).parents[2] / "docs/security.md"


def renew(site, file, rights="--prefix=shop/"):
    """Move a new login over a file, which need not exist, and return the login's full name."""
    new = site.login(file.stem, rights)
    new.replace(file)
    return new.stem


@pytest.fixture
def file(tmp_path):
    return tmp_path / "shop.login"


def check_every(monkeypatch, seconds):
    for module in (login_follower, caller_module):
        monkeypatch.setattr(module, "CHECK_INTERVAL_S", seconds)


@pytest.fixture
def only_refusals(monkeypatch):
    """Clients notice a new file only because their login is refused."""
    check_every(monkeypatch, 1e9)


@pytest.fixture
def log(caplog):
    caplog.set_level(logging.INFO, "raftkv.client")
    return caplog


@pytest.mark.usefixtures("only_refusals")
def test_a_client_continues_if_its_replaced_login_is_revoked_at_once_even_after_chdir(running, file, monkeypatch):
    old = renew(running, file)
    monkeypatch.chdir(file.parent)
    with (
        raftkv.connect(login=file.name) as kv,
        kv.watch("shop/mode") as watch,
        kv.mirror("shop/mode") as mirror,
        kv.lease(10) as lease,
    ):
        monkeypatch.chdir(file.parent.parent)
        with writing(kv) as written:
            renew(running, file)
            running.as_root("login", "revoke", old)
            count = len(written)
            wait_for(lambda: len(written) > count + 1)

        revision = kv.put("shop/mode", "green", lease=lease).revision

        assert watch.next(timeout=WAIT_S).events[0].text == "green"
        mirror.wait(revision=revision, timeout=WAIT_S)
        assert {kv.get(key).version for key in written} == {1}
        remaining_s = lease.remaining()
        wait_for(lambda: lease.remaining() > remaining_s, "a renewal")


@pytest.mark.usefixtures("only_refusals")
async def test_a_worker_and_a_waiter_for_a_lock_continue_with_the_new_login(running, file):
    old = renew(running, file)
    async with raftkv.aio.connect(login=file, namespace="shop/") as kv:
        queue, held = kv.queue("mails"), kv.lock("turn")
        await held.acquire()
        job, turn = asyncio.ensure_future(anext(aiter(queue))), asyncio.create_task(kv.lock("turn").acquire())
        await asyncio.to_thread(renew, running, file)
        await asyncio.to_thread(running.as_root, "login", "revoke", old)

        await asyncio.gather(queue.put("hello"), held.release())

        assert (await asyncio.wait_for(job, WAIT_S)).text == "hello"
        assert await asyncio.wait_for(turn, WAIT_S)


@pytest.mark.usefixtures("only_refusals")
def test_a_password_beside_a_replaced_login_keeps_working(running, file):
    old = renew(running, file)
    running.as_root("user", "add", "bob:long-password")
    running.as_root("user", "grant-role", "bob", "root")
    with raftkv.connect(login=file, user="bob", password="long-password") as kv:
        kv.put("bob", "1")
        renew(running, file)
        running.as_root("login", "revoke", old)

        assert kv.put("bob", "2")


def test_a_revoked_login_stays_refused_on_one_connection_until_a_whole_new_one_comes(running, file, log, monkeypatch):
    check_every(monkeypatch, 0.02)
    old, new = renew(running, file), running.login("shop", "--prefix=shop/").read_text()
    with raftkv.connect(login=file) as kv:
        kv.put("shop/a", "1")
        running.as_root("login", "revoke", old)
        for content in (file.read_text(), "", new[:-30], new.replace("\n", " ")):
            file.write_text(content)
            for _ in range(10):
                with pytest.raises(raftkv.Unauthenticated, match="invalid auth token") as refusal:
                    kv.put("shop/a", "2")
        assert (refusal.value.outcome, log.text.count("connected to")) == (raftkv.Outcome.NOT_APPLIED, 1)

        file.write_text(new)

        assert kv.get("shop/a").text == "1"


def test_an_idle_client_moves_to_a_new_login_only_if_that_works(running, file, log, monkeypatch):
    check_every(monkeypatch, 0.05)
    renew(running, file)
    with raftkv.connect(login=file) as kv, kv.watch("shop/idle") as watch:
        kv.put("shop/a", "1")
        file.write_bytes(login_pem(Secret.create(), "shop.0123456789abcdef", [running.endpoints]))
        wait_for(lambda: "the old one stays in use: it has another secret" in log.text)
        kv.put("shop/a", "2")

        renew(running, file, "--role=root")

        wait_for(lambda: log.text.count("with the new login") == 2, "both connections to move")
        kv.put("beyond the old prefix", "1")
        kv.put("shop/idle", "seen")
        assert (watch.next(timeout=WAIT_S).events[0].text, log.text.count("stays in use")) == ("seen", 1)


@pytest.mark.parametrize("way", ["call", "call_at", "unrefused"])
def test_the_caller_of_the_backup_and_the_commands_takes_a_replaced_login(running, file, monkeypatch, way):
    check_every(monkeypatch, 0 if way == "unrefused" else 1e9)
    old, endpoint = renew(running, file), f"https://{running.endpoints}"
    with Caller([endpoint], Timeouts(call_s=WAIT_S, dial_s=WAIT_S), tls=ClientTls.of_login(file, "login")) as caller:
        caller.call(paths.PUT, key=b"shop/a")
        renew(running, file, "--prefix=other/")
        if way != "unrefused":
            running.as_root("login", "revoke", old)

        put = rpc_pb2.PutRequest(key=b"other/a")
        answer = caller.call(paths.PUT, put) if way == "call" else caller.call_at(endpoint, paths.PUT, put, WAIT_S)

    assert answer.header.revision


def test_no_login_is_created_while_a_running_member_would_refuse_it(site):
    first, _, last = site.add(3)
    site.start_all(site.with_secret)
    old = site.secret
    succeeds("secret", "add", site.secret_file)
    for member in site.members[:2]:
        member.stop()
        member.start(site.initial_cluster, site.with_secret).wait()
    create = (f"--endpoints={first.endpoint}", "login", "create", "shop", "--prefix=shop/")

    missed = command(site.with_secret, *create)
    assert (missed.returncode, missed.stdout, site.as_root("user", "list")) == (1, "", "root\n")
    assert f"refused by n3 at https://{last.endpoint}, with another secret" in missed.stderr
    succeeds(*create, RAFTKV_SECRET=old.text)

    last.stop()
    succeeds(site.with_secret, *create)

    last.start(site.initial_cluster, RAFTKV_SECRET=old.with_successor().text).wait()  # `secret add` ran there, too.
    assert "refused by n3" in command(site.with_secret, *create).stderr

    last.stop()
    last.start(site.initial_cluster, RAFTKV_SECRET=site.secret.newest().text).wait()
    succeeds(site.with_secret, *create)


@contextmanager
def program(output, *words, **variables):
    """Run a program during the block, with its output in a file. It must not end by itself."""
    with output.open("a") as file:
        environment = environment_without_settings() | variables
        process = subprocess.Popen(list(map(str, words)), stdout=file, stderr=file, env=environment)
    try:
        yield
        assert process.poll() is None, output.read_text()
    finally:
        process.terminate()
        process.wait(PROGRAM_S)


@contextmanager
def working(login):
    """Run an asyncio worker, which also puts its jobs, and yield their numbers. No call may fail."""
    finished, is_over = [], False

    async def work():
        async with raftkv.aio.connect(login=login, timeout=PROGRAM_S) as kv:
            queue = kv.queue("shop/jobs")
            await queue.put("0")
            async for job in queue:
                await job.done()
                finished.append(int(job.text))
                if is_over:
                    return
                await asyncio.sleep(0.05)
                await queue.put(str(len(finished)))

    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(asyncio.run, work())
        try:
            yield finished
        finally:
            is_over = True
    worker.result()


def commands_in_manual():
    """Return the commands in the steps of a rotation, without `raftkv`."""
    section = MANUAL.read_text().partition("## Rotating the secret\n")[2].partition("\n#")[0]
    steps = "\n".join(re.findall(r"^(?:\d\.|   ) ?.*", section, re.MULTILINE))
    return [shlex.split(line) for line in re.findall(r"`raftkv ([^`]*)`", steps)]


@needs("etcdctl")
def test_a_rotation_by_the_manual_fails_no_call_and_loses_no_lock(site, monkeypatch):
    site.add(3)
    site.start_all(site.with_secret)
    monkeypatch.chdir(site.directory)
    add, doctor, revoke, retire = commands_in_manual()
    rights = {Path(f"{name}.login"): "--prefix=shop/" for name in ("shop", "service", "go")}
    rights[Path("backup.login")] = "--role=raftkv-backup"
    old = [renew(site, file, right) for file, right in rights.items()]
    service_log, backup_log, go_log = map(Path, ("service.log", "backup.log", "go.log"))

    def etcdctl():
        Path("ca.pem").write_text(Path("go.login").read_text().partition("-----BEGIN PRIVATE")[0])
        flags = (f"--endpoints={site.endpoints}", "--cacert=ca.pem", "--cert=go.login", "--key=go.login")
        return program(go_log, "etcdctl", *flags, "watch", "--rev=1", "shop/last")

    def findings():
        return command(site.with_secret, f"--endpoints={site.endpoints}", *doctor).stdout

    service = ("--login=service.login", "lock", "--service", "--ttl=30", "shop/service", "--", "sleep", "600")
    backup = ("--login=backup.login", "backup", "run", "archive", "--work-dir=work")
    with (
        raftkv.connect(login="shop.login", timeout=PROGRAM_S) as kv,
        kv.lock("shop/deploy", ttl=30) as lock,
        program(service_log, *RAFTKV, *service),
        program(backup_log, *RAFTKV, *backup),
        ExitStack() as other_program,
    ):
        with writing(kv) as written, working("shop.login") as jobs:
            other_program.enter_context(etcdctl())
            wait_for(lambda: "active" in service_log.read_text() and "stored snapshot" in backup_log.read_text())

            succeeds(*add)
            restart_one_by_one(site, lambda _: [site.with_secret])
            assert "logins of the older secret are in use" in findings()

            for file, right in rights.items():
                renew(site, file, right)
            other_program.close()
            other_program.enter_context(etcdctl())

            wait_for(lambda: "are in use" not in findings(), "all programs to take their new logins")
            for name in old:
                site.as_root(*revoke[:-1], name)
            wait_for(lambda: "raftkv secret retire is safe" in findings())

            succeeds(*retire)
            restart_one_by_one(site, lambda _: [site.with_secret])
            job_count = len(jobs)
            wait_for(lambda: len(jobs) > job_count)

        revision = kv.put("shop/last", "after the rotation").revision
        wait_for(lambda: "after the rotation" in go_log.read_text(), "etcdctl")
        wait_for(lambda: stored_revision() >= revision, "the backup")
        assert not lock.lost.is_set()
        assert [(one.key, one.version) for one in kv.range(prefix="shop/n/")] == [(key, 1) for key in written]
        assert jobs == list(range(len(jobs)))
        assert re.findall(r"shop/service: (\w+)", service_log.read_text()) == ["active"]


def stored_revision():
    with suppress(TypeError):
        return int(re.search(r"^stored .*revision (\d+)", command("backup", "status", "archive").stdout, re.M)[1])
    return 0
